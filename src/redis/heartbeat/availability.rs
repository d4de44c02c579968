//! Logs when a node set stops and starts granting locks, and when a node's restart guard begins and ends.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::node::votes::list_faults;
use crate::node::{Fault, GuardAdvice, NodeState};
use crate::protocol::quorum::quorum;
use crate::redis::admin::handle::NodeHandle;
use crate::sys::log;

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
            log::info!(target: "quorlock::guard", node = &*ended.join(", "), "the restart guard has ended");
        }

        let (count, needed) = (nodes.len(), quorum(nodes.len()));
        if granting.len() >= needed {
            if self.has_quorum.replace(true) == Some(false) {
                let when = if self.has_had_quorum { "again" } else { "now" };
                log::info!(target: LOG_TARGET, "locks are granted {when}: {} of {count} nodes vote", granting.len());
            }
            self.has_had_quorum = true;
        } else if count - faults.len() < needed && self.has_quorum.replace(false) == Some(true) {
            // If there has never been a quorum, connecting or the restart guard has reported that.
            let causes = list_faults(faults.iter().map(|(node, fault)| (&***node, fault)));
            log::warn!(target: LOG_TARGET, "no locks are granted until {needed} of {count} nodes vote: {causes}");
        }
    }
}

/// A node in its restart guard.
pub(super) struct Guarded {
    pub(super) node: Arc<str>,
    pub(super) fault: Fault,
}

/// Logs that the restart guard has begun. Nodes with the same cause share one line.
pub(super) fn log_guarded(guarded: &[Guarded], was_used: bool, key_prefix: &str) {
    for (nodes, text) in lines(guarded, was_used, key_prefix) {
        log::warn!(target: "quorlock::guard", node = &*nodes, "{text}");
    }
}

/// Returns the nodes' names and the text of each log line. The text describes the node that will refuse locks the longest.
fn lines(guarded: &[Guarded], was_used: bool, key_prefix: &str) -> Vec<(String, String)> {
    let (restarted, evicted): (Vec<_>, Vec<_>) =
        guarded.iter().partition(|node| node.fault.is_restart_guard());
    let mut lines = Vec::new();
    for nodes in [restarted, evicted] {
        let Some(last) = nodes.iter().max_by_key(|node| node.fault.gives_locks_in()) else {
            continue;
        };
        let mut text = format!("a node {}", last.fault);
        // The message about an eviction has its own advice.
        if let Some(advice) = GuardAdvice::of([&last.fault], was_used, key_prefix) {
            text = format!("{text}. {}", advice.all_remedies());
        }
        let names: Vec<_> = nodes.iter().map(|node| &*node.node).collect();
        lines.push((names.join(", "), text));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_line_with_advice_per_cause() {
        let remaining = Duration::from_secs(35);
        let restarted = |node: &str| Guarded {
            node: node.into(),
            fault: Fault::Restarted {
                ago: Duration::ZERO,
                remaining,
            },
        };
        let evicted = Guarded {
            fault: Fault::Evicted {
                remaining,
                advice: None,
            },
            ..restarted("c")
        };
        let new = lines(&[restarted("a"), evicted, restarted("b")], false, "app:");
        assert_eq!(
            Vec::from_iter(new.iter().map(|(nodes, _)| nodes.as_str())),
            ["a, b", "c"]
        );
        assert!(new[0].1.contains("quorlock init") && new[0].1.contains("?restart_guard=off"));
        assert!(new[1].1.contains("noeviction") && !new[1].1.contains("init"));
        let promoted = lines(&[restarted("a"), restarted("b")], true, "app:");
        assert!(promoted[0].1.contains("Wait") && !promoted[0].1.contains("init"));
    }
}
