//! Turns the collected facts into findings. This directory is pure: it sends no request and reads no clock.
//!
//! | file | job |
//! |---|---|
//! | `mod.rs` | the entry point, [`judge`] |
//! | `facts.rs` | the input |
//! | `node.rs` | checks one node: persistence, memory, connections, latency |
//! | `faults.rs` | the finding and the advice for each reason why a node grants no locks |
//! | `foreign_keys.rs` | checks whether other programs' keys slow down scans |
//! | `rights.rs` | the ACL permissions that the library needs, and the effect of lacking each |
//! | `deployment.rs` | classifies the deployment, and checks replicas, sentinels and clusters |
//! | `set.rs` | checks the node set as a whole: size, shared hosts, clocks, conflicting node lists |
//! | `marks.rs` | reports nodes that lack completion marks |
//! | `shards.rs` | checks how a cluster's hash slots are spread over its shards |
//! | `slot_moves.rs` | plans the moves that part slots on one shard, and writes their commands |
//! | `fail_over_time.rs` | compares the time that a failover takes with the TTL |
//! | `tests.rs` | tests all of these through `judge` |

mod deployment;
mod facts;
mod fail_over_time;
mod faults;
mod foreign_keys;
mod marks;
mod node;
mod rights;
mod set;
mod shards;
mod slot_moves;

pub use deployment::Deployment;
pub(crate) use deployment::deployment;
pub(crate) use facts::{
    ClockOffset, DiscoveryFacts, ListsInUse, LocksWithoutExpiry, NodeFacts, PeerFacts, RoaringBitmaps,
    ServerFacts, SetFacts, Shard,
};
pub use faults::rejection_advice;
pub(crate) use foreign_keys::MANY_FOREIGN_KEYS;
pub(crate) use rights::{
    CHANNEL, EXISTING_KEY, MISSING_KEY, MissingRight, Purpose, RIGHTS, SELECT, TABLE_KEY,
};

use crate::protocol::node::fault::permission::REFERRAL_TO_DOCTOR;
use crate::redis::connection::probe::finding::Finding;

/// Returns the findings for each node, in the order of the nodes, followed by the findings for the whole set. Within
/// each of these groups, errors come first.
pub(crate) fn judge(facts: &SetFacts) -> Vec<Finding> {
    let mut findings = set::judge(facts);
    findings.extend(fail_over_time::judge(facts));
    for node in &facts.nodes {
        let mut of_node = node::judge(node, facts);
        of_node.extend(set::clock(facts, node));
        findings.extend(of_node.into_iter().map(|finding| finding.on(&node.name)));
    }
    findings.extend(marks::judge(facts));
    // Many findings quote a fault, whose message is written for the users of other commands.
    for finding in &mut findings {
        finding.seen = finding.seen.replace(REFERRAL_TO_DOCTOR, "");
    }
    findings.sort_by_key(|finding| {
        let position = facts
            .nodes
            .iter()
            .position(|node| finding.node.as_ref() == Some(&node.name));
        (position.unwrap_or(facts.nodes.len()), finding.severity)
    });
    findings
}

#[cfg(test)]
mod tests;
