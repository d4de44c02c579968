//! Shutting down while leases exist.

use std::future::pending;
use std::sync::mpsc;
use std::time::Duration;

use common::PATIENCE;
use common::log::Log;
use quorlock::Redlock;
use quorlock::mock::Mock;
use quorlock::testbed::Testbed;
use tokio::sync::oneshot;
use tokio::time::sleep;

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_the_lock_of_an_aborted_task() {
    let mock = Mock::new();
    let redlock = mock.connect().await.unwrap();
    let task = tokio::spawn(redlock.lock("job").run(|_| pending::<()>()));
    sleep(PATIENCE).await;
    assert!(mock.is_held("job"));
    task.abort();
    assert!(redlock.shutdown_within(PATIENCE).await);
    assert!(!mock.is_held("job"));
}

#[tokio::test(start_paused = true)]
async fn shutdown_names_the_leases_that_it_leaves() {
    for limit in [PATIENCE, PATIENCE / 1_000, std::time::Duration::ZERO] {
        let (log, _guard) = Log::start();
        let redlock = Mock::new().connect().await.unwrap();
        let lease = redlock.lock("job").await.unwrap();
        assert!(redlock.shutdown_within(limit).await);
        assert!(lease.is_held());
        assert_eq!(log.lines("WARN", "not released: \"job\""), 1, "{}", log.text());
    }
}

#[tokio::test(start_paused = true)]
async fn drain_tells_holders_and_frees_no_lock_whose_work_runs() {
    let mock = Mock::new();
    let redlock = mock.connect().await.unwrap();
    let told = [
        tokio::spawn(
            redlock
                .lock("a")
                .run(async |lease| lease.cancellation_token().cancelled().await),
        ),
        tokio::spawn(redlock.lock("b").run(async |lease| lease.asked_to_stop().await)),
        tokio::spawn(
            redlock
                .lock_all(["c", "d"])
                .run(async |lease| lease.cancellation_token().cancelled().await),
        ),
    ];
    let slow = tokio::spawn(redlock.lock("slow").run(|_| sleep(10 * PATIENCE)));
    sleep(PATIENCE).await;
    let waiter = tokio::spawn(redlock.lock("slow").acquire());

    let error = redlock.drain(5 * PATIENCE).await.unwrap_err();
    assert_eq!(error.resources.join(" "), "slow");
    assert!(mock.is_held("slow") && !["a", "b", "c", "d"].iter().any(|name| mock.is_held(name)));
    assert_eq!(waiter.await.unwrap().unwrap_err().kind(), "shut_down");

    assert_eq!(redlock.drain(std::time::Duration::MAX).await, Ok(()));
    assert!(!mock.is_held("slow"));
    for task in told.into_iter().chain([slow]) {
        task.await.unwrap().unwrap();
    }
}

/// A runtime that ends drops the client's tasks, and then waits for its blocking threads.
#[tokio::test]
async fn blocking_work_keeps_its_lease_beyond_a_drain_and_the_runtime() {
    const TTL: Duration = Duration::from_secs(4);
    let testbed = Testbed::start(3).await.unwrap();
    let builder = || {
        Redlock::builder()
            .urls(testbed.urls())
            .ttl(TTL)
            .node_budget(TTL / 2)
            .connect_timeout(PATIENCE)
    };
    // The lease overrides this default, so the default must not end it later.
    let own = builder().max_hold(TTL);
    let rival = builder().connect().await.unwrap();
    let ((drained, has_drained), (finish, may_finish)) = (oneshot::channel(), mpsc::channel());
    let main = std::thread::spawn(move || {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let (ended, was_held) = mpsc::channel();
        runtime.block_on(async {
            let redlock = own.connect().await.unwrap();
            let request = redlock.lock("render").max_hold(100 * TTL);
            let lease = request.within(PATIENCE).await.unwrap();
            tokio::task::spawn_blocking(move || {
                may_finish.recv().unwrap();
                ended.send(lease.is_held()).unwrap();
            });
            drained
                .send(redlock.drain(Duration::from_millis(10)).await)
                .unwrap();
        });
        drop(runtime);
        was_held.recv().unwrap()
    });
    has_drained.await.unwrap().unwrap_err();
    let outcome = rival.lock("render").within(TTL + TTL / 2).await;
    finish.send(()).unwrap();
    assert!(outcome.unwrap_err().is_held());
    assert!(
        main.join().unwrap(),
        "the work was told that it had lost its lease"
    );
    drop(rival.lock("render").try_acquire().await.unwrap());
}
