//! A lease outlives the data of all its nodes, if they do not lose it at the same time (E4).

use std::time::Duration;

use quorlock::node::NodeState;
use quorlock::testbed::{Data, Testbed};
use quorlock::{LossReason, ReleaseOutcome};

use crate::data_loss::{all_up, flush, holding, masters};
use common::{acquire_on_all, eventually};

async fn counters(testbed: &Testbed) -> Vec<u64> {
    let mut counters = Vec::new();
    for node in testbed.nodes() {
        counters.push(common::cells::get(node, "job").await);
    }
    counters
}

/// An emptied node gives no new locks at first, but gets this lease's key. The next node restarts once the previous one votes.
#[tokio::test]
async fn lease_survives_rolling_restart_without_data() {
    // With so short a TTL, a busy disk would end the lease.
    let testbed = masters(5).await;
    let ttl = Duration::from_secs(4);
    let builder = common::builder().urls(testbed.urls()).ttl(ttl).guard_window(ttl);
    let redlock = builder.node_budget(ttl / 3).connect().await.unwrap();
    let lease = acquire_on_all(&redlock, "job").await;
    eventually("all five nodes have the key", async || {
        holding(&testbed).await == 5
    })
    .await;
    let token = lease.fencing_token().unwrap().get();
    let rounds = if common::is_thorough() { 2 } else { 1 };
    for round in 0..rounds {
        for (number, node) in testbed.nodes().iter().enumerate() {
            node.restart(Data::Wipe).await.unwrap();
            eventually("all five nodes have the key", async || {
                assert!(
                    lease.is_held(),
                    "round {round}, node {number}: {}",
                    lease.lost().await
                );
                holding(&testbed).await == 5
            })
            .await;
            eventually("the node gives locks again", async || {
                let status = redlock.nodes().remove(number);
                matches!(status.state, NodeState::Up { .. }) && status.left_out.is_none()
            })
            .await;
            assert!(
                lease.is_held(),
                "round {round}, node {number}: {}",
                lease.lost().await
            );
        }
    }
    let counters = counters(&testbed).await;
    assert!(
        counters.iter().all(|counter| *counter >= token),
        "{token}: {counters:?}"
    );
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    eventually("no node has the key", async || holding(&testbed).await == 0).await;
}

#[tokio::test]
async fn lease_lost_by_quorum_is_not_revived() {
    let testbed = Testbed::start(5).await.unwrap();
    let redlock = common::builder().urls(testbed.urls()).connect().await.unwrap();
    all_up(&redlock, &testbed).await;
    let lease = redlock
        .lock("job")
        .ttl(Duration::from_secs(9))
        .acquire()
        .await
        .unwrap();
    eventually("all five nodes have the key", async || {
        holding(&testbed).await == 5
    })
    .await;
    for node in &testbed.nodes()[..3] {
        flush(node).await;
    }
    let lost = lease.lost().await;
    assert!(matches!(lost.reason, LossReason::Gone(_)), "{lost}");
    drop(lease);
    redlock.shutdown_within(Duration::MAX).await;
    assert_eq!(holding(&testbed).await, 0);
}
