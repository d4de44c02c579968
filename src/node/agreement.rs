//! The data that is read from and written to a node while the node set is being changed (rules N in
//! `docs/design/changes.md`).
//!
//! The nodes agree on the new list through compare-and-set on one key ([`Agreement`], [`Swap`]). Fencing counters and
//! completion marks are then copied to the new nodes ([`Export`]).

use std::sync::Arc;
use std::time::Duration;

use crate::protocol::set::incarnation::IncarnationId;
use crate::protocol::set::restart_guard::Window;
use crate::schedule::period::DoneMark;

/// What one node stores about the membership of the node set, with the facts needed to change that membership safely.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Agreement {
    /// The node's incarnation.
    pub memory: IncarnationId,
    /// The node's serialized state in the consensus protocol that changes the node set. Empty if no change has ever stored one.
    pub state: String,
    /// The time since the incarnation began, or since the server last restarted with its data intact.
    pub age: Duration,
    /// The node's clock, in microseconds since 1970.
    pub clock: u64,
    /// An upper bound for the fencing counters that the node had before it last lost its data.
    pub min_fencing_counter: u64,
    /// The time until all registrations on the node expire. No lease that the node has confirmed so far can last longer.
    pub registered_for: Duration,
    /// The node lists of the clients that have registered on this node and still use their configured list, rather than one
    /// agreed in a change.
    pub own_lists: Vec<Vec<Arc<str>>>,
    /// The guard window stored on the node (M8).
    pub window: Option<Window>,
    /// The node lists, up to 16, with which clients have used this node since it last lost its data (M8).
    pub used_lists: Vec<Vec<Arc<str>>>,
}

/// A compare-and-set of [`Agreement::state`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Swap {
    /// The incarnation that was read. The swap fails if the node has lost its data since.
    pub memory: IncarnationId,
    /// The state that was read. The swap fails if the node has another state by now.
    pub expected: String,
    /// The state to store.
    pub new: String,
}

/// One page of the data that outlives leases, and so must be carried over to new nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Export {
    /// The values of the fencing counters: counter keys, and the used cells of tables.
    pub counters: Vec<u64>,
    /// The completion marks, except those that are implausibly far ahead of the node's clock.
    pub marks: Vec<StoredMark>,
    /// The cursor of the next page. `None` after the last page.
    pub next: Option<u64>,
}

/// A completion mark with its key and TTL on a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredMark {
    /// The Redis key of the mark.
    pub key: Arc<str>,
    /// The mark's value.
    pub mark: DoneMark,
    /// How long until the mark expires. For a mark without an expiry, the TTL that it would get if it were written now.
    pub ttl: Duration,
}
