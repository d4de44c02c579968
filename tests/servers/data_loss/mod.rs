//! Tokens rise although nodes lose their data, or have wrong clocks (F1, F5).

mod clocks;
mod declared_new;
mod guard;
mod lengthening;
mod losses;
mod old_window;
mod records;
mod repairs;
mod retention;
mod unseen;

use std::time::Duration;

use common::{eventually, flush, route};
use quorlock::node::NodeState;
use quorlock::testbed::{TestNode, Testbed};
use quorlock::{FencingToken, Lease, LockRequest, Redlock, RedlockBuilder, ReleaseOutcome};

/// Longer than any test.
pub(crate) const LONG: Duration = Duration::from_secs(60);
/// A guard window that a test can wait out. A node must answer a heartbeat within a sixth of the window, and a
/// busy machine needs more than a second.
pub(crate) const WINDOW: Duration = Duration::from_secs(9);

/// Builds a client with the guard, whose locks outlast the test.
pub(crate) fn on(testbed: &Testbed) -> RedlockBuilder {
    let builder = common::builder().urls(testbed.urls()).guard_window(LONG);
    builder.ttl(LONG).watchdog(false)
}

/// Connects without the restart guard, and with the frequent heartbeats of [`WINDOW`].
pub(crate) async fn unguarded(testbed: &Testbed) -> Redlock {
    let builder = common::unguarded(testbed.urls()).guard_window(WINDOW);
    builder.node_budget(WINDOW / 3).connect().await.unwrap()
}

/// Starts masters that do not wait for a disk. They serve plain commands until they lose data.
pub(crate) async fn masters(nodes: usize) -> Testbed {
    route::plain(Testbed::builder().nodes(nodes).arg("appendfsync", "no")).await
}

pub(crate) async fn all_up(redlock: &Redlock, testbed: &Testbed) {
    eventually("the nodes are up", || async {
        let states = redlock.nodes().into_iter().zip(testbed.nodes());
        let mut running = states.filter(|(_, node)| node.pid().is_some());
        running.all(|(status, _)| matches!(status.state, NodeState::Up { .. }))
    })
    .await;
}

/// Waits until all nodes are up, and their incarnations so old that no counter starts ahead of the clock (F5).
pub(crate) async fn settled(redlock: &Redlock, testbed: &Testbed) {
    all_up(redlock, testbed).await;
    tokio::time::sleep(Duration::from_millis(1_100)).await;
}

/// Waits until every node knows these clients, and they use all nodes. An emptied node knows no client.
pub(crate) async fn known_to_all(testbed: &Testbed, clients: &[&Redlock]) {
    let count = "return #redis.call('KEYS', '*#client')";
    for node in testbed.nodes() {
        eventually("the clients are known to the node", async || {
            let known = node.command(&["EVAL", count, "0"]).await.unwrap();
            known.as_int() == i64::try_from(clients.len()).ok()
        })
        .await;
    }
    for redlock in clients {
        all_up(redlock, testbed).await;
    }
}

pub(crate) async fn lease(request: &LockRequest) -> (Lease, FencingToken) {
    let lease = request.clone().acquire().await.unwrap();
    let token = lease.fencing_token().unwrap();
    (lease, token)
}

pub(crate) async fn grant(request: &LockRequest) -> FencingToken {
    let (lease, token) = lease(request).await;
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    token
}

/// Returns how many nodes have the key of "job".
pub(crate) async fn holding(testbed: &Testbed) -> usize {
    let mut holding = 0;
    for node in testbed.nodes() {
        let exists = node.command(&["EXISTS", "quorlock:job"]).await.unwrap();
        holding += usize::try_from(exists.as_int().unwrap()).unwrap();
    }
    holding
}

/// Returns the nodes whose bit is set.
pub(crate) fn chosen(testbed: &Testbed, set: u32) -> impl Iterator<Item = &TestNode> {
    let numbered = testbed.nodes().iter().enumerate();
    numbered.filter_map(move |(number, node)| (set >> number & 1 == 1).then_some(node))
}
