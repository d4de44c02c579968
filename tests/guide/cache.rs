//! The recipe for a cache, on the mock and the paused clock.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Duration;

use futures_util::future::join_all;
use quorlock::mock::Mock;
use tokio::time::{Instant, sleep, timeout};

use crate::faults::{assert_recovers, crash_holder_of};
use crate::library::cached;
use crate::mishaps::{MISHAP, Mishap, work};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct CountingCache {
    keeps_nothing: bool,
    is_full: AtomicBool,
    reads: AtomicU32,
    fills: AtomicU32,
}

/// `build.rs` puts these calls in the place of the sample's `todo!`.
impl CountingCache {
    pub(crate) fn read(&self) -> anyhow::Result<Option<String>> {
        assert!(self.reads.fetch_add(1, Relaxed) + 1 < 2_000, "the loop spins");
        Ok(self.is_full.load(Relaxed).then(|| "value".to_owned()))
    }

    pub(crate) async fn fill(&self) -> anyhow::Result<String> {
        if !self.is_full.load(Relaxed) {
            self.fills.fetch_add(1, Relaxed);
            work().await?;
            sleep(SECOND).await;
            self.is_full.store(!self.keeps_nothing, Relaxed);
        }
        Ok("value".to_owned())
    }
}

/// Asserts that each request of a burst on two replicas gets the value within `limit`.
async fn assert_serves_burst(mock: &Mock, cache: &CountingCache, limit: Duration) {
    let replicas = [mock.connect().await.unwrap(), mock.connect().await.unwrap()];
    let requests = join_all((0..40).map(|number| cached(&replicas[number % 2], cache)));
    for value in timeout(limit, requests).await.expect("requests still wait") {
        assert_eq!(value.unwrap(), "value");
    }
}

#[tokio::test(start_paused = true)]
async fn one_request_of_a_burst_replaces_a_fill_that_fails_hangs_or_is_dropped() {
    for (mishap, patience) in [
        (Mishap::WorkFails, SECOND),
        (Mishap::WorkHangs, 60 * SECOND),
        (Mishap::WorkHangs, SECOND),
    ] {
        let (mock, cache) = (Mock::new(), CountingCache::default());
        let redlock = mock.connect().await.unwrap();
        MISHAP.set(Some(mishap));
        let burst = async {
            sleep(SECOND / 2).await;
            assert_serves_burst(&mock, &cache, 10 * SECOND).await;
        };
        let (first, ()) = tokio::join!(timeout(patience, Box::pin(cached(&redlock, &cache))), burst);
        assert!(!matches!(first, Ok(Ok(_))));
        assert_eq!(cache.fills.load(Relaxed), 2, "{mishap:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_waits_for_a_crashed_holder_and_fills_once() {
    let (mock, cache, began) = (Mock::new(), CountingCache::default(), Instant::now());
    crash_holder_of(&mock, "cache").await;
    assert_serves_burst(&mock, &cache, 35 * SECOND).await;
    assert!(began.elapsed() >= 30 * SECOND);
    assert_eq!(cache.fills.load(Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn a_value_that_the_cache_does_not_keep_is_filled_once_for_each_request() {
    let cache = CountingCache {
        keeps_nothing: true,
        ..CountingCache::default()
    };
    assert_serves_burst(&Mock::new(), &cache, 120 * SECOND).await;
    assert_eq!(cache.fills.load(Relaxed), 40);
}

#[tokio::test(start_paused = true)]
async fn stray_keys_do_not_make_the_loop_spin() {
    let (mock, cache) = (Mock::new(), CountingCache::default());
    let redlock = mock.connect().await.unwrap();
    for (node, owner) in mock.nodes().iter().zip([b"x", b"y"]) {
        node.command(&[b"SET", b"quorlock:cache", owner, b"PX", b"3000"]);
    }
    cached(&redlock, &cache).await.unwrap();
    assert!(
        cache.reads.load(Relaxed) < 100,
        "{} rounds",
        cache.reads.load(Relaxed)
    );
}

#[tokio::test(start_paused = true)]
async fn the_cache_recovers_from_each_fault() {
    let request = async |redlock: &_| cached(redlock, &CountingCache::default()).await.map(|_| true);
    assert_recovers("cache", 5 * SECOND, request).await;
}

#[tokio::test(start_paused = true)]
async fn only_a_timeout_above_the_time_of_a_fill_lets_the_cache_fill() {
    for (patience, is_filled) in [(SECOND * 9 / 10, false), (SECOND * 11 / 10, true)] {
        let (redlock, cache) = (Mock::new().connect().await.unwrap(), CountingCache::default());
        let request = async |number: u32| {
            sleep(SECOND / 20 * number).await;
            timeout(patience, Box::pin(cached(&redlock, &cache))).await
        };
        join_all((0..100).map(request)).await;
        assert_eq!(cache.is_full.load(Relaxed), is_filled, "{patience:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiter_sleeps_through_the_restart_guard_beside_a_full_cache() {
    let (mock, cache, began) = (Mock::new(), CountingCache::default(), Instant::now());
    let redlock = mock.connect().await.unwrap();
    let request = async || {
        Box::pin(cached(&redlock, &cache)).await.unwrap();
        began.elapsed().as_secs()
    };
    let restart = async {
        sleep(SECOND / 2).await;
        mock.restart_all();
    };
    let (first, second, ()) = tokio::join!(request(), request(), restart);
    let (holder, waiter) = (first.min(second), first.max(second));
    assert!(
        holder == 1 && (35..=40).contains(&waiter),
        "{holder} s, {waiter} s"
    );
}
