//! Names whose addresses are exchanged (T9).

use std::net::SocketAddr;
use std::time::Duration;

use quorlock::Redlock;
use quorlock::node::NodeState;
use quorlock::testbed::Testbed;

use crate::addresses::network::{lead_all, one_port, open};
use crate::addresses::with_own_hosts;
use common::log::Log;
use common::{PATIENCE, acquire_on_all, eventually, tell};

const NAMES: [&str; 5] = ["a.test", "b.test", "c.test", "d.test", "e.test"];

with_own_hosts![
    two_names_move_together,
    three_names_move_together,
    five_names_move_together,
    names_move_together_after_connections_closed,
];

/// Returns five servers, their addresses, and a client with this guard window that reaches them by name.
async fn start(window: Duration) -> (Testbed, Vec<SocketAddr>, Redlock) {
    let testbed = Testbed::start(5).await.unwrap();
    let doors = one_port(["127.0.0.2", "127.0.0.3", "127.0.0.4", "127.0.0.5", "127.0.0.6"]).await;
    let doors = doors.into_iter().zip(testbed.nodes());
    let addresses: Vec<_> = doors.map(|(door, node)| open(door, node)).collect();
    lead_all(NAMES.into_iter().zip(addresses.clone()));
    let urls = NAMES.map(|name| format!("redis://{name}:{}", addresses[0].port()));
    let builder = Redlock::builder().urls(urls).guard_window(window);
    let builder = builder
        .node_budget(Duration::from_secs(2))
        .connect_timeout(PATIENCE);
    let redlock = builder.connect().await.unwrap();
    common::all_up(&redlock).await;
    (testbed, addresses, redlock)
}

/// Checks that the first name leads the client to the second server, that each server has one vote, and that none is held back.
async fn assert_followed(testbed: &Testbed, redlock: &Redlock, log: &Log) {
    eventually("all nodes vote", async || {
        let nodes = redlock.nodes();
        nodes
            .iter()
            .all(|node| matches!(node.state, NodeState::Up { .. }) && node.left_out.is_none())
    })
    .await;
    let _lease = acquire_on_all(redlock, "after").await;
    for node in testbed.nodes() {
        eventually("each server has the key", async || {
            tell(node, &["EXISTS", "quorlock:after"]).await.as_int() == Some(1)
        })
        .await;
    }
    let text = log.text();
    // Only the guard of a restarted node gives its time without "at least".
    for words in ["forgotten locks", "s (restart guard)", "another list"] {
        assert!(!text.contains(words), "{text}");
    }
    testbed.nodes()[1].kill().await.unwrap();
    eventually("the first name is down", async || {
        matches!(redlock.nodes()[0].state, NodeState::Down(_))
    })
    .await;
}

async fn exchange(count: usize, window: Duration, closes_connections: bool) {
    let (testbed, mut addresses, redlock) = start(window).await;
    let (log, _guard) = Log::start();
    let lease = redlock.lock("job").acquire().await.unwrap();
    addresses[..count].rotate_left(1);
    lead_all(NAMES.into_iter().zip(addresses));
    if closes_connections {
        for node in testbed.nodes() {
            tell(node, &["CLIENT", "KILL", "TYPE", "NORMAL"]).await;
        }
    }
    eventually("the names have moved", async || {
        log.text().matches("node moved").count() == count
    })
    .await;
    assert_followed(&testbed, &redlock, &log).await;
    lease.extend().await.unwrap();
}

async fn two_names_move_together() {
    exchange(2, Duration::from_secs(12), false).await;
}

async fn three_names_move_together() {
    exchange(3, Duration::from_secs(12), false).await;
}

async fn five_names_move_together() {
    exchange(5, Duration::from_secs(12), false).await;
}

async fn names_move_together_after_connections_closed() {
    exchange(3, Duration::from_secs(30), true).await;
}
