//! Which programs lose their leases at the builder's `max_stall`, and which keep them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::thread;
use std::time::{Duration, Instant};

use common::log::Log;
use common::{PATIENCE, unguarded};
use quorlock::testbed::Testbed;
use quorlock::{LeaseHandle, LossReason, Occurrence, RunError};
use tokio::task::{spawn_blocking, yield_now};
use tokio::time::sleep;

const LIMIT: Duration = Duration::from_secs(2);

fn block_until_told_to_stop(lease: &LeaseHandle) {
    let (token, began) = (lease.cancellation_token(), Instant::now());
    while !token.is_cancelled() {
        assert!(began.elapsed() < PATIENCE, "{lease:?}");
        thread::sleep(Duration::from_millis(10));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn work_that_never_yields_loses_its_leases_although_other_threads_could_renew_them() {
    let testbed = Testbed::start(1).await.unwrap();
    for has_own_thread in [false, true] {
        let builder = unguarded(testbed.urls()).own_thread(has_own_thread);
        let redlock = builder.max_stall(LIMIT).connect().await.unwrap();
        let unrelated = redlock.lock("unrelated").await.unwrap();
        let call = redlock.lock_all(["a", "b"]).run(async |leases| {
            // The limit counts from the start of this poll, and not from the start of the work.
            sleep(LIMIT / 2).await;
            let began = Instant::now();
            leases.leases().iter().for_each(block_until_told_to_stop);
            assert!(began.elapsed() > LIMIT * 3 / 4);
        });
        let Err(RunError::Lost(lost)) = tokio::spawn(call).await.unwrap() else {
            panic!("not lost")
        };
        assert_eq!(lost.reason, LossReason::Stalled);

        let call = redlock.lock("closure").run(|lease| {
            block_until_told_to_stop(&lease);
            async {}
        });
        let error = tokio::spawn(call).await.unwrap().unwrap_err();
        assert!(error.to_string().contains("max_stall"), "{error}");
        assert!(unrelated.is_held());
        let _ = unrelated.release().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_work_returns_after_a_stall_campaigns_again() {
    let (log, _guard) = Log::start();
    let testbed = Testbed::start(1).await.unwrap();
    let builder = unguarded(testbed.urls()).max_stall(LIMIT);
    let (election, mut terms) = (builder.connect().await.unwrap().election("cron"), 0);
    let leading = election.lead_with(async |leadership| {
        terms += 1;
        if terms == 1 {
            block_until_told_to_stop(&leadership);
        }
        terms
    });
    assert_eq!(leading.await.unwrap(), 2);
    assert_eq!(log.text().matches("its output is dropped").count(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn work_that_yields_or_waits_outlasts_the_limit() {
    let testbed = Testbed::start(1).await.unwrap();
    let connect = async |limit| {
        unguarded(testbed.urls())
            .max_stall(limit)
            .connect()
            .await
            .unwrap()
    };
    let (limited, unlimited, zero) = (
        connect(LIMIT).await,
        connect(Duration::MAX).await,
        connect(Duration::ZERO).await,
    );
    let short_steps = async |_| {
        let began = Instant::now();
        while began.elapsed() < 2 * LIMIT {
            thread::sleep(Duration::from_millis(10));
            yield_now().await;
        }
    };
    let on_a_thread = async |lease: LeaseHandle| lease.spawn_blocking(|_| thread::sleep(2 * LIMIT)).await;
    let one_step = async |_| thread::sleep(Duration::from_millis(100));
    tokio::try_join!(
        limited.lock("steps").run(short_steps),
        limited.lock("thread").run(on_a_thread),
        unlimited.lock("unlimited").run(one_step),
        zero.lock("zero").run(one_step),
    )
    .unwrap()
    .1
    .unwrap();
}

/// This client polls the work of `run_once` as a future that never yields.
#[tokio::test]
async fn the_work_of_a_blocking_client_outlasts_the_limit() {
    let testbed = Testbed::start(1).await.unwrap();
    let builder = unguarded(testbed.urls()).max_stall(LIMIT / 4);
    let job = spawn_blocking(move || {
        let redlock = builder.connect_blocking()?;
        redlock
            .lock("job")
            .run_once(Occurrence::named("night", PATIENCE)?, |lease| {
                thread::sleep(LIMIT);
                anyhow::Ok(lease.is_held())
            })
    });
    assert_eq!(job.await.unwrap().unwrap(), Some(true));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_runtime_that_works_off_a_long_queue_is_not_stalled() {
    const TASKS: usize = 1_200;
    let testbed = Testbed::start(1).await.unwrap();
    let builder = unguarded(testbed.urls()).max_stall(LIMIT);
    let redlock = builder.connect().await.unwrap();
    let leadership = redlock.election("job").campaign().await.unwrap();
    let done = Arc::new(AtomicUsize::new(0));
    for _ in 0..TASKS {
        let done = done.clone();
        tokio::spawn(async move {
            thread::sleep(Duration::from_millis(10));
            done.fetch_add(1, SeqCst);
        });
    }
    while done.load(SeqCst) < TASKS {
        leadership.check().unwrap();
        thread::sleep(Duration::from_millis(50));
    }
}
