//! The nodes that a client may connect to.

use std::sync::Arc;

use super::node_config::NodeConfig;
use super::slots::SLOTS_IN_A_PARTITION;
use crate::options::ConfigError;

/// The nodes of one set, and those that may join it.
#[derive(Clone)]
pub(crate) struct AddressBook {
    pub(crate) own: Vec<NodeConfig>,
    pub(crate) spare: Vec<NodeConfig>,
    /// Whether an unknown address gets the credentials and settings of the first node in `own`.
    pub(crate) follows: bool,
}

impl AddressBook {
    /// Returns a book for each partition of a cluster, with its slots. Other nodes are one partition. Fails if a cluster stands beside
    /// other nodes, or if the key prefix would decide on the keys' slot.
    pub(crate) fn partitions(self, prefix: &str) -> Result<Vec<AddressBook>, ConfigError> {
        let all = || self.own.iter().chain(&self.spare);
        let Some(cluster) = all().find(|node| node.is_on_cluster()) else {
            return Ok(vec![self]);
        };
        // Slots are given one by one to measure them.
        let is_alone = all().count() == 1 || all().all(|node| node.slot().is_some());
        let reason = match () {
            () if !is_alone => {
                "a cluster is a whole set: it takes no other node, and its slots are not changed. Further seeds are ?node=HOST:PORT&node=HOST:PORT"
            }
            () if prefix.contains('{') => {
                "on a cluster, a key prefix cannot contain '{': it would choose the slot"
            }
            () => {
                let slots = Vec::from_iter(self.own.iter().flat_map(NodeConfig::nodes));
                let book = |own: &[NodeConfig]| AddressBook {
                    own: own.into(),
                    spare: Vec::new(),
                    follows: false,
                };
                let is_whole = slots.len() == 1 || is_in_order(&slots, cluster.partitions());
                if is_whole {
                    return Ok(slots.chunks(SLOTS_IN_A_PARTITION).map(book).collect());
                }
                "these are only some of a cluster's slots: give the cluster's own configuration"
            }
        };
        Err(ConfigError::Url {
            shown: cluster.name().clone(),
            reason: reason.into(),
        })
    }

    pub(crate) fn own_list(&self) -> Vec<Arc<str>> {
        self.own.iter().map(|config| config.name().clone()).collect()
    }

    pub(crate) fn find(&self, name: &str) -> Option<NodeConfig> {
        let mut known = self.own.iter().chain(&self.spare);
        let known = known.find(|config| **config.name() == *name).cloned();
        known.or_else(|| self.own.first().filter(|_| self.follows)?.at(name))
    }
}

/// Returns whether these are the slots of so many partitions, one partition after the other.
fn is_in_order(slots: &[NodeConfig], partitions: usize) -> bool {
    let expected = (0..partitions * SLOTS_IN_A_PARTITION).map(|at| (at / SLOTS_IN_A_PARTITION, partitions));
    slots
        .iter()
        .map(|slot| (slot.partition(), slot.partitions()))
        .eq(expected)
}
