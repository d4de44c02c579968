//! Tokens rise when nodes lose their counters. A counter lives as long as its longest retention.

use std::time::Duration;

use futures_util::future::join_all;
use quorlock::ReleaseOutcome;
use quorlock::testbed::{TestNode, Testbed};
use tokio::time::sleep;

use common::forwarder::{Forwarder, unchanged};
use common::{PATIENCE, connect, flush, unguarded};

/// Returns the milliseconds that the counter has left; `None` if it never expires.
async fn left(node: &TestNode) -> Option<u64> {
    let left = node.command(&["PTTL", "quorlock:job#fence"]).await.unwrap();
    let left = left.as_int().unwrap();
    assert_ne!(left, -2, "there is no counter");
    u64::try_from(left).ok()
}

#[tokio::test]
async fn counter_retention_only_extends_expiry() {
    const HOUR: Duration = Duration::from_secs(3_600);
    let testbed = Testbed::start(1).await.unwrap();
    let node = &testbed.nodes()[0];
    let redlock = connect(&testbed).await;
    let short = Duration::from_secs(60);
    let mut longest = 0;
    for retention in [short, HOUR, short, Duration::MAX, HOUR] {
        let lock = redlock.lock("job").ttl(short / 10).counter_retention(retention);
        let lease = lock.node_budget(short / 20).acquire().await.unwrap();
        assert_eq!(lease.release().await, ReleaseOutcome::Released);
        let left = left(node).await.unwrap_or(u64::MAX);
        longest = u64::try_from(retention.as_millis())
            .unwrap_or(u64::MAX)
            .max(longest);
        // At worst, the test takes half of it.
        assert!(
            left >= longest - longest / 2,
            "{left} ms left, after {retention:?}"
        );
    }
}

/// A client with slow answers takes clocks to be behind by half of the delay. It must not start a counter below one that was lost
/// just after its start.
#[tokio::test]
async fn tokens_rise_after_early_loss_of_incarnation() {
    // Well below the 500 ms of silence after which a client opens a second connection (T4).
    const DELAY: Duration = Duration::from_millis(300);
    let testbed = Testbed::start(3).await.unwrap();
    let mut far = Vec::new();
    for node in testbed.nodes() {
        let slow = |arrived: &mut Vec<u8>| Some(unchanged(arrived)?.after(sleep(DELAY)));
        far.push(
            Forwarder::start(node.direct_addr(), move || (unchanged, slow))
                .await
                .url(),
        );
    }
    let far = unguarded(&far).connect().await.unwrap();
    let near = connect(&testbed).await;
    let before = near.lock("job").acquire().await.unwrap();
    let first = before.fencing_token().unwrap();
    assert_eq!(before.release().await, ReleaseOutcome::Released);
    join_all(testbed.nodes().iter().map(flush)).await;
    near.shutdown_within(Duration::MAX).await;
    drop(near);
    let after = far.lock("job").within(PATIENCE).acquire().await.unwrap();
    let second = after.fencing_token().unwrap();
    assert!(first < second, "{first}, then {second}");
}
