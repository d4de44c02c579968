use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use quorlock::Redlock;

use crate::scripted::nodes::{Server, ms, redlock, seeded};

pub(crate) const ONE_WAY: u64 = 10;

pub(crate) fn servers(nodes: usize) -> Vec<Arc<Server>> {
    Server::several(nodes, ms(ONE_WAY))
}

pub(crate) fn new_client(servers: &[Arc<Server>]) -> Redlock {
    redlock(servers, seeded().within(ms(600_000)))
}

/// Returns five servers with random one-way latencies (in microseconds). One may hang.
pub(crate) fn scattered(seed: u64, one_way: RangeInclusive<u64>, hung: Option<usize>) -> Vec<Arc<Server>> {
    let server = |number: usize| {
        let mut random = fastrand::Rng::with_seed(seed ^ (number as u64) << 32);
        let one_way = one_way.clone();
        Server::new(number, move || match hung == Some(number) {
            true => ms(100_000),
            false => Duration::from_micros(random.u64(one_way.clone())),
        })
    };
    (0..5).map(server).collect()
}

pub(crate) fn asked(servers: &[Arc<Server>]) -> usize {
    servers.iter().map(|server| server.acquires()).sum()
}

/// Shuts the client down. Asserts that all keys were deleted, and that none had to expire.
pub(crate) async fn assert_nothing_left(client: &Redlock, servers: &[Arc<Server>]) {
    client.shutdown_within(Duration::MAX).await;
    for server in servers {
        assert_eq!((server.keys(), server.expired()), (0, 0), "{server:?}");
    }
}

/// Returns whether another process gets the lock now.
pub(crate) async fn is_free(servers: &[Arc<Server>], resource: &str) -> bool {
    match new_client(servers).lock(resource).try_acquire().await {
        Ok(lease) => lease.release().await == quorlock::ReleaseOutcome::Released,
        Err(_) => false,
    }
}
