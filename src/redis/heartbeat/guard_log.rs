//! Logs the nodes that grant no locks for a while because they may have lost some (restart guard). Nodes with the same
//! cause share one line.

use std::sync::Arc;

use crate::node::{Fault, restart_guard_remedy};

/// A node that may have lost locks, and grants none until those have expired (restart guard).
pub(super) struct Guarded {
    pub(super) node: Arc<str>,
    pub(super) fault: Fault,
    /// Whether clients have used the node before. If so, the log must not advise `quorlock init`, which skips the wait on
    /// new nodes.
    pub(super) was_used: bool,
}

pub(super) fn log_guarded(guarded: &[Guarded]) {
    for (nodes, text) in lines(guarded) {
        tracing::warn!(target: "quorlock::guard", node = &*nodes, "{text}");
    }
}

/// Returns the nodes' names and the text of each log line. The text describes the node that will refuse locks the longest.
fn lines(guarded: &[Guarded]) -> Vec<(String, String)> {
    let (restarted, evicted): (Vec<_>, Vec<_>) =
        guarded.iter().partition(|node| node.fault.is_restart_guard());
    let mut lines = Vec::new();
    for nodes in [restarted, evicted] {
        let Some(last) = nodes.iter().max_by_key(|node| node.fault.gives_locks_in()) else {
            continue;
        };
        let mut text = last.fault.to_string();
        // The message about an eviction has its own advice.
        if last.fault.is_restart_guard() {
            text = format!(
                "{text}; {}",
                restart_guard_remedy(nodes.iter().any(|node| node.was_used))
            );
        }
        let names: Vec<_> = nodes.iter().map(|node| &*node.node).collect();
        lines.push((names.join(", "), text));
    }
    lines
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn one_line_with_advice_per_cause() {
        let remaining = Duration::from_secs(35);
        let restarted = |node: &str, was_used| Guarded {
            node: node.into(),
            fault: Fault::Restarted {
                ago: Duration::ZERO,
                remaining,
            },
            was_used,
        };
        let evicted = Guarded {
            fault: Fault::Evicted { remaining },
            ..restarted("c", false)
        };
        let new = lines(&[restarted("a", false), evicted, restarted("b", false)]);
        assert_eq!(
            Vec::from_iter(new.iter().map(|(nodes, _)| nodes.as_str())),
            ["a, b", "c"]
        );
        assert!(new[0].1.contains("quorlock init") && new[0].1.contains("?restart_guard=off"));
        assert!(new[1].1.contains("noeviction") && !new[1].1.contains("init"));
        let promoted = lines(&[restarted("a", true), restarted("b", false)]);
        assert!(promoted[0].1.contains("wait") && !promoted[0].1.contains("init"));
    }
}
