//! How many more requests a quorum of the nodes can take (O2).

use std::task::Waker;

use tokio::time::Instant;

use crate::protocol::quorum::quorum;
use crate::request::voters::nodes::Nodes;
use crate::request::voters::voter::Load;

/// How many calls are admitted at a time if too few nodes are connected. Such calls fail at once.
const WITHOUT_NODES: isize = 256;

pub(super) struct Room {
    /// Negative if the nodes have more requests than their limits.
    pub(super) requests: isize,
    /// A quorum of the nodes has replied at this time or later. `None` if no quorum grants locks.
    pub(super) quorum_replied: Option<Instant>,
}

impl Room {
    /// Reads the members' loads. `waker` is woken by the next reply.
    pub(super) fn on(nodes: &Nodes, waker: Option<&Waker>) -> Room {
        let quorum = quorum(nodes.members().len());
        let connected: Vec<Load> = nodes
            .members()
            .iter()
            .filter_map(|node| node.load(waker))
            .collect();
        // A node that grants no locks has room that no acquire can use. Reads still go to such nodes.
        let granting = || connected.iter().filter(|load| load.grants_locks);
        let requests = reached_by(quorum, granting().map(|load| load.room))
            .or_else(|| reached_by(quorum, connected.iter().map(|load| load.room)));
        Room {
            requests: requests.unwrap_or(WITHOUT_NODES),
            quorum_replied: reached_by(quorum, granting().map(|load| load.last_reply)),
        }
    }
}

/// Returns the largest value that `count` of the values reach.
fn reached_by<T: Ord>(count: usize, values: impl Iterator<Item = T>) -> Option<T> {
    let mut values: Vec<T> = values.collect();
    values.sort_unstable();
    values.into_iter().nth_back(count - 1)
}
