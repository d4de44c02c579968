//! Judges from given facts whether a set of nodes is fit for locks. Pure: it sends no request and reads no clock.
//!
//! Entry point: [`judge`]. `facts.rs` has what was read. `node.rs` judges one node, `set.rs` all together, `shards.rs` where a
//! cluster's slots are, `rights.rs` the user, and `faults.rs` why a node does not vote.

mod deployment;
mod facts;
mod faults;
mod node;
mod rights;
mod set;
mod shards;

pub use deployment::Deployment;
pub(crate) use deployment::deployment;
pub(crate) use facts::{Clock, Endless, GroupFacts, Lists, NodeFacts, ServerFacts, SetFacts};
pub(crate) use rights::{CHANNEL, KEY, Lack, MISSING, Need, RIGHTS, SELECT};

use crate::redis::connection::probe::finding::Finding;

/// Judges a set of nodes. Returns the findings about each node, in the order of the nodes, then those about the set. Each group is
/// sorted by severity.
pub(crate) fn judge(facts: &SetFacts) -> Vec<Finding> {
    let mut findings = set::judge(facts);
    for node in &facts.nodes {
        let mut of_node = node::judge(node, facts.budget(), &facts.prefix);
        of_node.extend(set::clock(facts, node));
        findings.extend(of_node.into_iter().map(|finding| finding.on(&node.name)));
    }
    let place = |finding: &Finding| {
        let node = facts
            .nodes
            .iter()
            .position(|node| finding.node.as_ref() == Some(&node.name));
        node.unwrap_or(facts.nodes.len())
    };
    findings.sort_by_key(|finding| (place(finding), finding.severity));
    findings
}

#[cfg(test)]
mod tests;
