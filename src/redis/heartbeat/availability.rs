//! Logs when a node set stops and starts granting locks, and when a node's restart guard ends.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::handle::NodeHandle;
use crate::node::NodeState;
use crate::node::votes::causes;
use crate::protocol::quorum::quorum;

const LOG_TARGET: &str = "quorlock::quorum";

/// What the earlier heartbeats have found.
#[derive(Default)]
pub(super) struct Availability {
    /// `None` until the first heartbeat with a clear result.
    has_quorum: Option<bool>,
    has_had_quorum: bool,
    guarded: BTreeSet<Arc<str>>,
}

impl Availability {
    /// Logs what has changed since the last call. `guard` is the client's guard window.
    pub(super) fn update(&mut self, nodes: &[NodeHandle], guard: Option<Duration>) {
        let (mut granting, mut faults) = (Vec::new(), Vec::new());
        // A node that is about to vote again is in neither list, so that a quick reconnect is no outage.
        for node in nodes.iter().filter(|node| !node.pipeline.is_recovering()) {
            match (node.pipeline.status(), node.pipeline.left_out(guard)) {
                (NodeState::Down(fault), _) | (_, Some(fault)) => faults.push((node.address(), fault)),
                (_, None) => granting.push(&**node.address()),
            }
        }
        let guarded = faults.iter().filter(|(_, fault)| fault.is_restart_guard());
        self.guarded.extend(guarded.map(|(node, _)| Arc::clone(node)));
        let ended: Vec<_> = granting
            .iter()
            .copied()
            .filter(|node| self.guarded.remove(*node))
            .collect();
        if !ended.is_empty() {
            tracing::info!(target: "quorlock::guard", node = &*ended.join(", "), "the restart guard has ended");
        }

        let (count, needed) = (nodes.len(), quorum(nodes.len()));
        if granting.len() >= needed {
            if self.has_quorum.replace(true) == Some(false) {
                let when = if self.has_had_quorum { "again" } else { "now" };
                tracing::info!(target: LOG_TARGET, "locks are granted {when}: {} of {count} nodes vote", granting.len());
            }
            self.has_had_quorum = true;
        } else if count - faults.len() < needed && self.has_quorum.replace(false) == Some(true) {
            // If there has never been a quorum, connecting or the restart guard has reported that.
            let causes = causes(faults.iter().map(|(node, fault)| (&***node, fault)));
            tracing::warn!(target: LOG_TARGET, "{causes}no locks are granted until {needed} of {count} nodes vote");
        }
    }
}
