//! The second client finds the master through the sentinels or cluster members that the first client has
//! learnt, although the only server in the URL is gone (L10, G1).

use std::sync::mpsc;
use std::time::Duration;

use common::cluster::Cluster;
use common::group::Group;
use common::{PATIENCE, eventually, unguarded};
use quorlock::testbed::{SERVICE_NAME, TestNode};
use quorlock::{Redlock, ReleaseOutcome};
use tokio::runtime::Builder;

/// The second client gets about half of it, to connect and to renew.
const TTL: Duration = Duration::from_secs(15);

enum Outage {
    Crash,
    Hang,
}

async fn assert_rescue_without(seed: &TestNode, outage: Outage, url: String) {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.unwrap();
    let builder = unguarded([url]).ttl(TTL).node_budget(TTL / 3);
    let connect = builder.connect_timeout(PATIENCE).connect();
    let redlock: Redlock = runtime.spawn(connect).await.unwrap().unwrap();
    let lease = common::acquire_on_all(&redlock, "job").await;
    match outage {
        Outage::Crash => seed.kill().await.unwrap(),
        Outage::Hang => seed.stop().unwrap(),
    }

    let (_unblock, blocked) = mpsc::channel::<()>();
    let (on_block, is_blocked) = tokio::sync::oneshot::channel();
    runtime.spawn(async move {
        on_block.send(()).unwrap();
        blocked.recv()
    });
    is_blocked.await.unwrap();
    let renewals = lease.renewals();
    eventually("the lease is renewed or lost", async || {
        lease.renewals() > renewals || !lease.is_held()
    })
    .await;
    let held = lease.check();
    runtime.shutdown_background();
    assert_eq!(held, Ok(()));
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
}

async fn assert_group_needs_no_seed(outage: Outage) {
    let group = Group::start(2).await;
    let seed = &group.0.sentinels()[0];
    let url = format!(
        "redis-sentinel://{}?sentinelServiceName={SERVICE_NAME}",
        seed.addr()
    );
    assert_rescue_without(seed, outage, url).await;
}

#[tokio::test]
async fn a_lease_is_rescued_although_the_only_sentinel_of_the_url_is_down() {
    assert_group_needs_no_seed(Outage::Crash).await;
}

#[tokio::test]
async fn a_lease_is_rescued_although_the_only_sentinel_of_the_url_hangs() {
    assert_group_needs_no_seed(Outage::Hang).await;
}

#[tokio::test]
async fn a_lease_is_rescued_although_the_only_seed_of_a_cluster_is_down() {
    let cluster = Cluster::start(3, 0).await;
    assert_rescue_without(&cluster.0.nodes()[0], Outage::Crash, cluster.url_of(0)).await;
}

/// The metadata slots are then other slots than the lease's, with polls of their own.
#[tokio::test]
async fn a_lease_is_rescued_although_the_only_seed_of_a_cluster_with_partitions_hangs() {
    let cluster = Cluster::start(3, 0).await;
    let url = format!("{}?partitions=2", cluster.url_of(0));
    assert_rescue_without(&cluster.0.nodes()[0], Outage::Hang, url).await;
}
