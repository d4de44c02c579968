//! Runs each pattern of `docs/reference/moving.md`, `examples/moving/` and `docs/reference/once.md`. `ports.rs`
//! has the tables' rows.

include!(concat!(env!("OUT_DIR"), "/moving.rs"));

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};

use quorlock::mock::Mock;
use quorlock::testbed::{Data, Testbed};
use quorlock::{Redlock, ReleaseOutcome, RunError};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::faults::{OUTAGE, assert_recovers, crash_holder_of, outage};
use crate::mishaps::{assert_survives, work};
use crate::spawning::assert_spawnable;

/// The builder of step 1, with the nodes and the restart guard as parameters.
mod port {
    include!(concat!(env!("OUT_DIR"), "/port.rs"));

    pub(super) fn client(
        nodes: quorlock::RedlockBuilder,
        longest: Duration,
        has_guard: bool,
    ) -> quorlock::Redlock {
        new_client(nodes, longest, has_guard).unwrap()
    }
}

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const TTL: Duration = Duration::from_secs(30);

async fn mocked() -> (Mock, Redlock) {
    let mock = Mock::new();
    let redlock = mock.connect().await.unwrap();
    (mock, redlock)
}

async fn work_for(time: Duration) -> anyhow::Result<()> {
    sleep(time).await;
    Ok(())
}

/// Returns the map of another process, whose client has the restart guard.
async fn locks_on(mock: &Mock) -> Locks {
    Locks {
        redlock: mock.builder().guard_window(LONGEST).connect().await.unwrap(),
        leases: Mutex::default(),
    }
}

/// Calls the constructor on a thread that has no runtime.
fn construct(url: &str, longest: Duration) -> Redlock {
    std::thread::scope(|threads| threads.spawn(|| new_client(url, longest)).join())
        .unwrap()
        .unwrap()
}

#[test]
fn the_recipes_compile_in_a_task_whose_work_borrows() {
    let locks = |redlock: &Redlock| Locks {
        redlock: redlock.clone(),
        leases: Mutex::default(),
    };
    assert_spawnable! { service =>
        schedule(&service.redlock, TTL),
        locks(&service.redlock).lock(&service.name),
        locks(&service.redlock).unlock(&service.name),
        sweep(&service.redlock, service.work()),
        remind(&service.redlock, 7, service.work()),
        handle(&service.redlock, &service.name, work()),
    }
}

/// Polls as a ported program does, and returns how long it took to get the lock.
async fn time_to_lock(redlock: &Redlock, resource: &str, ttl: Duration) -> Duration {
    let began = Instant::now();
    while let Err(error) = redlock
        .lock(resource)
        .ttl(ttl)
        .watchdog(false)
        .try_acquire()
        .await
    {
        assert!(error.is_retryable() && began.elapsed() < 10 * MINUTE, "{error}");
        sleep(SECOND / 10).await;
    }
    began.elapsed()
}

#[tokio::test]
async fn the_builder_of_a_port_meets_no_restart_guard_on_a_real_server() {
    for ttl in [10 * SECOND, 5 * MINUTE] {
        let testbed = Testbed::start(1).await.unwrap();
        let server = &testbed.nodes()[0];
        common::tell(server, &["FLUSHALL"]).await;
        let redlock = construct(&testbed.urls()[0], ttl);
        let lock = |resource| {
            redlock
                .lock(resource)
                .ttl(ttl)
                .watchdog(false)
                .node_budget(ttl * 9 / 10)
        };
        common::all_up(&redlock).await;
        drop(lock("first").try_acquire().await.unwrap());
        for (resource, data) in [("kept", Data::Keep), ("wiped", Data::Wipe)] {
            server.restart(data).await.unwrap();
            common::eventually("the client has reconnected and locks", async || {
                let error = lock(resource).try_acquire().await.err();
                assert!(
                    error.iter().all(|error| !error.to_string().contains("guard")),
                    "{error:?}"
                );
                error.is_none()
            })
            .await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_port_locks_at_the_first_start_and_within_two_seconds_of_a_restart_or_an_outage() {
    for ttl in [10 * SECOND, 5 * MINUTE] {
        let mock = Mock::new();
        mock.flush_all();
        let redlock = port::client(mock.builder(), ttl, false);
        assert!(time_to_lock(&redlock, "first", ttl).await < SECOND / 10);
        for fault in ["restart", "flush", "outage"] {
            match fault {
                "restart" => mock.restart_all(),
                "flush" => mock.flush_all(),
                _ => outage(&mock).await,
            }
            let pause = time_to_lock(&redlock, fault, ttl).await;
            assert!(pause < 2 * SECOND, "{ttl:?}, {fault}: {pause:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_ported_holder_blocks_its_lock_for_the_ttl_unless_it_is_dropped() {
    for ttl in [10 * SECOND, 5 * MINUTE] {
        let mock = Mock::new();
        let [holder, rival] = [(); 2].map(|()| port::client(mock.builder(), ttl, false));
        let lock = |resource| holder.lock(resource).ttl(ttl).watchdog(false);
        drop(lock("dropped").await.unwrap());
        assert!(time_to_lock(&rival, "dropped", ttl).await < SECOND);
        let _hung = lock("hung").await.unwrap();
        assert_eq!(time_to_lock(&rival, "hung", ttl).await.as_secs(), ttl.as_secs());
        let _handle = lock("crashed").await.unwrap().try_detach().unwrap();
        assert_eq!(
            time_to_lock(&rival, "crashed", ttl).await.as_secs(),
            ttl.as_secs()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_kept_lock_is_freed_by_unlock_and_otherwise_stays_for_its_ttl() {
    const T: Duration = Duration::from_mins(10);
    // The forms of step 1 and of "A TTL of minutes". The outage ends the lease of the second form.
    for (is_step_1, has_outage) in [(true, false), (true, true), (false, false), (false, true)] {
        let mock = Mock::new();
        let redlock = port::client(mock.builder(), if is_step_1 { T } else { TTL }, false);
        let lock = async |name| {
            let request = redlock.lock(name).ttl(T);
            let request = if is_step_1 {
                request.watchdog(false)
            } else {
                request.max_hold(T)
            };
            KeptLock(Some(request.await.unwrap()))
        };
        lock("unlocked").await.unlock().await;
        sleep(SECOND).await;
        assert!(!mock.is_held("unlocked"));

        let (dropped, began) = (lock("dropped").await, Instant::now());
        if has_outage {
            outage(&mock).await;
        }
        drop(dropped);
        redlock.drain(MINUTE).await.unwrap();
        sleep(T - SECOND - began.elapsed()).await;
        assert!(mock.is_held("dropped"), "{is_step_1}, {has_outage}");
        sleep(2 * SECOND).await;
        assert!(!mock.is_held("dropped"), "{is_step_1}, {has_outage}");
    }
}

#[tokio::test]
async fn only_the_leases_own_thread_keeps_the_lock_when_main_returns() {
    let testbed = Testbed::start(1).await.unwrap();
    let redlock = construct(&testbed.urls()[0], 10 * MINUTE);
    common::all_up(&redlock).await;
    for (name, is_leases_thread) in [("tokio", false), ("lease", true)] {
        let lease = redlock.lock(name).ttl(10 * MINUTE).watchdog(false).await.unwrap();
        let (begin, has_begun) = oneshot::channel();
        let (end_work, work_ends) = std::sync::mpsc::channel::<()>();
        let work = move || {
            begin.send(()).unwrap();
            let _ = work_ends.recv();
        };
        let (task_is_alive, task_is_dropped) = oneshot::channel::<()>();
        let task = async move {
            // Locals are dropped in reverse order, so the lease goes first.
            let _task_is_alive = task_is_alive;
            let lease = lease;
            if is_leases_thread {
                lease.spawn_blocking(|_| work()).await.unwrap();
            } else {
                tokio::task::spawn_blocking(work).await.unwrap();
            }
        };
        // The runtime drops the task, and then waits for the work's thread.
        let main = std::thread::spawn(|| {
            let runtime = tokio::runtime::Runtime::new().unwrap();
            runtime.spawn(task);
            runtime.block_on(has_begun).unwrap();
        });
        task_is_dropped.await.unwrap_err();
        let is_free = async || redlock.inspect(name).await.unwrap().keys() == 0;
        if is_leases_thread {
            assert!(!is_free().await);
        } else {
            common::eventually("the lock is released beside the work", &is_free).await;
        }
        drop(end_work);
        main.join().unwrap();
        common::eventually("the lock is released after the work", &is_free).await;
    }
}

#[tokio::test(start_paused = true)]
async fn with_the_guard_a_port_pauses_for_its_longest_ttl() {
    for (ttl, seconds) in [(10 * SECOND, 35), (5 * MINUTE, 305)] {
        let mock = Mock::new();
        let redlock = port::client(mock.builder(), ttl, true);
        time_to_lock(&redlock, "first", ttl).await;
        mock.restart_all();
        assert_eq!(time_to_lock(&redlock, "job", ttl).await.as_secs(), seconds);
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_without_a_ttl_gets_the_default_from_the_builder_of_a_port() {
    let mock = Mock::new();
    let redlock = port::client(mock.builder(), 90 * MINUTE, false);
    let lease = redlock.lock("job").await.unwrap();
    assert!(lease.remaining() <= TTL, "{:?}", lease.remaining());
}

#[tokio::test]
async fn with_the_guard_a_new_prefix_grants_no_locks_at_first() {
    let testbed = Testbed::start(1).await.unwrap();
    let builder = Redlock::builder().urls(testbed.urls());
    let redlock = port::client(builder, LONGEST, true);
    common::all_up(&redlock).await;
    let error = redlock.lock("job").try_acquire().await.unwrap_err();
    assert!(error.is_retryable() && !error.is_held(), "{error}");
    assert!(error.to_string().contains("restart guard"), "{error}");
}

#[tokio::test]
async fn a_ported_test_passes_its_lock_on_and_leaves_only_the_keys_of_quorlock() {
    let testbed = Testbed::start(1).await.unwrap();
    let url = format!("{}?restart_guard=off", testbed.urls()[0]);
    let clients = [construct(&url, TTL), construct(&url, TTL)];
    for redlock in &clients {
        common::all_up(redlock).await;
    }
    for redlock in &clients {
        let lease = redlock.lock("job").try_acquire().await.unwrap();
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
    }
    let url = testbed.nodes()[0].direct_url();
    let keys: Vec<String> = common::ask(&url, &[b"KEYS", b"*"]).await.unwrap();
    assert!(
        keys.iter().any(|key| key.starts_with('#')) && !keys.contains(&"job".into()),
        "{keys:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_polling_loop_outlasts_a_holder_and_a_flush_but_not_its_client() {
    let (mock, redlock) = mocked().await;
    let (rival, began) = (mock.hold("scheduler"), Instant::now());
    let flush = async {
        sleep(5 * SECOND).await;
        mock.flush_all();
        drop(rival);
    };
    let (lease, ()) = tokio::join!(poll_for_lock(&redlock, TTL), flush);
    drop(lease.unwrap());
    assert!((40..=42).contains(&began.elapsed().as_secs()));
    redlock.drain(SECOND).await.unwrap();
    let ended = timeout(MINUTE, poll_for_lock(&redlock, TTL)).await.unwrap();
    assert!(!ended.unwrap_err().is_retryable());
}

#[tokio::test(start_paused = true)]
async fn a_held_lock_is_skipped_and_an_outage_is_an_error() {
    let (mock, redlock) = mocked().await;
    let rival = mock.hold("sweep");
    assert!(!sweep(&redlock, work_for(SECOND)).await.unwrap());
    drop(rival);
    sleep(SECOND).await;
    assert!(sweep(&redlock, work_for(SECOND)).await.unwrap());
    mock.stop_all();
    assert!(sweep(&redlock, work_for(SECOND)).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_is_never_unlocked_ends_and_leaves_the_map() {
    let mock = Mock::new();
    let locks = locks_on(&mock).await;
    assert!(locks.lock("forgotten").await.unwrap());
    assert!(locks.lock("wanted").await.unwrap());
    sleep(50 * SECOND).await;
    assert!(!locks.lock("wanted").await.unwrap());
    sleep(15 * SECOND).await;
    assert!(locks.lock("wanted").await.unwrap());
    locks.unlock("wanted").await;
    sleep(SECOND).await;
    assert!(!mock.is_held("forgotten") && !mock.is_held("wanted"));

    for key in 0..10 {
        assert!(locks.lock(&key.to_string()).await.unwrap());
    }
    assert!(!locks.leases.lock().unwrap().contains_key("forgotten"));
}

/// A lease ends between any two calls, so each scan shows as a call after which the map is no larger.
#[tokio::test(start_paused = true)]
async fn the_map_of_leases_is_seldom_scanned_and_stays_small() {
    // A map's capacity can be 56, which the first number of held leases almost fills.
    for held in [55, 80] {
        let mock = Mock::new();
        let locks = locks_on(&mock).await;
        let mut sizes = Vec::new();
        for key in 0..10 * held {
            assert!(locks.lock(&key.to_string()).await.unwrap());
            sizes.push(locks.leases.lock().unwrap().len());
            sleep(MINUTE / held).await;
        }
        let scans = sizes.array_windows().filter(|[before, after]| after <= before);
        assert!(scans.count() <= 20, "{sizes:?}");
        assert!(sizes.iter().all(|size| *size <= 5 * held as usize), "{sizes:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn work_outlasts_the_ttl_but_not_max_hold() {
    let (_mock, redlock) = mocked().await;
    assert!(sweep(&redlock, work_for(590 * SECOND)).await.unwrap());
    let began = Instant::now();
    let error = sweep(&redlock, work_for(11 * MINUTE)).await.unwrap_err();
    assert!(
        matches!(error.downcast_ref(), Some(RunError::Lost { .. })),
        "{error}"
    );
    assert!((595..=600).contains(&began.elapsed().as_secs()));
}

#[tokio::test(start_paused = true)]
async fn a_cool_down_lasts_an_hour_despite_calls_in_between() {
    let (_mock, redlock) = mocked().await;
    assert!(remind(&redlock, 7, work_for(SECOND)).await.unwrap());
    sleep(59 * MINUTE).await;
    assert!(!remind(&redlock, 7, work_for(SECOND)).await.unwrap());
    assert!(remind(&redlock, 8, work_for(SECOND)).await.unwrap());
    sleep(2 * MINUTE).await;
    assert!(remind(&redlock, 7, work_for(SECOND)).await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_cool_down_skips_at_once_during_slow_work() {
    let (mock, redlock) = mocked().await;
    let second = async {
        sleep(SECOND).await;
        let began = Instant::now();
        assert!(!remind(&redlock, 7, work_for(SECOND)).await.unwrap());
        assert!(began.elapsed() < SECOND);
    };
    let (first, ()) = tokio::join!(
        Box::pin(remind(&redlock, 7, work_for(50 * SECOND))),
        Box::pin(second)
    );
    assert!(first.unwrap());
    mock.stop_all();
    assert!(remind(&redlock, 8, work_for(SECOND)).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn failed_work_returns_its_error_and_starts_no_cool_down() {
    let (_mock, redlock) = mocked().await;
    let failing = || async { Err(anyhow::anyhow!("declined")) };
    assert_eq!(
        sweep(&redlock, failing()).await.unwrap_err().to_string(),
        "declined"
    );
    assert_eq!(
        remind(&redlock, 7, failing()).await.unwrap_err().to_string(),
        "declined"
    );
    sleep(SECOND).await;
    assert!(remind(&redlock, 7, work_for(SECOND)).await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn work_that_finds_another_lock_held_is_no_skipped_cool_down() {
    let (_mock, redlock) = mocked().await;
    let _mailer = redlock.lock("mailer").await.unwrap();
    let work = async { redlock.lock("mailer").run(|_lease| work_for(SECOND)).await? };
    let error = Box::pin(remind(&redlock, 7, work)).await.unwrap_err();
    assert!(error.to_string().contains("mailer"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_long_min_hold_points_to_run_once() {
    let (_mock, redlock) = mocked().await;
    let request = || redlock.lock("reminder").min_hold(60 * MINUTE);
    for request in [request(), request().ttl(60 * MINUTE)] {
        let error = request.await.unwrap_err().to_string();
        assert!(error.contains("for a cool-down, use run_once"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn events_do_not_wait_for_each_other() {
    let (_mock, redlock) = mocked().await;
    let (first, second) = tokio::join!(
        handle(&redlock, "1", work_for(MINUTE)),
        handle(&redlock, "2", work_for(MINUTE))
    );
    assert!(first.unwrap() && second.unwrap());
}

#[tokio::test(start_paused = true)]
async fn an_event_with_any_id_succeeds_once() {
    let (_mock, redlock) = mocked().await;
    for id in ["$abc:example.org", "{{7}}", " a\n", "a#done", &"é".repeat(400)] {
        let failing = async { Err(anyhow::anyhow!("declined")) };
        assert_eq!(
            handle(&redlock, id, failing).await.unwrap_err().to_string(),
            "declined"
        );
        assert!(handle(&redlock, id, work_for(SECOND)).await.unwrap(), "{id:?}");
        assert!(!handle(&redlock, id, work_for(SECOND)).await.unwrap(), "{id:?}");
    }
}

#[tokio::test]
async fn old_and_new_processes_exclude_each_other() {
    let testbed = Testbed::start(1).await.unwrap();
    let url = format!("{}?protocol=resp3", testbed.urls()[0]);
    let redlock = construct(&url, TTL);
    common::all_up(&redlock).await;
    let server = &testbed.nodes()[0];
    let old_lock = ["SET", "sweep", "old", "NX", "PX", "180000"];
    let lease = redlock.lock("sweep").await.unwrap();
    assert!(server.command(&old_lock).await.unwrap().is_nil());
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    assert!(!server.command(&old_lock).await.unwrap().is_nil());
    assert!(!sweep(&redlock, work_for(SECOND)).await.unwrap());
}

/// Blocks its thread until the server has renewed `key`, which must expire within `key_ttl`.
#[tokio::main(flavor = "current_thread")]
async fn block_until_renewed(url: &str, key: &str, key_ttl: Duration) {
    let limit = i64::try_from(key_ttl.as_millis()).unwrap();
    let last_ttl = Cell::new(i64::MAX);
    common::within(2 * MINUTE, "the key is renewed", async || {
        let ttl: i64 = common::ask(url, &[b"PTTL", key.as_bytes()]).await.unwrap();
        assert!((0..=limit).contains(&ttl), "{key} has a PTTL of {ttl}");
        ttl > last_ttl.replace(ttl)
    })
    .await;
}

#[tokio::test]
async fn ported_locks_are_renewed_while_work_blocks_the_only_worker() {
    let testbed = Testbed::start(1).await.unwrap();
    let url = testbed.nodes()[0].direct_url();
    let redlock = construct(&url, TTL);
    common::all_up(&redlock).await;
    let lease = redlock.lock("from-rslock").ttl(3 * MINUTE).await.unwrap();
    let blocking_work = async {
        std::thread::scope(|threads| {
            threads.spawn(|| block_until_renewed(&url, "from-rslock", 3 * MINUTE));
            threads.spawn(|| block_until_renewed(&url, "sweep", TTL));
        });
        Ok(())
    };
    assert!(sweep(&redlock, blocking_work).await.unwrap());
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
}

#[tokio::test(start_paused = true)]
async fn the_recipes_survive_each_mishap() {
    assert_survives("sweep", async |redlock| sweep(redlock, work()).await.is_ok()).await;
    assert_survives("reminder:7", async |redlock| {
        remind(redlock, 7, work()).await.is_ok()
    })
    .await;
    assert_survives("webhook:1:lock", async |redlock| {
        handle(redlock, "1", work()).await.is_ok()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn unlock_frees_its_lock_although_a_node_has_died() {
    let mock = Mock::new();
    let locks = locks_on(&mock).await;
    assert!(locks.lock("job").await.unwrap());
    mock.nodes()[0].stop();
    locks.unlock("job").await;
    locks.redlock.drain(5 * SECOND).await.unwrap();
    assert!(!mock.is_held("job"));
}

#[tokio::test(start_paused = true)]
async fn an_event_is_finished_although_its_sender_hangs_up() {
    let (_mock, redlock) = mocked().await;
    timeout(SECOND, handle(&redlock, "1", work_for(2 * SECOND)))
        .await
        .unwrap_err();
    assert!(!handle(&redlock, "1", work_for(SECOND)).await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_sweep_and_a_reminder_recover_from_each_fault() {
    assert_recovers("sweep", 10 * MINUTE, async |redlock| sweep(redlock, work()).await).await;
    assert_recovers("reminder:7", MINUTE, async |redlock| {
        remind(redlock, 7, work()).await
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_stored_lease_keeps_its_whole_ttl_in_an_outage_a_restart_or_a_crash() {
    for fault in ["outage", "flush", "crash"] {
        let (mock, began) = (Mock::new(), Instant::now());
        let (first, second) = (locks_on(&mock).await, locks_on(&mock).await);
        assert!(first.lock("job").await.unwrap());
        let strike = async {
            match fault {
                "outage" => outage(&mock).await,
                "flush" => mock.flush_all(),
                _ => _ = first.leases.lock().unwrap().remove("job").unwrap().try_detach(),
            }
        };
        let rival = async {
            while !second.lock("job").await.unwrap_or(false) {
                sleep(SECOND).await;
            }
        };
        timeout(2 * MINUTE, async { tokio::join!(strike, rival) })
            .await
            .unwrap();
        assert!(
            (60..=67).contains(&began.elapsed().as_secs()),
            "{fault}: {:?}",
            began.elapsed()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn lock_tells_an_outage_from_a_busy_lock() {
    let mock = Mock::new();
    let (locks, _rival) = (locks_on(&mock).await, mock.hold("job"));
    assert!(!locks.lock("job").await.unwrap());
    mock.stop_all();
    assert!(locks.lock("job").await.unwrap_err().is_retryable());
}

/// One process that runs `schedule`.
#[derive(Default)]
struct Scheduler {
    steps: AtomicU32,
    does_hang: AtomicBool,
}

tokio::task_local! {
    static SCHEDULER: Arc<Scheduler>;
}

impl Scheduler {
    /// `build.rs` makes this the round of the sample's loop.
    async fn step(&self) {
        if self.does_hang.load(Relaxed) {
            std::future::pending::<()>().await;
        }
        self.steps.fetch_add(1, Relaxed);
        sleep(SECOND).await;
    }
}

/// Two processes, of which the first begins as the leader.
#[derive(Default)]
struct Schedulers {
    processes: [Arc<Scheduler>; 2],
    drop_first: tokio_util::sync::CancellationToken,
}

impl Schedulers {
    async fn run(&self, mock: &Mock, number: usize) {
        sleep(SECOND * number as u32).await;
        let redlock = mock.connect().await.unwrap();
        let process = SCHEDULER.scope(self.processes[number].clone(), schedule(&redlock, TTL));
        panic!("it has ended: {:?}", process.await);
    }

    /// Returns the processes that make a step in the next two seconds.
    async fn active(&self) -> Vec<usize> {
        let steps = |number: usize| self.processes[number].steps.load(Relaxed);
        let before = [0, 1].map(steps);
        sleep(2 * SECOND).await;
        (0..2).filter(|&number| steps(number) > before[number]).collect()
    }

    async fn beside(mock: &Mock, test: impl AsyncFnOnce(&Schedulers)) {
        let schedulers = Schedulers::default();
        let first = schedulers.drop_first.run_until_cancelled(schedulers.run(mock, 0));
        tokio::select! {
            _ = Box::pin(async { tokio::join!(first, schedulers.run(mock, 1)) }) => unreachable!(),
            () = test(&schedulers) => {}
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_standby_replaces_a_hung_loop_after_the_ttl() {
    Schedulers::beside(&Mock::new(), async |schedulers| {
        sleep(3 * TTL).await;
        assert_eq!(schedulers.active().await, [0]);
        schedulers.processes[0].does_hang.store(true, Relaxed);
        sleep(TTL - 3 * SECOND).await;
        assert_eq!(schedulers.active().await, [0; 0]);
        sleep(3 * SECOND).await;
        assert_eq!(schedulers.active().await, [1]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn one_loop_leads_after_an_outage_a_restart_or_a_flush() {
    let mock = Mock::new();
    Schedulers::beside(&mock, async |schedulers| {
        sleep(5 * SECOND).await;
        mock.stop_all();
        sleep(2 * SECOND).await;
        mock.start_all();
        assert_eq!(schedulers.active().await, [0]);
        mock.restart_all();
        assert_eq!(schedulers.active().await, [0]);
        outage(&mock).await;
        sleep(5 * SECOND).await;
        assert_eq!(schedulers.active().await.len(), 1);
        mock.flush_all();
        sleep(OUTAGE).await;
        assert_eq!(schedulers.active().await.len(), 1);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_loop_leads_after_a_crashed_holder_and_after_a_dropped_one() {
    let mock = Mock::new();
    crash_holder_of(&mock, "scheduler").await;
    Schedulers::beside(&mock, async |schedulers| {
        assert_eq!(schedulers.active().await, [0; 0]);
        sleep(TTL).await;
        assert_eq!(schedulers.active().await.len(), 1);
        schedulers.drop_first.cancel();
        sleep(2 * SECOND).await;
        assert_eq!(schedulers.active().await, [1]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn drain_ends_the_loop_after_its_step() {
    let (mock, redlock) = mocked().await;
    let drain = async {
        sleep(5 * SECOND).await;
        redlock.drain(2 * SECOND).await.unwrap();
    };
    let (ended, ()) = tokio::join!(SCHEDULER.scope(Arc::default(), schedule(&redlock, TTL)), drain);
    assert!(!ended.unwrap_err().is_retryable() && !mock.is_held("scheduler"));
}
