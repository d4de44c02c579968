//! The nodes that a client may connect to, looked up by name.
//!
//! A change of the node set tells clients only the names of the new nodes. The address book supplies their credentials
//! and TLS options.

use std::sync::Arc;
use std::time::Duration;

use super::node_config::NodeConfig;
use super::slots::SLOTS_IN_A_PARTITION;
use super::system_store::SystemStore;
use crate::options::{ConfigError, MAX_CONNECT_TIMEOUT};

/// The configurations of one node set, and of the nodes that may join it.
#[derive(Clone)]
pub(crate) struct AddressBook {
    /// The configured node list.
    pub(crate) own: Vec<NodeConfig>,
    /// Nodes that the client uses only after an operator has added them to the node set.
    pub(crate) spare: Vec<NodeConfig>,
    /// Whether the client also connects to added nodes that are in neither list. They get the credentials and settings
    /// of the first node in `own`.
    pub(crate) follows: bool,
}

impl AddressBook {
    /// Tells each node what it must know of the whole client: the connect timeout, whether any node uses TLS,
    /// and the system's certificate authorities. Fails if a node needs those, and they cannot be loaded.
    pub(crate) fn for_client(
        mut self,
        connect_timeout: Duration,
        store: &SystemStore,
    ) -> Result<AddressBook, ConfigError> {
        let has_tls = self.all().any(|node| node.config().uses_tls());
        for node in self.own.iter_mut().chain(&mut self.spare) {
            node.connect_timeout = connect_timeout.min(MAX_CONNECT_TIMEOUT);
            node.is_beside_tls |= has_tls;
            node.use_system_store(store)?;
        }
        Ok(self)
    }

    /// Returns one address book for each partition. A cluster may have several, each with three hash slots as its nodes. Any
    /// other deployment has one.
    ///
    /// Fails if a cluster is combined with other nodes, or if `prefix` would start a hash tag.
    pub(crate) fn partitions(self, prefix: &str) -> Result<Vec<AddressBook>, ConfigError> {
        let Some(cluster) = self.all().find(|node| node.is_on_cluster()) else {
            return Ok(vec![self]);
        };
        // Several entries are allowed if they are all slots: a benchmark passes the slots one by one.
        let is_only_cluster = self.all().count() == 1 || self.all().all(|node| node.slot().is_some());
        if !is_only_cluster {
            return Err(cluster.url_error(
                "a cluster is a whole set: it takes no other node, and its slots are not changed. Further seeds are ?node=HOST:PORT&node=HOST:PORT",
            ));
        }
        if prefix.contains('{') {
            return Err(
                cluster.url_error("on a cluster, a key prefix cannot contain '{': it would choose the slot")
            );
        }
        let slots: Vec<_> = self.own.iter().flat_map(NodeConfig::nodes).collect();
        if slots.len() != 1 && !is_complete_and_in_order(&slots, cluster.partitions()) {
            return Err(cluster.url_error(
                "these are only some of a cluster's slots: pass the `NodeConfig` of the whole cluster, not some of its `nodes()`",
            ));
        }
        let books = slots.chunks(SLOTS_IN_A_PARTITION).map(|own| AddressBook {
            own: own.into(),
            spare: Vec::new(),
            follows: false,
        });
        Ok(books.collect())
    }

    fn all(&self) -> impl Iterator<Item = &NodeConfig> {
        self.own.iter().chain(&self.spare)
    }

    /// Returns the names of the configured nodes.
    pub(crate) fn own_list(&self) -> Vec<Arc<str>> {
        self.own.iter().map(|config| config.name().clone()).collect()
    }

    /// Returns the names of the configured and the spare nodes that `list` lacks.
    pub(crate) fn names_beyond(&self, list: &[Arc<str>]) -> Vec<Arc<str>> {
        let names = self.all().map(NodeConfig::name);
        names.filter(|name| !list.contains(name)).cloned().collect()
    }

    /// Returns the configuration of the node called `name`. `None` if the client may not connect to it.
    pub(crate) fn find(&self, name: &str) -> Option<NodeConfig> {
        if let Some(known) = self.all().find(|config| **config.name() == *name) {
            return Some(known.clone());
        }
        if !self.follows {
            return None;
        }
        self.own.first()?.at(name)
    }
}

/// Returns whether `slots` has the hash slots of all the cluster's `partitions`, ordered by partition.
fn is_complete_and_in_order(slots: &[NodeConfig], partitions: usize) -> bool {
    let expected =
        (0..partitions * SLOTS_IN_A_PARTITION).map(|index| (index / SLOTS_IN_A_PARTITION, partitions));
    slots
        .iter()
        .map(|slot| (slot.partition(), slot.partitions()))
        .eq(expected)
}
