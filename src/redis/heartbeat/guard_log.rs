//! Logs the nodes that grant no locks for a while because they may have lost some (restart guard). Nodes with the same
//! cause share one line.

use std::sync::Arc;

use crate::node::{Fault, guard_advice};

/// A node that may have lost locks, and grants none until those have expired (restart guard).
pub(super) struct Guarded {
    pub(super) node: Arc<str>,
    pub(super) fault: Fault,
}

pub(super) fn log_guarded(guarded: &[Guarded], was_used: bool) {
    for (nodes, text) in lines(guarded, was_used) {
        tracing::warn!(target: "quorlock::guard", node = &*nodes, "{text}");
    }
}

/// Returns the nodes' names and the text of each log line. The text describes the node that will refuse locks the longest.
fn lines(guarded: &[Guarded], was_used: bool) -> Vec<(String, String)> {
    let (restarted, evicted): (Vec<_>, Vec<_>) =
        guarded.iter().partition(|node| node.fault.is_restart_guard());
    let mut lines = Vec::new();
    for nodes in [restarted, evicted] {
        let Some(last) = nodes.iter().max_by_key(|node| node.fault.gives_locks_in()) else {
            continue;
        };
        let mut text = last.fault.to_string();
        // The message about an eviction has its own advice.
        if let Some(advice) = guard_advice([&last.fault], was_used) {
            text = format!("{text}; {advice}");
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
        let restarted = |node: &str| Guarded {
            node: node.into(),
            fault: Fault::Restarted {
                ago: Duration::ZERO,
                remaining,
            },
        };
        let evicted = Guarded {
            fault: Fault::Evicted { remaining },
            ..restarted("c")
        };
        let new = lines(&[restarted("a"), evicted, restarted("b")], false);
        assert_eq!(
            Vec::from_iter(new.iter().map(|(nodes, _)| nodes.as_str())),
            ["a, b", "c"]
        );
        assert!(new[0].1.contains("quorlock init") && new[0].1.contains("?restart_guard=off"));
        assert!(new[1].1.contains("noeviction") && !new[1].1.contains("init"));
        let promoted = lines(&[restarted("a"), restarted("b")], true);
        assert!(promoted[0].1.contains("wait") && !promoted[0].1.contains("init"));
    }
}
