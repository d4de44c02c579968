//! Keeps the result of each node's last successful poll, from which the next poll starts (G1).
//!
//! A client shares these results with the second client that rescues its leases (L14). The servers in the
//! URL may be down by then, and the first client's runtime cannot be asked for the others. No result decides
//! whether a vote counts: it only says whom to ask, and how many answers a majority needs at least.
//!
//! A standalone server has no peers, but the addresses of its host name are asked instead (R7). The second
//! client shares those results, too, because it must find the server that has the first client's keys.
//!
//! The mutexes here are held only to copy or replace a value, so a blocked runtime never holds one.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, Weak};

use tokio::time::Instant;

use crate::protocol::node::known_masters::KnownMasters;
use crate::protocol::set::poll::Count;
use crate::protocol::timeouts::PEER_TOTAL_LIFETIME;
use crate::redis::wire::address::HostAndPort;
use crate::sys::mutex::lock;

/// What a poll has found in which a majority named one master.
#[derive(Clone)]
pub(super) struct Confirmed {
    pub(super) count: Count,
    /// When the poll ended.
    pub(super) at: Instant,
    /// The IDs of the sentinels or cluster masters.
    pub(super) ids: BTreeSet<Arc<str>>,
    /// Their addresses, and those in the URL.
    pub(super) addresses: BTreeSet<HostAndPort>,
}

impl Confirmed {
    /// Returns the number of peers that a poll must assume at least. Zero once this result is old: the missing
    /// peers may be gone for good, so the client counts as a new client does.
    pub(super) fn min_peers(&self) -> usize {
        if self.at.elapsed() < PEER_TOTAL_LIFETIME {
            self.count.reported
        } else {
            0
        }
    }
}

type ByNode<T> = Arc<Mutex<HashMap<String, Weak<Mutex<T>>>>>;

/// One node's last successful poll, if it has had any.
pub(super) type LastPoll = Arc<Mutex<Option<Confirmed>>>;

/// The last polls by the name of their node. A result ends with its node, so a group that leaves the node set
/// and returns with other sentinels starts afresh.
#[derive(Clone, Default)]
pub(crate) struct LastPolls {
    of_peers: ByNode<Option<Confirmed>>,
    of_addresses: ByNode<KnownMasters>,
}

impl LastPolls {
    pub(super) fn of(&self, name: &str) -> LastPoll {
        shared_entry(&self.of_peers, name)
    }

    pub(crate) fn known_masters(&self, name: &str) -> Arc<Mutex<KnownMasters>> {
        shared_entry(&self.of_addresses, name)
    }
}

fn shared_entry<T: Default>(entries: &ByNode<T>, name: &str) -> Arc<Mutex<T>> {
    let mut entries = lock(entries);
    let entry = entries.entry(name.to_owned()).or_default();
    let shared = entry.upgrade().unwrap_or_default();
    *entry = Arc::downgrade(&shared);
    shared
}
