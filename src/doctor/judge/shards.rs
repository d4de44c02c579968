//! Judges how a cluster's slots are spread over its shards.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::facts::{NodeFacts, SetFacts};
use crate::protocol::set::poll::Count;
use crate::redis::connection::probe::finding::Finding;

/// A slot's name, and the poll that has found its server.
type Placed<'a> = (&'a Arc<str>, &'a Count);

/// Returns no findings below three shards: slots must share them there.
pub(super) fn judge(facts: &SetFacts) -> Vec<Finding> {
    let lost = if facts.partitions > 1 {
        "their partition gives no locks"
    } else {
        "there are no locks"
    };
    let of_partitions = facts
        .by_partition()
        .flat_map(|nodes| shared(&placed(nodes), lost));
    let home = Vec::from_iter(facts.home_slots.iter().map(|(name, count)| (name, count)));
    let of_home = shared(
        &home,
        "no partition gives locks, because these slots store the number of partitions",
    );
    let uneven = uneven(&placed(&facts.nodes)).filter(|_| facts.partitions > 1);
    of_partitions.chain(of_home).chain(uneven).collect()
}

fn placed(nodes: &[NodeFacts]) -> Vec<Placed<'_>> {
    let slots = nodes.iter().filter(|node| node.is_slot);
    slots
        .filter_map(|node| Some((&node.name, &node.server.as_ref().ok()?.group.as_ref()?.count)))
        .collect()
}

/// Returns the findings about slots that share their shard with an earlier one. `lost` is what the loss of that shard does.
fn shared(slots: &[Placed<'_>], lost: &str) -> Vec<Finding> {
    let shared = slots.iter().enumerate().filter_map(|(at, (name, count))| {
        let (other, _) = slots[..at]
            .iter()
            .find(|(_, other)| count.size >= 3 && other.master == count.master)?;
        let seen = format!(
            "{name} and {other} are both on {}: while that shard is down, {lost}",
            count.master
        );
        let advice = format!("move {name} to a shard without another of these slots");
        Some(Finding::warning("shared_shard", seen, advice))
    });
    shared.collect()
}

/// Returns the finding about a shard that has a quarter more slots than its share, rounded up. It limits the rate of all partitions.
fn uneven(slots: &[Placed<'_>]) -> Option<Finding> {
    let mut on_shard: BTreeMap<String, usize> = BTreeMap::new();
    for (_, count) in slots {
        *on_shard.entry(count.master.to_string()).or_default() += 1;
    }
    let (busiest, most) = on_shard.into_iter().max_by_key(|(_, slots)| *slots)?;
    let (all, shards) = (slots.len(), slots.iter().map(|(_, count)| count.size).max()?);
    (shards >= 3 && most > (5 * all).div_ceil(4 * shards)).then(|| {
        let seen = format!(
            "{busiest} has {most} of the {all} slots, among {shards} shards: it limits the rate of locks"
        );
        Finding::warning(
            "uneven_shards",
            seen,
            "move some of its slots to shards that have fewer",
        )
    })
}
