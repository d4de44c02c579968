//! The hash slots that are the nodes of a cluster (G4), and the partition of a name (G7).

use std::sync::Arc;

use fred::util::redis_keyslot;

/// The number of a cluster's hash slots.
const ALL_SLOTS: usize = 16_384;
/// The number of nodes in a partition.
pub(crate) const SLOTS_IN_A_PARTITION: usize = 3;

/// A hash slot that is a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Slot {
    pub(crate) number: u16,
    pub(crate) partition: usize,
    partitions: usize,
    /// The smallest number with which the slot's tag hashes to it.
    tag: u32,
}

impl Slot {
    /// The slots of a cluster with one partition. They store the number of partitions, whatever it is (G8).
    pub(crate) const HOME: [Slot; SLOTS_IN_A_PARTITION] = [
        Slot::home(2_730, 21_418),
        Slot::home(8_192, 8_209),
        Slot::home(13_653, 16_418),
    ];

    const fn home(number: u16, tag: u32) -> Slot {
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
            // The search for tags would be a tenth of a short job's time.
            1 => Slot::HOME.into(),
            _ => Slot::search(partitions),
        }
    }

    /// Cuts the range into equal parts, and takes the middle of each: a rebalance takes slots from the beginning of a shard's range.
    /// The slots of one partition are a third of the range apart.
    fn search(partitions: usize) -> Vec<Slot> {
        let count = SLOTS_IN_A_PARTITION * partitions;
        let slot = |at: usize| {
            let (partition, third) = (at / SLOTS_IN_A_PARTITION, at % SLOTS_IN_A_PARTITION);
            let part = third * partitions + partition;
            Slot {
                number: ((2 * part + 1) * ALL_SLOTS / (2 * count)) as u16,
                partition,
                partitions,
                tag: 0,
            }
        };
        let mut slots = Vec::from_iter((0..count).map(slot));
        let mut wanted = vec![None; ALL_SLOTS];
        for (at, slot) in slots.iter().enumerate() {
            wanted[usize::from(slot.number)] = Some(at);
        }
        let (mut text, mut digits) = (head(partitions), itoa::Buffer::new());
        let head = text.len();
        let found = (0_u32..).filter_map(|tag| {
            text.truncate(head);
            text.push_str(digits.format(tag));
            let number = redis_keyslot(text.as_bytes());
            Some((wanted[usize::from(number)].take()?, tag))
        });
        found.take(count).for_each(|(at, tag)| slots[at].tag = tag);
        slots
    }

    /// Returns the node's name in messages and registrations.
    pub(crate) fn name(self) -> Arc<str> {
        format!("slot:{}", self.number).into()
    }

    /// Returns what the slot's keys have behind their prefix, with its braces.
    pub(crate) fn tag(self) -> String {
        format!("{{{}{}}}", head(self.partitions), self.tag)
    }
}

/// Returns what tags begin with. Two numbers of partitions may share a slot, but no record: each must wait out its own guard (G8).
fn head(partitions: usize) -> String {
    match partitions {
        1 => String::new(),
        _ => format!("{partitions}/"),
    }
}

/// Returns the partition of a resource: its name's `CLUSTER KEYSLOT`, modulo the number of partitions.
pub(crate) fn partition_of(resource: &str, partitions: usize) -> usize {
    match partitions {
        1 => 0,
        _ => usize::from(redis_keyslot(resource.as_bytes())) % partitions,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::redis::wire::node_url::MAX_PARTITIONS;

    #[test]
    fn one_partition_has_the_home_slots() {
        assert_eq!(Slot::search(1), Slot::HOME);
    }

    #[test]
    fn each_tag_leads_to_its_slot() {
        for slot in (1..=MAX_PARTITIONS).step_by(7).flat_map(Slot::all) {
            assert_eq!(
                redis_keyslot(format!("p:{}job", slot.tag()).as_bytes()),
                slot.number
            );
        }
    }

    #[test]
    fn equal_shards_have_equally_many_slots_and_no_two_of_one_partition() {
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
            let shard = |slot: &Slot| usize::from(slot.number) * shards / ALL_SLOTS;
            let slots = Slot::all(partitions);
            for number in 0..shards {
                let own = slots.iter().filter(|slot| shard(slot) == number);
                assert_eq!(own.count() * shards, slots.len(), "{shards} {partitions}");
            }
            for partition in slots.chunks(SLOTS_IN_A_PARTITION) {
                assert_eq!(BTreeSet::from_iter(partition.iter().map(shard)).len(), 3);
            }
        }
    }

    #[test]
    fn numbered_names_are_spread_evenly_and_a_hash_tag_keeps_names_together() {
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
        // Stored locks depend on this.
        assert_eq!(partition_of("123456789", 10), 12_739 % 10);
    }
}
