//! Checks how the hash slots that act as nodes are spread over a cluster's shards.
//!
//! Two slots of one partition on the same shard fail together, and take the quorum with them. A shard with too many
//! slots limits the throughput.

use std::collections::BTreeMap;

use super::facts::{NodeFacts, SetFacts};
use super::slot_moves::{PlacedSlot, SlotMoves};
use crate::redis::connection::probe::finding::Finding;

/// Returns the findings about the placement of slots. There are none for a cluster with fewer than three shards, where
/// slots have to share a shard.
pub(super) fn judge(facts: &SetFacts) -> Vec<Finding> {
    let consequence = if facts.partitions > 1 {
        "their partition grants no locks"
    } else {
        "there are no locks"
    };
    let metadata_slots: Vec<_> = facts
        .metadata_slots
        .iter()
        .map(|(name, count)| (name, count))
        .collect();
    let all_slots = [placed(&facts.nodes), metadata_slots.clone()].concat();
    let mut moves = SlotMoves::new(&facts.peers.shards, &all_slots);
    let mut findings = Vec::new();
    for nodes in facts.by_partition() {
        findings.extend(shared_shards(&placed(nodes), consequence, &mut moves));
    }
    findings.extend(shared_shards(
        &metadata_slots,
        "no partition grants locks, because these slots store the number of partitions",
        &mut moves,
    ));
    if facts.partitions > 1 {
        findings.extend(uneven(&placed(&facts.nodes)));
    }
    findings
}

/// Returns the slots among `nodes` whose master is known.
fn placed(nodes: &[NodeFacts]) -> Vec<PlacedSlot<'_>> {
    let slots = nodes.iter().filter(|node| node.is_slot);
    slots
        .filter_map(|node| Some((&node.name, node.master_count()?)))
        .collect()
}

/// Returns a finding for each slot that is on the same shard as an earlier one in `slots`. `consequence` describes what
/// happens while that shard is down.
fn shared_shards(slots: &[PlacedSlot<'_>], consequence: &str, moves: &mut SlotMoves<'_>) -> Vec<Finding> {
    let shared = slots.iter().enumerate().filter_map(|(index, (name, count))| {
        let (other, _) = slots[..index]
            .iter()
            .find(|(_, other)| count.size >= 3 && other.master == count.master)?;
        let seen = format!(
            "{name} and {other} are both on {}: while that shard is down, {consequence}",
            count.master
        );
        let mut advice = format!("move {name} to a shard without another of these slots");
        if let Some(commands) = moves.part(name, slots) {
            advice.push_str(". Before each move, wait until `quorlock status --all` succeeds. With your options for TLS and passwords, run: ");
            advice.push_str(&commands);
        }
        Some(Finding::warning("shared_shard", seen, advice))
    });
    shared.collect()
}

/// Returns a finding if a shard has over 25 % more of the hash slots that act as lock nodes than the average, rounded up. The
/// busiest shard limits the throughput of all locks.
fn uneven(slots: &[PlacedSlot<'_>]) -> Option<Finding> {
    let mut on_shard: BTreeMap<String, usize> = BTreeMap::new();
    for (_, count) in slots {
        *on_shard.entry(count.master.to_string()).or_default() += 1;
    }
    let (busiest, busiest_count) = on_shard.into_iter().max_by_key(|(_, slots)| *slots)?;
    let all = slots.len();
    let shards = slots.iter().map(|(_, count)| count.size).max()?;
    (shards >= 3 && busiest_count > (5 * all).div_ceil(4 * shards)).then(|| {
        let seen = format!(
            "{busiest} has {busiest_count} of the {all} slots, among {shards} shards: it limits the rate of locks"
        );
        Finding::warning(
            "uneven_shards",
            seen,
            "move some of its slots to shards that have fewer",
        )
    })
}
