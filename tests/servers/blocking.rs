//! The client for programs without async.

use std::any::Any;
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use common::{PATIENCE, unguarded};
use quorlock::blocking::Redlock;
use quorlock::mock::Mock;
use quorlock::testbed::{Data, Testbed};
use quorlock::{
    AcquireError, ConfigError, ConnectError, ExtendError, LeaseHandle, NotReady, Occurrence, ReleaseOutcome,
    RunError,
};

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
}

fn until(what: &str, is: impl Fn() -> bool) {
    let began = Instant::now();
    while !is() {
        assert!(began.elapsed() < PATIENCE, "never: {what}");
        sleep(Duration::from_millis(10));
    }
}

#[test]
fn a_lazy_client_starts_in_an_outage_and_locks_afterwards() {
    let runtime = runtime();
    let testbed = runtime.block_on(Testbed::start(1)).unwrap();
    let server = &testbed.nodes()[0];
    runtime.block_on(server.kill()).unwrap();
    let redlock = unguarded(testbed.urls()).connect_lazy_blocking().unwrap();
    let outage = redlock.lock("job").try_acquire().unwrap_err();
    assert!(matches!(outage, AcquireError::NoQuorum { .. }), "{outage}");
    runtime.block_on(server.restart(Data::Wipe)).unwrap();
    assert!(
        redlock
            .lock("job")
            .within(PATIENCE)
            .run(|lease| lease.is_held())
            .unwrap()
    );
}

#[test]
fn async_client_behind_a_blocking_one_needs_no_timers_or_io() {
    let runtime = runtime();
    let testbed = runtime.block_on(Testbed::start(1)).unwrap();
    let redlock = unguarded(testbed.urls()).connect_blocking().unwrap();
    let _lease = redlock.lock("job").acquire().unwrap();
    let executor = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let lock = executor.block_on(redlock.as_async().inspect("job")).unwrap();
    assert!(lock.holder.unwrap().is_this_client);
}

#[test]
fn blocking_lease_renews_and_releases() {
    let runtime = runtime();
    let testbed = runtime.block_on(Testbed::start(3)).unwrap();
    let connect = || unguarded(testbed.urls()).connect_blocking().unwrap();
    let (redlock, other) = (connect(), connect());
    redlock.ready().unwrap();
    let request = redlock
        .lock("job")
        .ttl(Duration::from_secs(9))
        .node_budget(Duration::from_secs(5));
    let token = request.run(|lease| {
        until("a renewal", || lease.renewals() > 0);
        assert!(other.lock("job").try_acquire().unwrap_err().is_held());
        lease.fencing_token()
    });
    let next = other.lock("job").forever().acquire().unwrap();
    assert!(token.unwrap() < next.fencing_token());
    // The guard alone keeps its client's thread.
    drop((redlock, other));
    next.extend().unwrap();
    assert_eq!(next.release(), Ok(ReleaseOutcome::Released));
    let has_key = async |node| common::tell(node, &["EXISTS", "quorlock:job"]).await.as_int() == Some(1);
    assert!(
        testbed
            .nodes()
            .iter()
            .filter(|node| runtime.block_on(has_key(*node)))
            .count()
            <= 1
    );
}

#[test]
fn threads_take_turns_and_share_permits() {
    let mock = Mock::new();
    let redlock = mock.builder().connect_blocking().unwrap();
    let (alone, permits) = (std::sync::Mutex::new(()), [(); 2].map(std::sync::Mutex::new));
    let hold = |slot: &std::sync::Mutex<()>| {
        let _free = slot.try_lock().expect("two holders");
        sleep(Duration::from_millis(1));
    };
    thread::scope(|threads| {
        for _ in 0..6 {
            threads.spawn(|| {
                redlock.lock("job").forever().run(|_| hold(&alone)).unwrap();
                let semaphore = redlock.semaphore("exports", 2).forever();
                semaphore
                    .run(|lease| hold(&permits[lease.permit().unwrap()]))
                    .unwrap();
            });
        }
    });
    assert!(!mock.is_held("job") && !mock.is_held("exports"));
}

#[test]
fn panic_releases_and_expired_lease_is_error() {
    let mock = Mock::new();
    let redlock = mock.builder().connect_blocking().unwrap();
    let panicked = catch_unwind(AssertUnwindSafe(|| {
        redlock.lock("job").run(|_| panic!("on purpose"))
    }));
    assert!(panicked.is_err() && !mock.is_held("job"));
    let outcome = redlock.lock("job").shared().run(|lease| {
        mock.lose("job");
        until("the loss", || lease.lost().is_some());
    });
    assert!(matches!(outcome, Err(RunError::Lost(_))), "{outcome:?}");
}

#[test]
fn blocking_call_fails_only_in_async_context() {
    let mock = Mock::new();
    let redlock = mock.builder().connect_blocking().unwrap();
    let lease = redlock.lock("job").acquire().unwrap();
    let (nodes, client) = (mock.clone(), redlock.clone());
    let in_async_code = async move {
        let in_async = ConfigError::InAsyncCode;
        assert!(
            matches!(nodes.builder().connect_blocking(), Err(ConnectError::Config(error)) if error == in_async)
        );
        assert!(
            matches!(client.lock("other").acquire(), Err(AcquireError::Config(error)) if error == in_async)
        );
        assert_eq!(client.ready(), Err(NotReady::InAsyncCode));
        assert!(matches!(lease.extend(), Err(ExtendError::InAsyncCode)));
        assert_eq!(lease.release(), Err(in_async));
        assert!(tokio::task::coop::has_budget_remaining());
        let allowed = tokio::task::spawn_blocking(move || client.lock("job").run(|_| 7));
        assert_eq!(allowed.await.unwrap().unwrap(), 7);
    };
    runtime().block_on(async {
        tokio::spawn(in_async_code).await.unwrap();
        assert_eq!(redlock.ready(), Err(NotReady::InAsyncCode));
        drop(redlock);
    });
    assert!(!mock.is_held("job") && !mock.is_held("other"));
}

#[test]
fn a_failure_to_connect_is_returned() {
    assert!(matches!(
        Redlock::connect(["no url"]),
        Err(ConnectError::Config(_))
    ));
    let mock = Mock::new();
    mock.stop_all();
    assert!(matches!(
        mock.builder().connect_blocking(),
        Err(ConnectError::NoQuorum { .. })
    ));
}

#[test]
fn run_reports_a_loss_that_its_release_finds() {
    let mock = Mock::new();
    let redlock = mock.builder().connect_blocking().unwrap();
    let mut rival = None;
    let request = redlock.lock("job").watchdog(false);
    let outcome = request.run(|_| rival = Some(mock.hold("job")));
    assert!(matches!(outcome, Err(RunError::Lost(_))), "{outcome:?}");
}

#[test]
fn several_locks_are_held_together_and_released() {
    let mock = Mock::new();
    let redlock = mock.builder().connect_blocking().unwrap();
    let request = redlock.lock_all(["a", "b"]).watchdog(false);
    let tokens = request.clone().run(|lease| {
        assert!(mock.is_held("a") && mock.is_held("b") && lease.lost().is_none());
        lease.extend().unwrap();
        [lease.fencing_token("a"), lease.fencing_token("b")]
    });
    assert!(tokens.unwrap().iter().all(Option::is_some));
    assert!(!mock.is_held("a") && !mock.is_held("b"));

    let mut rival = None;
    let outcome = request.clone().run(|_| rival = Some(mock.hold("b")));
    assert!(matches!(outcome, Err(RunError::Lost(_))), "{outcome:?}");
    assert_eq!(request.run_unless_held(|_| ()).unwrap(), None);
    assert_eq!(redlock.lock("b").run_unless_held(|_| ()).unwrap(), None);
    assert_eq!(redlock.lock("a").run_unless_held(|_| ()).unwrap(), Some(()));
}

#[test]
fn work_is_done_once_and_may_take_further_locks() {
    let redlock = Mock::new().builder().connect_blocking().unwrap();
    let year = Duration::from_secs(365 * 24 * 3_600);
    let key = Occurrence::named("invoice 7", year).unwrap();
    let failed = redlock
        .lock("job")
        .run_once(key.clone(), |_| Err::<(), _>(RunError::NoAttemptLeft));
    assert!(failed.is_err());
    for expected in [Some(7), None] {
        let work = |_: &LeaseHandle| redlock.lock("inner").run(|_| 7);
        assert_eq!(redlock.lock("job").run_once(key.clone(), work).unwrap(), expected);
        assert_eq!(redlock.lock("yearly").run_once_per(year, work).unwrap(), expected);
    }
}

#[test]
fn finished_work_is_skipped_although_its_lock_is_held() {
    let mock = Mock::new();
    let redlock = mock.builder().connect_blocking().unwrap();
    let key = Occurrence::named("invoice 7", Duration::from_secs(3_600)).unwrap();
    let run = |wait| {
        let request = redlock.lock("job").within(wait);
        request.run_once(key.clone(), |_| Ok::<_, RunError>(()))
    };
    assert_eq!(run(PATIENCE).unwrap(), Some(()));
    let _rival = mock.hold("job");
    assert_eq!(run(Duration::ZERO).unwrap(), None);
}

#[test]
fn leader_campaigns_after_loss_until_shutdown() {
    let mock = Mock::new();
    let redlock = mock.builder().connect_blocking().unwrap();
    let (election, mut terms) = (redlock.election("cron"), Vec::new());
    let led = election.lead(|leadership| {
        terms.push(leadership.term());
        if terms.len() == 1 {
            mock.lose("cron");
            until("the term is lost", || !leadership.is_leader());
        }
        terms.len()
    });
    assert_eq!(led.unwrap(), 2);
    assert!(terms[0] < terms[1] && !mock.is_held("cron"));

    let leadership = election.campaign().unwrap();
    thread::scope(|threads| {
        let candidate = threads.spawn(|| election.campaign());
        assert_eq!(redlock.shutdown_within(PATIENCE), Ok(true));
        assert!(matches!(candidate.join().unwrap(), Err(AcquireError::ShutDown)));
    });
    assert_eq!(leadership.resign(), Ok(ReleaseOutcome::Released));
    assert_eq!(redlock.shutdown_within(Duration::MAX), Ok(true));
}

/// A subscriber has thread-local values, too, and panics once they are destroyed.
#[test]
fn leases_and_clients_can_drop_in_thread_local_destructors() {
    thread_local!(static KEPT: RefCell<Vec<Box<dyn Any>>> = const { RefCell::new(Vec::new()) });
    let runtime = runtime();
    let testbed = runtime.block_on(Testbed::start(1)).unwrap();
    for outlives_tokio in [true, false] {
        let builder = unguarded(testbed.urls());
        let keep = move || {
            // Thread-local values are destroyed in the reverse order of their first use.
            if !outlives_tokio {
                assert!(tokio::runtime::Handle::try_current().is_err());
            }
            KEPT.with_borrow_mut(|kept| {
                std::mem::forget(common::log::Log::start());
                let redlock = builder.connect_blocking().unwrap();
                kept.push(Box::new(redlock.lock("job").acquire().unwrap()));
                kept.push(Box::new(redlock.lock_all(["a", "b"]).acquire().unwrap()));
                kept.push(Box::new(redlock.lock("c").shared().acquire().unwrap()));
                kept.push(Box::new(redlock.lock("unused")));
                kept.push(Box::new(redlock));
            });
        };
        thread::spawn(keep).join().unwrap();
        until("all are released", || {
            runtime.block_on(common::keys(&testbed.nodes()[0])) == 0
        });
    }
}

#[test]
fn blocking_client_has_notes_and_waits_for_releases() {
    let mock = Mock::new();
    let redlock = mock.builder().connect_blocking().unwrap();
    let election = redlock
        .election("job")
        .note("host-1")
        .head_start(Duration::from_secs(1));
    let leadership = election.campaign().unwrap();
    until("the note is known", || {
        election
            .state()
            .unwrap()
            .leader()
            .is_some_and(|leader| leader.note.as_deref() == Some("host-1"))
    });
    let request = redlock
        .lock("job")
        .note("next")
        .head_start(Duration::from_secs(1));
    assert!(
        request
            .clone()
            .within(Duration::ZERO)
            .wait_for_release()
            .unwrap_err()
            .is_held()
    );
    let watcher = thread::spawn(move || request.forever().wait_for_release());
    drop(leadership);
    assert_eq!(watcher.join().unwrap().unwrap(), quorlock::WaitOutcome::Free);
}

#[test]
fn leases_are_extended_by_a_chosen_ttl() {
    let redlock = Mock::new().builder().connect_blocking().unwrap();
    let [short, long] = [20, 30].map(Duration::from_secs);
    let one = redlock.lock("a").ttl(short).acquire().unwrap();
    let several = redlock.lock_all(["b", "c"]).ttl(short).acquire().unwrap();
    assert!(matches!(
        one.extend_with_ttl(2 * long),
        Err(ExtendError::Config(_))
    ));
    one.extend_with_ttl(long).unwrap();
    several.extend_with_ttl(long).unwrap();
    assert_eq!([one.ttl(), several.leases()[1].ttl()], [long; 2]);
}
