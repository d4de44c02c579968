//! Why a node gave no vote.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::protocol::set::agreed_view::AgreedView;
use crate::sys::millis;

/// The ways out of the restart guard for a node that may be new. An emptied server looks like a new one, so only the user can tell.
const IF_NEW: &str = "after a restart, a flush or a fail-over, wait; on new servers, run `quorlock init`; for development \
                                 and tests, add ?restart_guard=off to each URL";
/// The ways out for a node that clients have used. Their locks may still be held, so `quorlock init` is none.
const IF_USED: &str = "wait, because earlier locks may still be held; for development and tests, add ?restart_guard=off \
                                  to each URL";

/// Why a node gave no vote. A lock that is held, or a key that is missing, is no fault.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Fault {
    /// There was no connection, so nothing was sent.
    #[error("not connected: {reason}")]
    Disconnected {
        /// Why the last try to connect failed.
        reason: Arc<str>,
    },
    /// No encrypted connection is possible: a certificate is refused, or the port is not for TLS. Nothing was sent.
    #[error("TLS: {reason}")]
    Tls {
        /// The cause, and what to do about it.
        reason: Arc<str>,
    },
    /// The node answers, but may not vote. Nothing was sent.
    #[error("may not vote: {0}")]
    Unfit(Unfit),
    /// No answer within the node's budget. The request may have been executed, or may yet be.
    #[error("no answer within {}", humantime::format_duration(*after))]
    Timeout {
        /// The budget.
        after: Duration,
    },
    /// The connection ended before the answer. The request may have been executed.
    #[error("connection lost: {reason}")]
    ConnectionLost {
        /// The transport's error.
        reason: Arc<str>,
    },
    /// The node was recently started, emptied or added to this list of nodes. It may lack locks that are still held, so it gives none:
    /// see [`restart_guard`](crate::RedlockBuilder::restart_guard).
    #[error(
        "was started, emptied or added to this list of nodes {} ago, so it may have forgotten locks: the node grants no locks for another {} (restart guard)",
        seconds(*ago),
        seconds(*remaining)
    )]
    Restarted {
        /// How long ago a client first noticed that.
        ago: Duration,
        /// The time until all forgotten locks have expired.
        remaining: Duration,
    },
    /// The server has evicted keys, and held locks may have been among them. See
    /// [`accept_eviction`](crate::RedlockBuilder::accept_eviction).
    #[error(
        "has evicted keys, so it may have forgotten locks: the node grants no locks for another {}, and anew after each \
         eviction. Give it more memory or maxmemory-policy noeviction, or let clients that take locks accept two holders (accept_eviction, --accept-eviction)",
        seconds(*remaining)
    )]
    Evicted {
        /// The time until all forgotten locks have expired, unless the node evicts again.
        remaining: Duration,
    },
    /// The TTL is longer than the guard window that the nodes store. The vote does not count.
    #[error("the set's guard window is {}, and no TTL may be longer", seconds(*window))]
    BeyondWindow {
        /// The window.
        window: Duration,
    },
    /// The node was emptied, replaced or rolled back since this client last checked it. The node did nothing, and is checked again.
    #[error("was emptied, or is another server by now: it is checked anew")]
    OtherMemory,
    /// Another client may still use the previous server at this address. Until that ends, this node gives no locks and confirms none.
    #[error("another client may rely on what was stored here before (it was restarted or emptied, or the node was another server): the node grants no locks for another {} at least{}", seconds(*remaining), way_out(*remaining))]
    Replaced {
        /// The time until the other client's registration ends, unless it is renewed.
        remaining: Duration,
    },
    /// No client has used this list before, and some of its nodes have not answered. They may know a conflicting list, so this node
    /// gives no locks for a moment.
    #[error("this client is new, and a client with another list of nodes may not know of it yet: the node gives it no locks for another {}", seconds(*remaining))]
    Unsettled {
        /// The time until the node gives locks.
        remaining: Duration,
    },
    /// This client's list of nodes is not registered on the node yet, or was not confirmed for too long. The node's vote does not count.
    /// Nothing was sent, or only a request that needs no vote.
    #[error("this client's list of nodes is not registered there yet: its vote does not count")]
    Unregistered,
    /// Other clients use another list of nodes, so this client takes no locks.
    #[error("{}", if .0.agreed.is_some() { "the set has nodes that this client was not given" } else { "another list of nodes is in use" })]
    OtherNodes(Arc<ListConflict>),
    /// The node knows of a change of the set that the request did not. It did nothing. The client moves to this view, if it is later
    /// than its own.
    #[error("knows the set of nodes as {0}")]
    OtherView(Arc<AgreedView>),
    /// The node has left the set, or has lost the data with which it was made a member. No key there counts.
    #[error("has left the set, or has lost the data with which it was made a member")]
    NoMember,
    /// The request reached the node after its time and was refused.
    #[error("reached the node too late, and was refused there")]
    TooLate,
    /// The key is left over from an earlier attempt or lease of this client. The node was asked again to delete it.
    #[error(
        "still holds what an earlier attempt or lease of this client has left there: it is being deleted"
    )]
    OwnLeftover,
    /// The key holds data that is no string and has no expiry, so this lock name collides with a data key. With an expiry, such a key
    /// counts as another library's lock.
    #[error(
        "the key holds other data than a lock (WRONGTYPE), without an expiry: find out which program wrote it. If that program \
         locks with it, keep the name, or the two stop excluding each other; otherwise give all clients another lock name or key prefix"
    )]
    WrongType,
    /// A key beside the lock holds data that this version cannot read. It was left as it is.
    #[error(
        "the key {key:?} holds data of an unknown format, from a later version of quorlock or from another program: upgrade \
         this client, or give all clients another lock name or key prefix"
    )]
    UnknownFormat {
        /// That key.
        key: Arc<str>,
    },
    /// The server is at its memory limit.
    #[error("server out of memory (OOM)")]
    OutOfMemory,
    /// The server has become a replica.
    #[error("server is read-only (READONLY): it is a replica now")]
    ReadOnly,
    /// The server has become a replica, has lost its master, and answers nothing meanwhile (`replica-serve-stale-data no`).
    #[error(
        "server refuses all commands (MASTERDOWN): it has become a replica, and its master is out of reach; bring that master \
         back. Promote the replica only if no client can use its master for these locks"
    )]
    MasterDown,
    /// The server has fewer replicas than `min-replicas-to-write`.
    #[error(
        "server refuses writes (NOREPLICAS): it has fewer replicas than its min-replicas-to-write; bring its replicas back. \
         Set that to 0 only if no replica can be promoted"
    )]
    NoReplicas,
    /// The node said yes, but too few of its replicas have acknowledged the write: see
    /// [`acknowledged_by`](crate::NodeConfig::acknowledged_by).
    #[error("its vote does not count, because its replicas have not acknowledged it: {reason}")]
    NotReplicated {
        /// How many have, or why that is unknown.
        reason: Arc<str>,
    },
    /// The server is still loading its data.
    #[error("server is loading its data (LOADING)")]
    Loading,
    /// The server refuses writes, because it cannot persist them.
    #[error("server cannot persist and refuses writes (MISCONF)")]
    CannotPersist,
    /// The server is blocked by a script that runs for too long.
    #[error("server is busy with a script (BUSY)")]
    Busy,
    /// Authentication is missing or wrong.
    #[error("authentication failed ({code})")]
    Auth {
        /// `NOAUTH` or `WRONGPASS`; for a sentinel, a hint at its credentials.
        code: &'static str,
    },
    /// The user lacks a permission (ACL).
    #[error("no permission (NOPERM): the user needs {needs}")]
    NoPermission {
        /// The permissions that the operation needs.
        needs: &'static str,
    },
    /// The server is a cluster node, and its cluster is down.
    #[error("cluster member, and the cluster is down (CLUSTERDOWN)")]
    ClusterDown,
    /// Too few of a cluster's home slots have confirmed the number of [partitions](crate::docs::deployments#partitions).
    #[error(
        "no partition gives locks until two of the three home slots confirm the number of partitions ({reason})"
    )]
    #[non_exhaustive]
    HomeSlots {
        /// What each of the failing slots has answered.
        reason: Arc<str>,
    },
    /// The script could not be run by its digest nor by its text.
    #[error("server does not keep the script (NOSCRIPT)")]
    NoScript,
    /// Any other error reply.
    #[error("server error: {message}")]
    Server {
        /// The reply, shortened, without the owner token.
        message: Arc<str>,
    },
    /// An answer that makes no sense.
    #[error("unintelligible answer: {detail}")]
    Protocol {
        /// The defect of the answer.
        detail: Arc<str>,
    },
}

/// Two clients use different lists of nodes for one set. Both could have a quorum, so the later one takes no locks.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub struct ListConflict {
    /// The addresses of this client's nodes.
    pub ours: Vec<Arc<str>>,
    /// The addresses of the other client's nodes.
    pub theirs: Vec<Arc<str>>,
    /// The client that used the other list last: executable, host, process id.
    pub user: Arc<str>,
    /// When the other list is forgotten, unless it is used again.
    pub remaining: Duration,
    /// The view that the nodes have agreed on, if this client does not know some of its nodes. `user` is then empty, and `remaining`
    /// zero. `None` if the other list is merely another client's.
    pub agreed: Option<Arc<AgreedView>>,
}

impl ListConflict {
    pub(crate) fn with_agreed(ours: &[Arc<str>], view: &Arc<AgreedView>) -> Arc<ListConflict> {
        Arc::new(ListConflict {
            ours: ours.to_vec(),
            theirs: view.addresses(),
            user: "".into(),
            remaining: Duration::ZERO,
            agreed: Some(view.clone()),
        })
    }

    /// Returns whether a change is under way that leads to this client's nodes.
    pub(crate) fn ends_with_change(&self) -> bool {
        let target = self.agreed.as_ref().and_then(|view| view.target());
        target.is_some_and(|target| target.iter().all(|address| self.ours.contains(address)))
    }
}

impl fmt::Display for ListConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "this client's list of nodes is [{}], but ",
            self.ours.join(", ")
        )?;
        match &self.agreed {
            Some(view) if self.ends_with_change() => {
                write!(
                    f,
                    "the set is still {view}. Wait until that change is finished; `quorlock members` shows it"
                )
            }
            Some(view) => write!(
                f,
                "the set is now {view}. Give this client these nodes, or let it follow changes (follow_changes, --follow-changes)"
            ),
            None => write!(
                f,
                "another list of nodes is in use: [{}], last by {}. Two lists can give one lock to two clients. Stop all clients of \
                 one of the lists, and try again in {}; `quorlock members` shows who uses which",
                self.theirs.join(", "),
                self.user,
                seconds(self.remaining)
            ),
        }
    }
}

impl Fault {
    /// Returns the fault's name, for programs.
    #[doc(hidden)]
    pub fn kind(&self) -> &'static str {
        match self {
            Fault::Disconnected { .. } => "not_connected",
            Fault::Tls { .. } => "tls",
            Fault::Unfit(_) => "may_not_vote",
            Fault::Timeout { .. } => "timeout",
            Fault::ConnectionLost { .. } => "connection_lost",
            Fault::Restarted { .. } => "restart_guard",
            Fault::Evicted { .. } => "evicted",
            Fault::BeyondWindow { .. } => "beyond_window",
            Fault::OtherMemory => "other_memory",
            Fault::Replaced { .. } => "replaced",
            Fault::Unsettled { .. } => "unsettled",
            Fault::Unregistered => "unregistered",
            Fault::OtherNodes(_) => "other_list_of_nodes",
            Fault::OtherView(_) => "other_view",
            Fault::NoMember => "no_member",
            Fault::TooLate => "too_late",
            Fault::WrongType => "wrong_type",
            Fault::UnknownFormat { .. } => "unknown_format",
            Fault::OutOfMemory => "out_of_memory",
            Fault::ReadOnly => "read_only",
            Fault::MasterDown => "master_down",
            Fault::NoReplicas => "no_replicas",
            Fault::NotReplicated { .. } => "not_replicated",
            Fault::Loading => "loading",
            Fault::CannotPersist => "cannot_persist",
            Fault::Busy => "busy",
            Fault::Auth { .. } => "auth",
            Fault::NoPermission { .. } => "no_permission",
            Fault::ClusterDown => "cluster_down",
            Fault::HomeSlots { .. } => "home_slots",
            Fault::NoScript => "no_script",
            Fault::Server { .. } => "server_error",
            Fault::Protocol { .. } => "protocol",
            Fault::OwnLeftover => "other",
        }
    }

    /// Returns the time until the node gives locks. `None` if waiting alone will not help.
    #[doc(hidden)]
    pub fn gives_locks_in(&self) -> Option<Duration> {
        match self {
            Fault::Restarted { remaining, .. }
            | Fault::Evicted { remaining }
            | Fault::Replaced { remaining }
            | Fault::Unsettled { remaining } => Some(*remaining),
            _ => None,
        }
    }

    /// Returns whether the node waits because it is new, restarted or emptied. The fault is `Replaced` if a client used it just before.
    #[doc(hidden)]
    pub fn is_restart_guard(&self) -> bool {
        matches!(self, Fault::Restarted { .. } | Fault::Replaced { .. })
    }

    /// Returns what to do about a node in the restart guard, as a clause to follow the fault's message. `None` for other faults, and
    /// for [`Evicted`](Self::Evicted), whose message has its own advice.
    #[doc(hidden)]
    pub fn guard_advice(&self) -> Option<&'static str> {
        match self {
            Fault::Restarted { .. } => Some(IF_NEW),
            Fault::Replaced { .. } => Some(IF_USED),
            _ => None,
        }
    }

    pub(crate) fn is_of_closed_connection(&self) -> bool {
        matches!(self, Fault::Disconnected { .. } | Fault::ConnectionLost { .. })
    }

    /// Returns whether the node is there, and will vote once some time has passed.
    pub(crate) fn is_temporary(&self) -> bool {
        match self {
            Fault::OwnLeftover => true,
            Fault::OtherNodes(conflict) => conflict.ends_with_change(),
            _ => self.gives_locks_in().is_some(),
        }
    }

    /// Returns whether the request may have been executed in spite of the fault, or may yet be. `false` is certain: the request was
    /// not sent, or the node refused it.
    pub fn may_have_executed(&self) -> bool {
        matches!(
            self,
            Fault::Timeout { .. }
                | Fault::ConnectionLost { .. }
                | Fault::NotReplicated { .. }
                | Fault::Server { .. }
                | Fault::Protocol { .. }
        )
    }
}

/// Returns what to do about the restart guard. `was_used`: any of the nodes is known not to be new, which rules out `quorlock init`.
pub(crate) fn way_out_of_guard(was_used: bool) -> &'static str {
    if was_used { IF_USED } else { IF_NEW }
}

/// Returns the advice for a registration that is too long to wait for.
fn way_out(remaining: Duration) -> &'static str {
    match remaining > Duration::from_secs(300) {
        true => " (if its TTL was a mistake, and no lock is held for that long: quorlock window --force 30s)",
        false => "",
    }
}

/// Returns a duration for people, rounded up to a tenth of a second.
fn seconds(duration: Duration) -> humantime::FormattedDuration {
    let tenths = millis(duration).div_ceil(100);
    humantime::format_duration(Duration::from_millis(tenths.saturating_mul(100)))
}

/// Why a server that answers may not vote.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Unfit {
    /// A replica can be behind its master, so it cannot be a vote.
    #[error("it is a replica, not a master")]
    Replica,
    /// One server of a cluster is no node. The cluster needs its own URL.
    #[error("it is a member of a cluster: write redis-cluster://HOST:PORT as the only URL")]
    ClusterMember,
    /// Sentinels hold no keys.
    #[error("it is a sentinel: write redis-sentinel://HOST:PORT?sentinelServiceName=NAME")]
    Sentinel,
    /// A URL for sentinels leads to a server that is none.
    #[error(
        "it is no sentinel: write a sentinel's port (26379 by default). Write redis:// only for a master that no sentinel watches"
    )]
    NoSentinel,
    /// A URL for a cluster leads to a server that is in none.
    #[error(
        "it is in no cluster: name a server of the cluster. Write redis:// only if the other clients use no cluster either"
    )]
    NoCluster,
    /// No master of the cluster serves the node's hash slot.
    #[error(
        "no master of the cluster serves this slot: check that the URL's seeds are in the cluster that the other clients use, and that \
         all its masters are in reach. Only then repair the cluster (redis-cli --cluster fix)"
    )]
    UncoveredSlot,
    /// A seed of the URL knows no master that has slots. The seed has left its cluster, or the cluster is not created yet.
    #[error(
        "the seed {seed} knows no cluster: it was removed or reset, or its cluster is not created yet. Name a server of the cluster \
         that the other clients use. Slots on this seed would make a second cluster, with locks of its own"
    )]
    #[non_exhaustive]
    SeedWithoutCluster {
        /// The seed's address.
        seed: Arc<str>,
    },
    /// The cluster's locks are spread over another number of [partitions](crate::docs::deployments#partitions).
    #[error(
        "this key prefix has partitions={stored} on the cluster, and the URL means partitions={own}: write partitions={stored} in \
         the URL"
    )]
    #[non_exhaustive]
    OtherPartitions {
        /// The number in this client's URL; one by default.
        own: usize,
        /// The number that the cluster stores.
        stored: usize,
    },
    /// The sentinels watch no master of this name.
    #[error("its sentinels watch no master called {name:?}: SENTINEL MASTERS lists their names")]
    UnknownService {
        /// The URL's `sentinelServiceName`.
        name: Arc<str>,
    },
    /// The same server is already in the set under another address: it would vote twice.
    #[error("it is the same server as {other} (same run id)")]
    Duplicate {
        /// The name under which it is already in the set.
        other: Arc<str>,
    },
    /// Redis 6.2 is the oldest that can restrict channels, and the oldest that the tests run on.
    #[error("its version {version} is too old; Redis 6.2 or later, or Valkey, is needed")]
    TooOld {
        /// As reported.
        version: Arc<str>,
    },
    /// The key of the node's record holds other data.
    #[error(
        "the key {key:?} holds other data than the record of a node: it is from a later version of quorlock or from another program; \
         upgrade this client, or give all clients another key prefix"
    )]
    OtherRecord {
        /// The record's key.
        key: Arc<str>,
    },
    /// The server runs no scripts, and every request is one.
    #[error(
        "it runs no scripts ({reply}), and every request is one: do not rename or disable EVAL and EVALSHA"
    )]
    NoScripts {
        /// The server's answer to a script.
        reply: Arc<str>,
    },
    /// The probe could not be read.
    #[error("its INFO could not be read: {detail}")]
    Unreadable {
        /// The missing part.
        detail: Arc<str>,
    },
}

impl Unfit {
    /// Returns whether this may pass without a change of the client's settings, so that the other nodes may go on meanwhile.
    pub fn is_passing(&self) -> bool {
        matches!(
            self,
            Unfit::Replica | Unfit::UncoveredSlot | Unfit::SeedWithoutCluster { .. }
        )
    }
}
