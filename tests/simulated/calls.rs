//! The library's calls, written as Rust users write them. They run on the mock.

use std::time::Duration;

use common::log::Log;
use quorlock::mock::Mock;
use quorlock::{AcquireError, ConfigError, Error, RunError};
use tokio::time::{Instant, sleep};

use crate::mock::seeded_mock;

const WINDOW: Duration = Duration::from_secs(30);
const MINUTE: Duration = Duration::from_secs(60);

#[tokio::test(start_paused = true)]
async fn ttl_above_window_is_capped_and_logged_once() {
    let (log, _guard) = Log::start();
    let redlock = seeded_mock().connect().await.unwrap();
    let lease = redlock.lock("a").ttl(MINUTE).await.unwrap();
    let several = redlock.lock_all(["b", "c"]).ttl(MINUTE).await.unwrap();
    let leader = redlock.election("d").ttl(MINUTE).campaign().await.unwrap();
    assert_eq!(
        [lease.ttl(), several.leases()[0].ttl(), leader.ttl()],
        [WINDOW; 3]
    );
    sleep(2 * MINUTE).await;
    assert!(lease.is_held() && several.is_held() && leader.is_leader());
    assert_eq!(log.text().matches("a TTL of 60s is shortened").count(), 1);
}

#[tokio::test(start_paused = true)]
async fn options_needing_uncapped_ttl_are_rejected() {
    let mock = seeded_mock();
    let redlock = mock.connect().await.unwrap();
    let request = redlock.lock("a").ttl(MINUTE);
    let longer = WINDOW + Duration::from_secs(1);
    let mut refusals = vec![
        request.clone().watchdog(false).await.unwrap_err().to_string(),
        request.clone().min_hold(longer).await.unwrap_err().to_string(),
    ];
    let lease = request.clone().await.unwrap();
    refusals.push(lease.min_hold(longer).unwrap_err().to_string());
    refusals.push(lease.try_detach().unwrap_err().to_string());
    for refusal in refusals {
        assert!(
            refusal.contains("A restarted node then grants no locks for 65s"),
            "{refusal}"
        );
    }

    // A refused lease is not renewed, and not released either.
    assert!(request.clone().forever().await.unwrap().try_detach().is_err());
    sleep(MINUTE - Duration::from_secs(1)).await;
    assert!(mock.is_held("a"));
    assert!(request.min_hold(WINDOW).await.is_ok());

    // Nor may a scope's lease, after a nested request has asked for the longer TTL.
    let scope = redlock.scope();
    let outer = scope.lock("b").await.unwrap();
    let inner = scope.lock("b").ttl(MINUTE).await.unwrap();
    drop(outer);
    assert!(matches!(
        inner.try_detach(),
        Err(ConfigError::ShortenedTtl { .. })
    ));
}

#[tokio::test(start_paused = true)]
async fn refusal_of_an_unrenewed_long_ttl_names_both_ways_out_and_only_a_real_pause() {
    for is_guarded in [true, false] {
        let builder = seeded_mock().builder().restart_guard(is_guarded);
        let request = builder.connect().await.unwrap().lock("a").ttl(MINUTE);
        let refusal = request.watchdog(false).await.unwrap_err().to_string();
        let places = ["is refused", "Keep the watchdog on", "a guard_window of 60s"];
        assert!(
            places.map(|part| refusal.find(part).unwrap()).is_sorted(),
            "{refusal}"
        );
        assert_eq!(refusal.contains("restart"), is_guarded, "{refusal}");
        assert!(refusal.split(' ').count() <= 42, "{refusal}");
    }
}

#[tokio::test(start_paused = true)]
async fn long_handle_needs_the_window_to_be_attached_but_not_to_be_observed_or_released() {
    let mock = seeded_mock();
    let with_window = mock.builder().guard_window(MINUTE).connect().await.unwrap();
    let lease = with_window.lock("a").ttl(MINUTE).await.unwrap();
    let handle = lease.try_detach().unwrap().unwrap();

    let with_ttl = mock.builder().ttl(MINUTE).connect().await.unwrap();
    let refusal = with_ttl.attach(&handle).await.unwrap_err().to_string();
    assert!(
        refusal.contains("a guard_window of 60s") && !refusal.contains("watchdog"),
        "{refusal}"
    );
    let unguarded = mock.builder().ttl(MINUTE).restart_guard(false);
    for redlock in [with_window, unguarded.connect().await.unwrap()] {
        let lease = redlock.attach(&handle).await.unwrap();
        assert!(lease.remaining() > WINDOW);
        assert!(lease.try_detach().unwrap().is_some());
    }

    let outcome = with_ttl.release_detached(&handle).await.unwrap();
    assert_eq!(outcome, quorlock::ReleaseOutcome::Released);
    with_ttl.lock("a").wait_for_release().await.unwrap();
}

const QUEUE_TIMEOUT: &str = "waited in this client's queue for its whole `within`";

#[tokio::test(start_paused = true)]
async fn timeout_behind_own_tasks_names_the_queue() {
    let redlock = seeded_mock().connect().await.unwrap();
    let calls = (0..20).map(|_| {
        let request = redlock.lock("a").within(Duration::from_secs(10));
        request.run(async |_| sleep(Duration::from_secs(3)).await)
    });
    let outcomes = futures_util::future::join_all(calls).await;
    let errors = Vec::from_iter(outcomes.into_iter().filter_map(Result::err));
    assert_eq!(errors.len(), 16);
    for text in errors.iter().map(ToString::to_string) {
        assert!(
            text.contains(QUEUE_TIMEOUT) && text.contains("is already held"),
            "{text}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn single_attempt_and_wait_for_a_rival_do_not_blame_the_queue() {
    let mock = seeded_mock();
    let redlock = mock.connect().await.unwrap();
    let (_own, _rival) = (redlock.lock("a").await.unwrap(), mock.hold("b"));
    let single = redlock.lock("a").try_acquire().await.unwrap_err().to_string();
    assert!(
        single.starts_with(r#""a" is already held by this process"#),
        "{single}"
    );
    let waited = redlock.lock("b").await.unwrap_err().to_string();
    assert!(waited.starts_with(r#""b" is already held"#), "{waited}");
    let _detached = redlock.lock("c").await.unwrap().try_detach().unwrap();
    sleep(Duration::from_millis(1)).await;
    for request in [redlock.lock("a").within(Duration::ZERO), redlock.lock("c")] {
        let text = request.await.unwrap_err().to_string();
        assert!(!text.contains(QUEUE_TIMEOUT), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn awaiting_a_request_acquires_its_lock() {
    let mock = seeded_mock();
    let redlock = mock.connect().await.unwrap();
    let _one = redlock.lock("a").await.unwrap();
    let _several = redlock.lock_all(["b", "c"]).await.unwrap();
    assert!(["a", "b", "c"].iter().all(|name| mock.is_held(name)));
    assert!(redlock.lock("a").await.unwrap_err().is_held());
}

#[tokio::test(start_paused = true)]
async fn run_unless_held_skips_held_but_reports_outage() {
    let (mock, began) = (seeded_mock(), Instant::now());
    let redlock = mock.connect().await.unwrap();
    let (one, several) = (redlock.lock("a"), redlock.lock_all(["a", "b"]));
    assert_eq!(one.clone().run_unless_held(async |_| ()).await.unwrap(), Some(()));
    assert_eq!(
        several.clone().run_unless_held(async |_| ()).await.unwrap(),
        Some(())
    );
    let with_value = one.clone().try_run_unless_held(async |_| Ok::<_, RunError>(7));
    assert_eq!(with_value.await.unwrap(), Some(7));
    let failing = one
        .clone()
        .try_run_unless_held(async |_| Err::<(), _>(RunError::NoAttemptLeft));
    assert!(matches!(failing.await, Err(RunError::NoAttemptLeft)));

    let rival = mock.hold("a");
    assert_eq!(one.clone().run_unless_held(async |_| ()).await.unwrap(), None);
    assert_eq!(several.run_unless_held(async |_| ()).await.unwrap(), None);
    assert!(
        began.elapsed() < Duration::from_millis(10),
        "{:?}",
        began.elapsed()
    );
    assert!(one.clone().run(async |_| ()).await.unwrap_err().is_held());

    drop(rival);
    mock.stop_all();
    assert!(!one.run_unless_held(async |_| ()).await.unwrap_err().is_held());
}

#[tokio::test(start_paused = true)]
async fn all_errors_convert_to_common_error() {
    async fn work(mock: &Mock) -> quorlock::Result<()> {
        let redlock = mock.connect().await?;
        redlock.ready().await?;
        let lease = redlock.lock("a").await?;
        lease.extend().await?;
        lease.min_hold(Duration::ZERO)?;
        redlock.lock("b").try_run(async |_| Ok(())).await
    }
    let mock = seeded_mock();
    work(&mock).await.unwrap();
    let _rival = mock.hold("b");
    let error = work(&mock).await.unwrap_err();
    assert!(matches!(error, Error::Acquire(AcquireError::Held { .. })));
    assert!(error.is_held() && error.is_retryable());
    assert_eq!(format!("{error:?}"), error.to_string());

    // As `main` prints it from a `Box<dyn Error>`.
    let redlock = mock.connect().await.unwrap();
    let printed = format!("{:?}", redlock.lock("b").await.unwrap_err());
    assert!(
        printed.contains("3 nodes, quorum 2: ") && !printed.contains("NodeVote"),
        "{printed}"
    );

    let invalid = Error::from(redlock.lock("").run(async |_| ()).await.unwrap_err());
    assert!(matches!(invalid, Error::Config(ConfigError::EmptyResource)) && !invalid.is_retryable());
}

#[tokio::test(start_paused = true)]
async fn shutdown_within_keeps_its_limit_in_an_outage() {
    let mock = seeded_mock();
    let (healthy, redlock) = (mock.connect().await.unwrap(), mock.connect().await.unwrap());
    drop(healthy.lock("a").await.unwrap());
    assert!(healthy.shutdown_within(Duration::MAX).await);

    let lease = redlock.lock("a").await.unwrap();
    mock.stop_all();
    drop(lease);
    let (began, limit) = (Instant::now(), Duration::from_secs(5));
    assert!(!redlock.shutdown_within(limit).await);
    assert_eq!(began.elapsed(), limit);
    assert!(matches!(redlock.lock("b").await, Err(AcquireError::ShutDown)));
}
