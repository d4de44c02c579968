//! A heartbeat on a Sentinel group or a cluster takes one round trip, so a lease survives slow replies as on plain masters (G9).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use common::cluster::Cluster;
use common::forwarder::{Chunk, Forwarder, unchanged};
use common::{acquire_on_all, eventually};
use quorlock::testbed::Testbed;
use quorlock::{AddressMap, NodeConfig, Redlock};
use tokio::time::{Instant, sleep};

/// Longer than a poll runs alone. Two such replies in a row exceed the timeout of a query.
const REPLY_TIME: Duration = Duration::from_millis(2_100);

/// Returns the testbed's node, with a forwarder before each server that delays the replies once `is_slow` is set.
async fn behind_forwarders(testbed: &Testbed, is_slow: Arc<AtomicBool>) -> NodeConfig {
    let delay = move |arrived: &mut Vec<u8>| {
        let delay = REPLY_TIME * u32::from(is_slow.load(SeqCst));
        Some(Chunk::new(std::mem::take(arrived)).after(sleep(delay)))
    };
    let mut map = AddressMap::new();
    for server in testbed.nodes().iter().chain(testbed.sentinels()) {
        let delay = delay.clone();
        let forwarder = Forwarder::start(server.addr(), move || (unchanged, delay.clone())).await;
        map.insert(&server.addr().to_string(), &forwarder.addr().to_string())
            .unwrap();
    }
    NodeConfig::from_url(&testbed.urls()[0])
        .unwrap()
        .with_address_map(map)
}

async fn lease_is_renewed_over_slow_replies(testbed: &Testbed) {
    let is_slow = Arc::new(AtomicBool::new(false));
    let node = behind_forwarders(testbed, is_slow.clone()).await;
    let builder = Redlock::builder().node(node).node_budget(Duration::from_secs(6));
    let redlock = builder.connect_lazy().unwrap();
    redlock.ready_within(Duration::from_secs(90)).await.unwrap();
    let lease = acquire_on_all(&redlock, "job").await;

    is_slow.store(true, SeqCst);
    // After three heartbeat periods, only slow heartbeats let a renewal count.
    sleep(Duration::from_secs(15)).await;
    let end = || Instant::now() + lease.remaining();
    let prolonged = end() + REPLY_TIME;
    eventually("the lease is renewed", async || {
        end() > prolonged && lease.is_held()
    })
    .await;
}

#[tokio::test]
async fn a_lease_stays_on_a_slow_sentinel_group() {
    let testbed = Testbed::builder().nodes(1).sentinels(3).start().await.unwrap();
    lease_is_renewed_over_slow_replies(&testbed).await;
}

#[tokio::test]
async fn a_lease_stays_on_a_slow_cluster() {
    lease_is_renewed_over_slow_replies(&Cluster::start(3, 0).await.0).await;
}
