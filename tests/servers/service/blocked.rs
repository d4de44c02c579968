//! Work that blocks a worker of the runtime.

use std::pin::pin;
use std::sync::mpsc;
use std::task::{Context, Waker};
use std::thread;
use std::time::{Duration, Instant};

use common::{PATIENCE, connect, tell, unguarded};
use quorlock::testbed::Testbed;
use quorlock::{LeaseHandle, LossReason, RunError};
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::task::unconstrained;
use tokio::time::sleep;

const TTL: Duration = Duration::from_secs(3);
/// The second client has about half of a TTL to connect and to renew, which takes seconds on a busy machine.
const TTL_FOR_RESCUE: Duration = Duration::from_secs(9);

/// Blocks this thread until the lease is renewed or lost.
fn block_until_renewed(lease: &LeaseHandle) {
    let renewals = lease.renewals();
    while lease.is_held() && lease.renewals() == renewals {
        thread::sleep(Duration::from_millis(10));
    }
}

/// With one node, every task of the client is needed for a renewal. Each step before the blocking wakes another of those tasks.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_is_renewed_while_one_worker_is_free() {
    let testbed = Testbed::start(1).await.unwrap();
    let redlock = connect(&testbed).await;
    for step in ["nothing", "sleep", "extend", "drop", "release"] {
        let other = redlock.lock_all(["a", "b", "c"]);
        let work = async move |lease: LeaseHandle| {
            match step {
                "nothing" => {}
                "sleep" => sleep(Duration::from_millis(200)).await,
                "extend" => drop(tokio::join!(sleep(Duration::from_millis(200)), lease.extend())),
                "drop" => drop(other.await.unwrap()),
                _ => drop(other.await.unwrap().release().await),
            }
            block_until_renewed(&lease);
        };
        let handler = tokio::spawn(redlock.lock("job").ttl(TTL).node_budget(TTL / 2).run(work));
        handler.await.unwrap().expect(step);
    }
}

#[tokio::test]
async fn loss_on_a_stalled_runtime_names_its_cause() {
    let testbed = Testbed::start(1).await.unwrap();
    let redlock = unguarded(testbed.urls()).connect().await.unwrap();
    // So no second client can rescue the lease.
    tell(&testbed.nodes()[0], &["CONFIG", "SET", "maxclients", "1"]).await;
    for has_watchdog in [true, false] {
        let request = redlock.lock("job").ttl(TTL / 3).watchdog(has_watchdog);
        let Err(RunError::Lost(lost)) = request.run(async |lease| block_until_renewed(&lease)).await else {
            panic!("not lost")
        };
        for cause in ["runtime was blocked", "got no quorum", "max number of clients"] {
            assert_eq!(lost.to_string().contains(cause), has_watchdog, "{lost}");
        }
    }
}

#[tokio::test]
async fn an_early_stop_names_the_failed_rescue_too() {
    let testbed = Testbed::start(1).await.unwrap();
    let redlock = connect(&testbed).await;
    tell(&testbed.nodes()[0], &["CONFIG", "SET", "maxclients", "1"]).await;
    let request = redlock.lock("job").ttl(TTL_FOR_RESCUE).node_budget(TTL);
    let work = async |lease: LeaseHandle| {
        let token = lease.cancellation_token();
        while !token.is_cancelled() {
            thread::sleep(Duration::from_millis(10));
        }
    };
    let error = request.grace_period(TTL).run(work).await.unwrap_err();
    assert!(error.to_string().contains("got no quorum"), "{error}");
}

#[tokio::test]
async fn a_rescue_that_fails_at_a_full_node_names_the_memory() {
    let testbed = Testbed::start(1).await.unwrap();
    let builder = common::builder()
        .urls(testbed.urls())
        .guard_window(TTL_FOR_RESCUE);
    let redlock = builder.ttl(TTL_FOR_RESCUE).connect().await.unwrap();
    let lease = redlock
        .lock("job")
        .node_budget(TTL)
        .within(PATIENCE)
        .await
        .unwrap();
    tell(&testbed.nodes()[0], &["CONFIG", "SET", "maxmemory", "1"]).await;
    block_until_renewed(&lease);
    let lost = lease.check().unwrap_err().to_string();
    assert!(
        lost.contains("got no quorum") && lost.contains("memory"),
        "{lost}"
    );
}

#[tokio::test]
async fn a_token_fires_on_a_blocked_runtime_whenever_the_work_must_stop() {
    let testbed = Testbed::start(1).await.unwrap();
    let (plain, limited) = (
        connect(&testbed).await,
        unguarded(testbed.urls()).max_stall(TTL / 3),
    );
    let limited = limited.connect().await.unwrap();
    let requests = [
        plain.lock("capped").ttl(10 * PATIENCE).max_hold(TTL),
        plain.lock("unrenewed").ttl(TTL).watchdog(false),
        plain
            .lock("grace")
            .ttl(10 * PATIENCE)
            .max_hold(4 * TTL)
            .grace_period(TTL),
        limited.lock("stalled").ttl(10 * PATIENCE),
    ];
    for request in requests {
        let lease = request.await.unwrap();
        let (token, began) = (lease.cancellation_token(), Instant::now());
        while !token.is_cancelled() {
            assert!(began.elapsed() < PATIENCE, "{lease:?}");
            thread::sleep(Duration::from_millis(10));
        }
    }
}

#[tokio::test]
async fn a_token_follows_a_paused_clock() {
    let testbed = Testbed::start(1).await.unwrap();
    let redlock = connect(&testbed).await;
    let lease = redlock.lock("job").ttl(TTL).watchdog(false).await.unwrap();
    let token = lease.cancellation_token();
    tokio::time::pause();
    thread::sleep(TTL + TTL / 10);
    assert!(!token.is_cancelled());
}

/// A rescue by a client that cannot connect would lose the lease.
#[tokio::test]
async fn runtime_that_resumes_keeps_its_lease_if_no_second_client_connects() {
    let testbed = Testbed::start(1).await.unwrap();
    let redlock = connect(&testbed).await;
    tell(&testbed.nodes()[0], &["CONFIG", "SET", "maxclients", "1"]).await;
    let lease = redlock.lock("job").ttl(2 * TTL).node_budget(TTL).await.unwrap();
    thread::sleep(lease.remaining() - 2 * TTL * 2 / 5);
    lease.extend().await.unwrap();
}

#[tokio::test]
async fn blocked_work_is_marked_as_done_and_frees_its_lock() {
    let testbed = Testbed::start(3).await.unwrap();
    let redlock = connect(&testbed).await;
    let request = redlock.lock("job").ttl(TTL_FOR_RESCUE).node_budget(TTL);
    let (period, mut runs) = (Duration::from_secs(365 * 24 * 3_600), 0);
    for _ in 0..2 {
        let work = async |lease: LeaseHandle| {
            runs += 1;
            block_until_renewed(&lease);
            anyhow::Ok(())
        };
        request.clone().run_once_per(period, work).await.unwrap();
    }
    assert_eq!(runs, 1);
}

#[tokio::test]
async fn maximum_hold_ends_the_lease_of_a_blocked_runtime() {
    let testbed = Testbed::start(1).await.unwrap();
    let redlock = connect(&testbed).await;
    let request = redlock.lock("job").ttl(TTL_FOR_RESCUE).node_budget(TTL);
    let lease = request.max_hold(TTL_FOR_RESCUE * 4 / 3).await.unwrap();
    while lease.is_held() {
        thread::sleep(Duration::from_millis(10));
    }
    assert_eq!(lease.lost().await.reason, LossReason::MaxHold);
}

#[tokio::test]
async fn paused_clock_starts_no_second_client() {
    let testbed = Testbed::start(1).await.unwrap();
    let redlock = connect(&testbed).await;
    let lease = redlock
        .lock("job")
        .ttl(TTL / 2)
        .node_budget(TTL / 4)
        .await
        .unwrap();
    tokio::time::pause();
    thread::sleep(TTL / 2);
    assert!(lease.is_held());
    assert_eq!(lease.renewals(), 0);
}

#[test]
fn client_with_its_own_thread_outlives_runtimes_and_their_stalls() {
    if crate::own_process::has_passed_alone() {
        return;
    }
    let runtime = || {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap()
    };
    let outer = runtime();
    let testbed = outer.block_on(Testbed::start(1)).unwrap();
    let redlock = runtime()
        .block_on(unguarded(testbed.urls()).own_thread(true).connect())
        .unwrap();
    let request = redlock.lock("job").ttl(TTL).node_budget(TTL / 2);
    runtime()
        .block_on(request.clone().run(async |lease| block_until_renewed(&lease)))
        .unwrap();

    // The last lease keeps the thread, which deletes its key before it ends.
    let lease = runtime().block_on(request.ttl(100 * TTL).acquire()).unwrap();
    drop(redlock);
    runtime().block_on(lease.extend()).unwrap();
    drop(lease);
    outer.block_on(common::eventually("the key is gone", async || {
        common::keys(&testbed.nodes()[0]).await == 0
    }));
    #[cfg(target_os = "linux")]
    outer.block_on(common::eventually("the thread has ended", async || {
        let mut threads = std::fs::read_dir("/proc/self/task").unwrap().flatten();
        !threads
            .any(|thread| std::fs::read(thread.path().join("comm")).is_ok_and(|name| name == b"quorlock\n"))
    }));
}

/// All watchdogs share one task there.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make trial NAME=service"]
async fn many_leases_are_renewed_beside_a_blocked_worker() {
    let testbed = Testbed::start(1).await.unwrap();
    let redlock = connect(&testbed).await;
    let mut leases = Vec::new();
    for batch in 0..40 {
        let acquires = (0..500).map(|number| redlock.lock(format!("{batch}:{number}")).acquire());
        leases.extend(futures_util::future::try_join_all(acquires).await.unwrap());
    }
    let handler = tokio::spawn(async move {
        while leases.iter().any(|lease| lease.renewals() < 2) {
            thread::sleep(TTL / 3);
            assert!(leases.iter().all(|lease| lease.is_held()));
        }
    });
    handler.await.unwrap();
}

/// Makes 600 calls while other tasks fill the runtime's global queue. Returns how many calls were admitted
/// or wait, and the node's round trip.
async fn calls_kept_beside_a_flood(max_waiting: usize) -> (usize, Duration) {
    let testbed = Testbed::start(1).await.unwrap();
    let runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let connect = unguarded(testbed.urls()).max_waiting_calls(max_waiting).connect();
    let redlock = runtime.spawn(connect).await.unwrap().unwrap();
    let mut round_trip = Duration::MAX;
    for _ in 0..10 {
        let began = Instant::now();
        let lease = redlock.lock("job").await.unwrap();
        round_trip = round_trip.min(began.elapsed());
        let _ = lease.release().await;
    }

    let ((unblock, blocked), (block, has_blocked)) = (mpsc::channel::<()>(), oneshot::channel());
    runtime.spawn(async move { (block.send(()), blocked.recv()) });
    has_blocked.await.unwrap();
    (0..1_000).for_each(|_| drop(runtime.spawn(async {})));
    let calls = (0..600).map(|number| redlock.lock(format!("job:{number}")).into_future());
    let mut calls = Vec::from_iter(calls);
    let mut context = Context::from_waker(Waker::noop());
    calls.retain_mut(|call| pin!(unconstrained(call)).poll(&mut context).is_pending());
    let kept = calls.len();
    drop((calls, unblock));
    runtime.shutdown_background();
    (kept, round_trip)
}

/// No call may wait, so the calls that do not fail at once are those that were admitted (O8).
#[tokio::test]
async fn a_flooded_runtime_gets_no_more_calls_than_fit_into_a_workers_queue() {
    let (admitted, round_trip) = calls_kept_beside_a_flood(0).await;
    // An earlier look at the nodes may have left room for 32 further calls.
    let most = 96 + 32 + 32 * (round_trip.as_millis() as usize + 1);
    assert!((1..=most).contains(&admitted), "{admitted} of {most}");
}

/// The node keeps its normal limit, which is at least two batches of 128 requests (O8).
#[tokio::test]
async fn tasks_without_locks_lower_no_limit_while_no_call_waits() {
    let (kept, _) = calls_kept_beside_a_flood(1).await;
    assert!(kept > 2 * 128, "{kept}");
}
