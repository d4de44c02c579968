//! The recipe for a cache, on the mock and the paused clock.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use quorlock::mock::Mock;
use tokio::time::{Instant, sleep, timeout};

use crate::faults::{assert_recovers, crash_holder_of};
use crate::library::{Cache, cached};
use crate::mishaps::{MISHAP, Mishap, work};

const SECOND: Duration = Duration::from_secs(1);

#[derive(Default)]
struct CountingCache {
    keeps_nothing: bool,
    is_full: Cell<bool>,
    reads: Cell<u32>,
    fills: Cell<u32>,
}

impl Cache for CountingCache {
    async fn get(&self) -> anyhow::Result<Option<String>> {
        self.reads.set(self.reads.get() + 1);
        assert!(self.reads.get() < 2_000, "the loop spins");
        Ok(self.is_full.get().then(|| "value".to_owned()))
    }

    async fn fill_if_empty(&self) -> anyhow::Result<String> {
        if !self.is_full.get() {
            self.fills.set(self.fills.get() + 1);
            work().await?;
            sleep(SECOND).await;
            self.is_full.set(!self.keeps_nothing);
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
        assert_eq!(cache.fills.get(), 2, "{mishap:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_waits_for_a_crashed_holder_and_fills_once() {
    let (mock, cache, began) = (Mock::new(), CountingCache::default(), Instant::now());
    crash_holder_of(&mock, "cache").await;
    assert_serves_burst(&mock, &cache, 35 * SECOND).await;
    assert!(began.elapsed() >= 30 * SECOND);
    assert_eq!(cache.fills.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_value_that_the_cache_does_not_keep_is_filled_once_for_each_request() {
    let cache = CountingCache {
        keeps_nothing: true,
        ..CountingCache::default()
    };
    assert_serves_burst(&Mock::new(), &cache, 120 * SECOND).await;
    assert_eq!(cache.fills.get(), 40);
}

#[tokio::test(start_paused = true)]
async fn stray_keys_do_not_make_the_loop_spin() {
    let (mock, cache) = (Mock::new(), CountingCache::default());
    let redlock = mock.connect().await.unwrap();
    for (node, owner) in mock.nodes().iter().zip([b"x", b"y"]) {
        node.command(&[b"SET", b"quorlock:cache", owner, b"PX", b"3000"]);
    }
    cached(&redlock, &cache).await.unwrap();
    assert!(cache.reads.get() < 100, "{} rounds", cache.reads.get());
}

#[tokio::test(start_paused = true)]
async fn the_cache_recovers_from_each_fault() {
    let request = async |redlock: &_| cached(redlock, &CountingCache::default()).await.map(|_| true);
    assert_recovers("cache", 5 * SECOND, request).await;
}
