//! Runs each pattern of `docs/reference/moving.md`.

include!(concat!(env!("OUT_DIR"), "/moving.rs"));

use quorlock::mock::Mock;
use quorlock::testbed::Testbed;
use quorlock::{Redlock, ReleaseOutcome, RunError};
use tokio::time::{Instant, sleep, timeout};

use crate::mishaps::{assert_survives, work};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

async fn mocked() -> (Mock, Redlock) {
    let mock = Mock::new();
    let redlock = mock.connect().await.unwrap();
    (mock, redlock)
}

async fn work_for(time: Duration) -> anyhow::Result<()> {
    sleep(time).await;
    Ok(())
}

/// Calls the constructor on a thread that has no runtime.
fn construct(url: &str, prefix: &str) -> Redlock {
    std::thread::scope(|threads| threads.spawn(|| new_client(url, prefix)).join())
        .unwrap()
        .unwrap()
}

#[tokio::test]
async fn a_new_prefix_grants_no_locks_at_first() {
    let testbed = Testbed::start(1).await.unwrap();
    let redlock = construct(&testbed.urls()[0], "new:");
    common::all_up(&redlock).await;
    let error = redlock.lock("job").try_acquire().await.unwrap_err();
    assert!(error.is_retryable() && !error.is_held(), "{error}");
    assert!(error.to_string().contains("restart guard"), "{error}");
}

#[tokio::test]
async fn a_ported_test_passes_its_lock_on_and_leaves_only_the_keys_of_quorlock() {
    let testbed = Testbed::start(1).await.unwrap();
    let url = format!("{}?restart_guard=off", testbed.urls()[0]);
    let clients = [construct(&url, "new:"), construct(&url, "new:")];
    for redlock in &clients {
        common::all_up(redlock).await;
    }
    for redlock in &clients {
        let lease = redlock.lock("job").try_acquire().await.unwrap();
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
    }
    let url = testbed.nodes()[0].direct_url();
    let keys: Vec<String> = common::ask(&url, &[b"KEYS", b"new:*"]).await.unwrap();
    assert!(!keys.is_empty() && !keys.contains(&"new:job".into()), "{keys:?}");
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
    let (lease, ()) = tokio::join!(poll_for_lock(&redlock), flush);
    drop(lease.unwrap());
    assert!((40..=42).contains(&began.elapsed().as_secs()));
    redlock.drain(SECOND).await.unwrap();
    let ended = timeout(MINUTE, poll_for_lock(&redlock)).await.unwrap();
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
    let (mock, redlock) = mocked().await;
    let leases = Mutex::default();
    let locks = Locks { redlock, leases };
    assert!(locks.lock("forgotten").await.unwrap());
    assert!(locks.lock("wanted").await.unwrap());
    sleep(50 * SECOND).await;
    assert!(!locks.lock("wanted").await.unwrap());
    sleep(15 * SECOND).await;
    assert!(locks.lock("wanted").await.unwrap());
    locks.unlock("wanted").await;
    sleep(SECOND).await;
    assert!(!mock.is_held("forgotten") && !mock.is_held("wanted"));
    assert!(locks.leases.lock().unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn work_outlasts_the_ttl_but_not_max_hold() {
    let (_mock, redlock) = mocked().await;
    import(&redlock, sleep(170 * SECOND)).await.unwrap();
    let began = Instant::now();
    let outcome = import(&redlock, sleep(4 * MINUTE)).await;
    assert!(matches!(outcome, Err(RunError::Lost { .. })), "{outcome:?}");
    assert!((175..=180).contains(&began.elapsed().as_secs()));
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
    let (first, ()) = tokio::join!(Box::pin(remind(&redlock, 7, work_for(MINUTE))), Box::pin(second));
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
    let url = format!("{}?protocol=resp3&restart_guard=off", testbed.urls()[0]);
    let redlock = connect(&url).await.unwrap();
    let server = &testbed.nodes()[0];
    let old_lock = ["SET", "sweep", "old", "NX", "PX", "180000"];
    let lease = redlock.lock("sweep").await.unwrap();
    assert!(server.command(&old_lock).await.unwrap().is_nil());
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    assert!(!server.command(&old_lock).await.unwrap().is_nil());
    assert!(!sweep(&redlock, work_for(SECOND)).await.unwrap());
}

/// Blocks its thread until the server has renewed `key`, whose TTL must be within the guard window.
#[tokio::main(flavor = "current_thread")]
async fn block_until_renewed(url: &str, key: &str) {
    let last_ttl = std::cell::Cell::new(i64::MAX);
    common::within(2 * MINUTE, "the key is renewed", async || {
        let ttl: i64 = common::ask(url, &[b"PTTL", key.as_bytes()]).await.unwrap();
        assert!((0..=30_000).contains(&ttl), "{key} has a PTTL of {ttl}");
        ttl > last_ttl.replace(ttl)
    })
    .await;
}

#[tokio::test]
async fn ported_locks_are_renewed_while_work_blocks_the_only_worker() {
    let testbed = Testbed::start(1).await.unwrap();
    let url = testbed.nodes()[0].direct_url();
    let redlock = connect(&format!("{url}?restart_guard=off")).await.unwrap();
    let lease = redlock.lock("from-rslock").ttl(3 * MINUTE).await.unwrap();
    let blocking_work = async {
        std::thread::scope(|threads| {
            threads.spawn(|| block_until_renewed(&url, "from-rslock"));
            threads.spawn(|| block_until_renewed(&url, "import"));
        });
    };
    import(&redlock, blocking_work).await.unwrap();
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
    assert_survives("import", async |redlock| {
        // This recipe's work has no result, so the caller keeps the error.
        let mut has_failed = false;
        import(redlock, async { has_failed = work().await.is_err() })
            .await
            .is_ok()
            && !has_failed
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn unlock_frees_its_lock_although_a_node_has_died() {
    let (mock, redlock) = mocked().await;
    let locks = Locks {
        redlock,
        leases: Mutex::default(),
    };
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
