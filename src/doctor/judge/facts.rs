//! The facts that were read of a set of nodes.

use std::sync::Arc;
use std::time::Duration;

use super::rights::Lack;
use crate::node::Fault;
use crate::protocol::set::incarnation::IncarnationId;
use crate::protocol::set::poll::Count;
use crate::redis::connection::probe::info::Info;

/// A node may take the TTL divided by this to answer (A3).
const BUDGET_IN_TTL: u32 = 10;

#[derive(Debug)]
pub(crate) struct SetFacts {
    /// One partition after the other.
    pub(crate) nodes: Vec<NodeFacts>,
    pub(crate) partitions: usize,
    /// The slots that store the number of partitions, with their servers. Empty if there is one partition.
    pub(crate) home_slots: Vec<(Arc<str>, Count)>,
    pub(crate) ttl: Duration,
    pub(crate) has_restart_guard: bool,
    pub(crate) prefix: Arc<str>,
    pub(crate) lists: Lists,
    pub(crate) endless: Endless,
}

/// The lists of nodes in use.
#[derive(Debug, Default)]
pub(crate) struct Lists {
    /// In the partition that has the most.
    pub(crate) in_use: Vec<Vec<Arc<str>>>,
    /// The new list, while a change is under way.
    pub(crate) target: Option<Vec<Arc<str>>>,
    /// Nodes that could not be asked for them, and why.
    pub(crate) faults: Vec<(Arc<str>, Fault)>,
}

/// Locks whose keys never expire.
#[derive(Debug, Default)]
pub(crate) struct Endless {
    pub(crate) locks: Vec<Arc<str>>,
    /// Whether there were too many locks to check them all.
    pub(crate) is_partial: bool,
    /// Nodes whose locks could not be listed, and why.
    pub(crate) faults: Vec<(Arc<str>, Fault)>,
}

#[derive(Debug)]
pub(crate) struct NodeFacts {
    pub(crate) name: Arc<str>,
    /// Whether it is a Sentinel group.
    pub(crate) is_group: bool,
    /// Whether it is a cluster's slot.
    pub(crate) is_slot: bool,
    /// How many replicas its votes wait for (R6).
    pub(crate) acknowledged_by: u32,
    /// Why the node may not vote or is out of reach. `None` if it is up.
    pub(crate) down: Option<Fault>,
    /// Why it gives no new locks although it is up.
    pub(crate) left_out: Option<Fault>,
    /// How long a write took, or why it was refused.
    pub(crate) write: Result<Duration, Fault>,
    /// The server's own facts, read over another connection; or why there was none.
    pub(crate) server: Result<ServerFacts, Fault>,
}

#[derive(Debug, Default)]
pub(crate) struct ServerFacts {
    /// The server's IP address, or one name for all addresses of this machine. `None` if it is not known.
    pub(crate) host: Option<Arc<str>>,
    /// Addresses of the node's name that lead to another server.
    pub(crate) elsewhere: Vec<String>,
    /// The server's `INFO`. `None` if this user may not read it.
    pub(crate) info: Option<Info>,
    /// The settings with `appendfsync` in their name. Empty if the server does not show them.
    pub(crate) fsync: Vec<(String, String)>,
    /// The incarnation in the node's record. `None` without a record.
    pub(crate) incarnation: Option<IncarnationId>,
    /// The shortest of several round trips.
    pub(crate) round_trip: Duration,
    pub(crate) clock: Option<Clock>,
    pub(crate) lacks: Vec<Lack>,
    /// The longest delay of each event that the server has watched, in milliseconds. `None` if it does not show them.
    pub(crate) delays: Option<Vec<(String, i64)>>,
    /// How many sentinels watch the server. `None` if it does not tell.
    pub(crate) sentinels: Option<i64>,
    /// Whether it is in a cluster that stops while one shard is down.
    pub(crate) needs_full_coverage: bool,
    /// Set if the node is a Sentinel group or a cluster's slot. The other facts are then its master's.
    pub(crate) group: Option<GroupFacts>,
    /// If the server is a sentinel: the names of the masters that it watches.
    pub(crate) services: Vec<String>,
    /// Whether it is a proxy that closes the connection at commands which it does not know.
    pub(crate) is_narrow_proxy: bool,
}

/// A poll of all witnesses of a node.
#[derive(Debug)]
pub(crate) struct GroupFacts {
    pub(crate) count: Count,
    /// The witnesses that gave no answer, each with the reason.
    pub(crate) failures: Vec<String>,
}

/// A node's clock, compared with this machine's.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    /// How far it is ahead, in microseconds; negative for behind.
    pub(crate) ahead: i64,
    /// The largest error of `ahead`, in microseconds.
    pub(crate) within: i64,
}

impl SetFacts {
    /// Returns the nodes of each partition.
    pub(crate) fn by_partition(&self) -> impl Iterator<Item = &[NodeFacts]> {
        self.nodes.chunks(self.nodes.len() / self.partitions)
    }

    /// Returns how long a node may take to answer.
    pub(crate) fn budget(&self) -> Duration {
        self.ttl / BUDGET_IN_TTL
    }
}

impl NodeFacts {
    /// Returns whether the server answers at all.
    pub(crate) fn is_in_reach(&self) -> bool {
        !matches!(self.server, Err(Fault::Disconnected { .. } | Fault::Tls { .. }))
    }

    pub(crate) fn info(&self) -> Option<&Info> {
        self.server.as_ref().ok()?.info.as_ref()
    }
}
