//! Plans the moves that part hash slots which share a shard, and writes the `redis-cli` commands for them.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::facts::Shard;
use crate::protocol::set::poll::Count;
use crate::sys::text::shell_quoted;

/// A hash slot's name, and the cluster's replies about which server is its master.
pub(super) type PlacedSlot<'a> = (&'a Arc<str>, &'a Count);

/// The placement of the slots after the moves that were advised so far.
pub(super) struct SlotMoves<'a> {
    shards: &'a [Shard],
    /// For each slot whose master is among `shards`: the index of its present shard, and of its planned one.
    places: BTreeMap<Arc<str>, (usize, usize)>,
}

impl<'a> SlotMoves<'a> {
    pub(super) fn new(shards: &'a [Shard], slots: &[PlacedSlot<'_>]) -> SlotMoves<'a> {
        let mut places = BTreeMap::new();
        for &(name, count) in slots {
            let address = (count.master.host.clone(), count.master.port);
            if let Some(index) = shards.iter().position(|shard| shard.address == address) {
                places.insert(name.clone(), (index, index));
            }
        }
        SlotMoves { shards, places }
    }

    /// Plans to move `slot` to the least busy shard that has none of `together`, and returns the shell commands for that move. `None`
    /// if the shard of one of these slots is unknown.
    pub(super) fn part(&mut self, slot: &Arc<str>, together: &[PlacedSlot<'_>]) -> Option<String> {
        let (source, mut target) = *self.places.get(slot)?;
        // A metadata slot can also be a partition's slot, whose move is planned already.
        if target == source {
            let taken = together.iter().map(|(name, _)| Some(self.places.get(*name)?.1));
            let taken: Vec<usize> = taken.collect::<Option<_>>()?;
            let free = (0..self.shards.len()).filter(|shard| !taken.contains(shard));
            target = free.min_by_key(|shard| self.planned_on(*shard))?;
            self.places.insert(slot.clone(), (source, target));
        }
        Some(commands(
            slot.strip_prefix("slot:")?,
            &self.shards[source],
            &self.shards[target],
        ))
    }

    fn planned_on(&self, shard: usize) -> usize {
        self.places
            .values()
            .filter(|(_, planned)| *planned == shard)
            .count()
    }
}

/// `redis-cli --cluster reshard` cannot pick a slot. So these commands begin the move, and `--cluster fix` finishes it.
fn commands(slot: &str, source: &Shard, target: &Shard) -> String {
    let (host, port) = &source.address;
    format!(
        "{} CLUSTER SETSLOT {slot} IMPORTING {} && {} CLUSTER SETSLOT {slot} MIGRATING {} && redis-cli --cluster fix {}:{port}",
        redis_cli(target),
        shell_quoted(&source.id),
        redis_cli(source),
        shell_quoted(&target.id),
        shell_quoted(host),
    )
}

/// With `-e`, an error reply ends the chain of commands.
fn redis_cli(shard: &Shard) -> String {
    let (host, port) = &shard.address;
    format!("redis-cli -e -h {} -p {port}", shell_quoted(host))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn announced_text_stays_one_word() {
        assert_eq!(shell_quoted("redis-0.example"), "redis-0.example");
        assert_eq!(shell_quoted("a b$c'd"), r"'a b$c'\''d'");
    }
}
