//! Maps a Redis Cluster to nodes, and a lock's name to a partition.
//!
//! On a cluster, three hash slots act as the three nodes of a node set (G4). A slot's keys carry a hash tag that hashes
//! to that slot. To spread the load, a cluster can have several *partitions*, each with three slots of its own; a
//! lock's name is hashed to one of them (G7).

use std::fmt::NumBuffer;
use std::sync::Arc;

use crc::{CRC_16_XMODEM, Crc};

/// The number of a cluster's hash slots.
const CLUSTER_SLOT_COUNT: usize = 16_384;
/// The number of nodes in a partition.
pub(crate) const SLOTS_IN_A_PARTITION: usize = 3;

/// A hash slot that acts as a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Slot {
    pub(crate) number: u16,
    pub(crate) partition: usize,
    /// The number of partitions on the cluster.
    partitions: usize,
    /// The number in the slot's hash tag: the smallest one that makes the tag hash to this slot.
    tag: u32,
}

impl Slot {
    /// Three fixed hash slots that store the cluster's partition count (G8). On a cluster with one partition, they are also its
    /// nodes.
    pub(crate) const METADATA: [Slot; SLOTS_IN_A_PARTITION] = [
        Slot::metadata(2_730, 21_418),
        Slot::metadata(8_192, 8_209),
        Slot::metadata(13_653, 16_418),
    ];

    const fn metadata(number: u16, tag: u32) -> Slot {
        Slot {
            number,
            partition: 0,
            partitions: 1,
            tag,
        }
    }

    /// Returns the slots of all partitions, one partition after the other.
    pub(crate) fn all(partitions: usize) -> Vec<Slot> {
        match partitions {
            // Precomputed, because the search for hash tags would take a tenth of a short CLI run.
            1 => Slot::METADATA.into(),
            _ => Slot::search(partitions),
        }
    }

    /// Computes the slots and their hash tags.
    ///
    /// Divides the slot range into equal parts, and takes the middle slot of each. That slot is the least likely to
    /// move, because a rebalance takes slots from the start of a shard's range. The three slots of a partition are a
    /// third of the range apart, so three or more evenly split shards have at most one of them each.
    fn search(partitions: usize) -> Vec<Slot> {
        let count = SLOTS_IN_A_PARTITION * partitions;
        let mut slots = Vec::with_capacity(count);
        // For each slot number that still needs a hash tag: its index in `slots`.
        let mut untagged = vec![None; CLUSTER_SLOT_COUNT];
        for index in 0..count {
            let partition = index / SLOTS_IN_A_PARTITION;
            let third = index % SLOTS_IN_A_PARTITION;
            let part = third * partitions + partition;
            let number = ((2 * part + 1) * CLUSTER_SLOT_COUNT / (2 * count)) as u16;
            untagged[usize::from(number)] = Some(index);
            slots.push(Slot {
                number,
                partition,
                partitions,
                tag: 0,
            });
        }
        // Try the tags 0, 1, 2, ... until each slot has one.
        let mut text = tag_prefix(partitions);
        let prefix_length = text.len();
        let mut digits = NumBuffer::new();
        let found = (0_u32..).filter_map(|tag| {
            text.truncate(prefix_length);
            text.push_str(tag.format_into(&mut digits));
            let number = key_slot(&text);
            Some((untagged[usize::from(number)].take()?, tag))
        });
        for (index, tag) in found.take(count) {
            slots[index].tag = tag;
        }
        slots
    }

    /// Returns the node's name in messages, and in the client's view.
    pub(crate) fn name(self) -> Arc<str> {
        format!("slot:{}", self.number).into()
    }

    /// Returns the slot's hash tag, with its braces. Keys have it directly after their prefix.
    pub(crate) fn tag(self) -> String {
        format!("{{{}{}}}", tag_prefix(self.partitions), self.tag)
    }
}

/// Returns the start of every hash tag, which names the partition count.
///
/// Clients with different partition counts may use the same slot, but must not share its keys. Under new keys, a slot looks
/// like an empty server, and so grants no locks until those taken under the old count have expired (G8).
fn tag_prefix(partitions: usize) -> String {
    match partitions {
        1 => String::new(),
        _ => format!("{partitions}/"),
    }
}

/// Returns which of the cluster's partitions stores a resource's lock: the `CLUSTER KEYSLOT` of its name, modulo the number of
/// partitions.
pub(crate) fn partition_of(resource: &str, partitions: usize) -> usize {
    match partitions {
        1 => 0,
        _ => usize::from(key_slot(resource)) % partitions,
    }
}

/// Returns a key's hash slot, as `CLUSTER KEYSLOT` does. If the key has text between its first `{` and the next
/// `}`, only that hash tag counts.
fn key_slot(key: &str) -> u16 {
    static CRC16: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);

    let hashed = match key.split_once('{').and_then(|(_, rest)| rest.split_once('}')) {
        Some((tag, _)) if !tag.is_empty() => tag,
        _ => key,
    };
    CRC16.checksum(hashed.as_bytes()) % CLUSTER_SLOT_COUNT as u16
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::redis::wire::node_url::MAX_PARTITIONS;

    /// Releases up to 0.4 take their slots from fred, and must find a lock in the same partition.
    #[cfg(feature = "fred")]
    #[test]
    fn hash_slots_are_those_of_fred() {
        let mut random = fastrand::Rng::with_seed(16_384);
        for _ in 0..20_000 {
            let length = random.usize(..24);
            let character = |_| match random.u8(..8) {
                0 => '{',
                1 => '}',
                2 => random.char(..),
                _ => random.char('\0'..='\x7f'),
            };
            let key = String::from_iter((0..length).map(character));
            assert_eq!(
                key_slot(&key),
                fred::util::redis_keyslot(key.as_bytes()),
                "{key:?}"
            );
        }
    }

    #[test]
    fn search_matches_metadata_slots() {
        assert_eq!(Slot::search(1), Slot::METADATA);
    }

    #[test]
    fn tags_hash_to_their_slots() {
        for slot in (1..=MAX_PARTITIONS).step_by(7).flat_map(Slot::all) {
            assert_eq!(key_slot(&format!("p:{}job", slot.tag())), slot.number);
        }
    }

    #[test]
    fn slots_spread_evenly_over_shards() {
        for (shards, partitions) in [
            (3, 1),
            (3, 5),
            (4, 4),
            (5, 10),
            (6, 2),
            (12, 4),
            (12, 64),
            (96, 32),
        ] {
            let shard = |slot: &Slot| usize::from(slot.number) * shards / CLUSTER_SLOT_COUNT;
            let slots = Slot::all(partitions);
            for number in 0..shards {
                let own = slots.iter().filter(|slot| shard(slot) == number);
                assert_eq!(own.count() * shards, slots.len(), "{shards} {partitions}");
            }
            for partition in slots.chunks(SLOTS_IN_A_PARTITION) {
                assert_eq!(partition.iter().map(shard).collect::<BTreeSet<_>>().len(), 3);
            }
        }
    }

    #[test]
    fn names_spread_evenly_and_honour_tags() {
        for partitions in [2, 3, 4, 16, MAX_PARTITIONS] {
            let mut counts = vec![0; partitions];
            for number in 0..500 * partitions {
                counts[partition_of(&format!("order:{number}"), partitions)] += 1;
            }
            assert!(
                counts.iter().all(|count| (400..600).contains(count)),
                "{counts:?}"
            );
            assert_eq!(
                partition_of("{7}:a", partitions),
                partition_of("b{7}", partitions)
            );
        }
        // The mapping must never change: clients of different releases have to agree on a lock's partition.
        assert_eq!(partition_of("123456789", 10), 12_739 % 10);
    }
}
