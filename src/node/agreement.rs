//! The data that a change of the set reads from a node, and writes to it (N).

use std::sync::Arc;
use std::time::Duration;

use crate::protocol::set::incarnation::IncarnationId;
use crate::protocol::set::restart_guard::Window;
use crate::schedule::period::DoneMark;

/// A node's part in the agreement on the set of nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Agreement {
    /// The node's incarnation.
    pub memory: IncarnationId,
    /// The text that was stored last. Empty if none was.
    pub state: String,
    /// How long ago the incarnation began, or moved to its present process.
    pub age: Duration,
    /// The node's clock, in microseconds since 1970.
    pub clock: u64,
    /// An upper bound for the counters of the node's earlier incarnations.
    pub oldest_counter: u64,
    /// How long until all present registrations have ended. No lease that the node has confirmed so far lasts longer.
    pub registered_for: Duration,
    /// The addresses in each registered list whose clients know of no agreed view.
    pub own_lists: Vec<Vec<Arc<str>>>,
    /// The guard window that the node stores (M8).
    pub window: Option<Window>,
    /// The addresses in each list that clients have used on the node, at any time (M8).
    pub used_lists: Vec<Vec<Arc<str>>>,
}

/// A compare-and-set of [`Agreement::state`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Swap {
    /// The incarnation that was read.
    pub memory: IncarnationId,
    /// The text that was read.
    pub expected: String,
    /// The text to store.
    pub new: String,
}

/// One page of the data that outlives leases.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Export {
    /// The values of counters.
    pub counters: Vec<u64>,
    /// The marks of periods that are plausible by the node's clock.
    pub marks: Vec<StoredMark>,
    /// Where the next page begins. `None` after the last one.
    pub next: Option<u64>,
}

/// The mark of a period, as a node keeps it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredMark {
    /// The mark's own key.
    pub key: Arc<str>,
    /// The mark.
    pub mark: DoneMark,
    /// How long until it expires. For a mark without an expiry, the TTL that it would get now.
    pub ttl: Duration,
}
