//! Tests of TTLs that are derived from the expected or the measured duration of the work.

use std::time::Duration;

use quorlock::{AcquireError, ConfigError, LockRequest, Redlock};
use tokio::time::sleep;

use crate::scripted::nodes::{Plan, ms, redlock, scripted_nodes, yes};
use common::log::Log;

fn request(round_trip: u64) -> LockRequest {
    let nodes = scripted_nodes(3, move |_, action| Plan::Answer(ms(round_trip), Ok(yes(action))));
    redlock(&nodes, Redlock::builder().watchdog(false)).lock("job")
}

/// Holds the lock for this time. Returns its TTL.
async fn hold(request: LockRequest, millis: u64) -> Duration {
    let lease = request.acquire().await.unwrap();
    sleep(ms(millis)).await;
    lease.ttl()
}

#[tokio::test(start_paused = true)]
async fn expected_hold_gets_covering_ttl_or_error() {
    for (expected, ttl) in [(0, 2_000), (1_500, 6_500), (20_000, 30_000)] {
        assert_eq!(hold(request(1).expected_hold(ms(expected)), 0).await, ms(ttl));
    }
    assert_eq!(
        hold(request(1).expected_hold(ms(1)).ttl(ms(700)), 0).await,
        ms(700)
    );
    let refused = request(1).expected_hold(ms(25_000)).acquire().await;
    assert!(matches!(
        refused,
        Err(AcquireError::Config(ConfigError::ExpectedHold { .. }))
    ));
    request(1)
        .expected_hold(Duration::MAX)
        .acquire()
        .await
        .unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn the_history_of_a_label_gives_a_ttl_within_bounds() {
    // Short holds; longer ones; holds that outlast their leases; distant nodes.
    for (round_trip, held, ttl) in [
        (1, 0, 3_000),
        (1, 1_500, 9_000),
        (1, 50_000, 30_000),
        (100, 0, 13_000),
    ] {
        let request = request(round_trip).ttl(ms(4_000)).ttl_from_history();
        for _ in 0..20 {
            assert_eq!(hold(request.clone().label("one"), held).await, ms(4_000));
        }
        assert_eq!(hold(request.clone().label("one"), 0).await, ms(ttl));
        assert!(hold(request.clone().label("one").expected_hold(ms(5_000)), 0).await >= ms(17_000));
        for _ in 0..21 {
            assert_eq!(hold(request.clone(), 0).await, ms(4_000));
        }
        assert_eq!(hold(request.label("other"), 0).await, ms(4_000));
    }
}

#[tokio::test(start_paused = true)]
async fn short_ttl_warns_once_per_label() {
    let (log, _guard) = Log::start();
    let warnings = || log.text().matches("held for most of its TTL").count();
    let request = request(1).ttl(ms(1_000));
    hold(request.clone(), 700).await;
    hold(request.clone().watchdog(true), 5_000).await;
    let by_hand = request.clone().acquire().await.unwrap();
    for _ in 0..3 {
        sleep(ms(500)).await;
        by_hand.extend().await.unwrap();
    }
    drop(by_hand);
    assert_eq!(warnings(), 0);
    for (label, held) in [("one", 900), ("one", 900), ("other", 2_500)] {
        hold(request.clone().label(label), held).await;
    }
    assert_eq!(warnings(), 2);
    assert!(log.text().contains("a TTL of 5s") && log.text().contains("a TTL of 10s"));
    hold(request.label("advised").ttl(ms(5_000)), 900).await;
    assert_eq!(warnings(), 2);
}
