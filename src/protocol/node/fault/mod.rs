//! The reasons why a node gave no vote on a request, and their messages.
//!
//! [`Fault`] covers failed connections, error replies, and the safety rules that exclude a node for a while. `unfit.rs`
//! lists why a server cannot be used as a node at all. `list_conflict.rs` describes two clients that use different
//! lists of nodes. `reason.rs` owns the causes of a failed connection, and `advice.rs` the remedies.
//! `permission.rs` names what an ACL user lacks. `wait.rs` has the words for the restart guard and its time.
//!
//! A fault is usually displayed after its node's address, so some messages begin with a verb.

mod advice;
mod list_conflict;
pub(crate) mod permission;
pub(crate) mod reason;
#[cfg(test)]
mod reason_tests;
#[cfg(test)]
mod tests;
mod unfit;
pub(crate) mod wait;

use std::sync::Arc;
use std::time::Duration;

use crate::protocol::set::agreed_view::AgreedView;
pub use advice::Advice;
pub(crate) use advice::further_advice;
pub use list_conflict::ListConflict;
pub use permission::Permission;
pub use reason::Reason;
pub use unfit::Unfit;
use wait::{guard_pause_with_causes, seconds};

const NOT_CONNECTED: &str = "not connected";
const CONNECTION_LOST: &str = "connection lost";

/// Why a node gave no vote on a request. A held lock or a missing key is a regular "no" vote, and not a fault.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Fault {
    /// There was no connection, so nothing was sent.
    #[error("{NOT_CONNECTED}: {reason}")]
    Disconnected {
        /// Why the last connection attempt failed.
        reason: Reason,
    },
    /// The TLS handshake failed: a certificate was rejected, or the port does not use TLS. Nothing was sent.
    #[error("TLS: {reason}")]
    Tls {
        /// The cause, and what to do about it.
        reason: Arc<str>,
    },
    /// The server is reachable, but cannot be used as a lock node. Nothing was sent.
    #[error("may not vote on locks: {0}")]
    Unfit(Unfit),
    /// The node did not answer within the request timeout ([`node_budget`](crate::LockRequest::node_budget)). The
    /// request may have been executed, or may still be executed later.
    #[error("no answer within {}", humantime::format_duration(*after))]
    Timeout {
        /// The timeout.
        after: Duration,
    },
    /// The connection ended before the answer. The request may have been executed.
    #[error("{}", reason.describe_loss())]
    ConnectionLost {
        /// The transport's error.
        reason: Reason,
    },
    /// The node was recently started, emptied or added to this list of nodes, or has had a failover. It may
    /// lack the keys of locks that are still held, so it grants no locks until those have expired: see
    /// [`restart_guard`](crate::RedlockBuilder::restart_guard).
    #[error("grants {}", guard_pause_with_causes(*remaining, false))]
    Restarted {
        /// How long ago a client first detected the restart, flush, addition or failover.
        ago: Duration,
        /// The time until all forgotten locks have expired.
        remaining: Duration,
    },
    /// The server has evicted keys, and held locks may have been among them. See
    /// [`accept_eviction`](crate::RedlockBuilder::accept_eviction).
    #[error(
        "has evicted keys and may have lost locks, so it grants none for another {} at least. Add memory, or set \
         maxmemory-policy noeviction{}",
        seconds(*remaining),
        further_advice(". Or", *advice)
    )]
    #[non_exhaustive]
    Evicted {
        /// The time until all forgotten locks have expired, unless the node evicts again.
        remaining: Duration,
        /// What the client can do instead of changing the server, if anything.
        advice: Option<Advice>,
    },
    /// The TTL is longer than the [guard window](crate::docs::design::glossary) that the nodes store. A restarted node waits only about
    /// that long, so it could grant the lock again while it is still held. The vote does not count.
    #[error(
        "the TTL is longer than the set's guard window of {}. Use a shorter TTL, or give every client of this key \
         prefix a longer QUORLOCK_GUARD_WINDOW, and store it with `quorlock window`",
        humantime::format_duration(*window)
    )]
    BeyondWindow {
        /// The stored guard window.
        window: Duration,
    },
    /// The node was flushed, replaced or rolled back since this client last checked it. The node did not execute the
    /// request, and the client probes it again.
    #[error("was flushed or replaced, so it may have lost locks")]
    OtherMemory,
    /// The server at this address was restarted, flushed or replaced, and another client may still rely on its previous data.
    /// Until that client's [registration](crate::docs::design::glossary) expires, this node neither grants nor renews locks.
    #[error("grants {}", guard_pause_with_causes(*remaining, true))]
    Replaced {
        /// The time until the other client's [registration](crate::docs::design::glossary) expires, unless that client renews it.
        remaining: Duration,
    },
    /// No client has used this list of nodes before, and some of its nodes have not answered yet. They may report a
    /// conflicting list, so this node grants no locks for a few seconds.
    #[error("this client is new, and is still checking that no other client uses these servers with another list of \
         nodes: the node will not grant it locks for another {}", seconds(*remaining))]
    Unsettled {
        /// The time until the node grants locks.
        remaining: Duration,
    },
    /// This node has not confirmed the client's [registration](crate::docs::design::glossary) yet, or not recently enough, so its vote
    /// does not count. Nothing was sent, or only a request that needs no vote.
    ///
    /// That is normal on a new connection. If it persists, check the client's load and the network.
    #[error(
        "this client's list of nodes is not registered there yet, so the node's vote does not count until the next \
         heartbeat succeeds (for safety, a node must answer within half a heartbeat period, which is 2.5 s at most, \
         whatever the request timeout)"
    )]
    Unregistered,
    /// Other clients use another list of nodes, so this client takes no locks.
    #[error("{}", if .0.agreed.is_some() {
        "the node set was changed, and includes nodes that this client is not configured with"
    } else {
        "another list of nodes is in use"
    })]
    OtherNodes(Arc<ListConflict>),
    /// The request was made for a different version of the node set than the node stores, so the node did not execute
    /// it. The client switches to the node's version if that is newer.
    #[error("stores the node set {0}, which differs from this client's")]
    OtherView(Arc<AgreedView>),
    /// The node was removed from the node set, or has lost its data since it was added. Its keys do not count towards a
    /// quorum.
    #[error("has left the set, or has lost the data that it had when it joined, so its vote does not count")]
    NoMember,
    /// The request reached the node after its deadline, so the node did not execute it.
    #[error("the request reached the node too late (after its deadline), and was not executed")]
    TooLate,
    /// The key is left over from an earlier attempt or lease of this client. The client has sent the node another
    /// request to delete it. If that fails too, the key expires after its TTL.
    #[error(
        "still holds what an earlier attempt or lease of this client has left there; the client is deleting that key \
         again"
    )]
    OwnLeftover,
    /// The lock's key has a Redis type other than string and has no expiry, so the lock's name collides with
    /// application data. If such a key has an expiry, it is treated as another library's lock instead.
    #[error(
        "the key holds other data than a lock (WRONGTYPE), and has no expiry: find out which program wrote it. If \
         that program uses the key as its lock, keep the lock name, or the two programs will stop excluding each \
         other. Otherwise give all clients another lock name or key prefix"
    )]
    WrongType,
    /// One of the lock's auxiliary keys, such as its fencing counter, holds data that this version cannot read. The key
    /// was not changed.
    #[error(
        "the key {key:?} holds data of an unknown format, from a later version of quorlock or from another program: upgrade \
         this client, or give all clients another lock name or key prefix"
    )]
    UnknownFormat {
        /// The unreadable key.
        key: Arc<str>,
    },
    /// The server is at its memory limit.
    #[error("server out of memory (OOM)")]
    OutOfMemory,
    /// The server has become a replica.
    #[error("server is read-only (READONLY): it is a replica now")]
    ReadOnly,
    /// The server has become a replica, is disconnected from its master, and rejects all commands meanwhile
    /// (`replica-serve-stale-data no`).
    #[error(
        "server refuses all commands (MASTERDOWN): it has become a replica, and its master is unreachable; bring that \
         master back, and let all clients use it. Promote the replica only if no client \
         can use its master for these locks"
    )]
    MasterDown,
    /// The server has fewer replicas than `min-replicas-to-write`.
    #[error(
        "server refuses writes (NOREPLICAS): it has fewer replicas than its min-replicas-to-write; bring its replicas \
         back. Set min-replicas-to-write to 0 only if no replica can be promoted"
    )]
    NoReplicas,
    /// The node executed the request, but too few of its replicas have acknowledged the write: see
    /// [`acknowledged_by`](crate::NodeConfig::acknowledged_by).
    #[error(
        "the node executed the write, but its replicas have not acknowledged it, so its vote does not count: {reason}"
    )]
    NotReplicated {
        /// How many replicas have acknowledged the write, or why that is unknown.
        reason: Arc<str>,
    },
    /// The server is still loading its data.
    #[error("server is loading its data (LOADING)")]
    Loading,
    /// The server refuses writes, because it cannot persist them.
    #[error("server cannot persist its data to disk, and refuses writes (MISCONF)")]
    CannotPersist,
    /// The server is blocked by a script that runs for too long.
    #[error("server is busy with a script (BUSY)")]
    Busy,
    /// Authentication is missing or wrong.
    #[error("authentication failed ({code})")]
    Auth {
        /// `NOAUTH` or `WRONGPASS`, or a hint for a sentinel or for a URL that contains a line feed.
        code: &'static str,
    },
    /// The user lacks a permission (ACL).
    #[error("no permission (NOPERM): the user needs {needs}")]
    NoPermission {
        /// The missing permission.
        needs: Permission,
    },
    /// The server is a cluster node, and its cluster is down.
    #[error("the server's Redis Cluster is down (CLUSTERDOWN)")]
    ClusterDown,
    /// A cluster stores its number of [partitions](crate::docs::reference::deployments#partitions) in three fixed hash slots, the
    /// metadata slots. Fewer than two of them have confirmed this client's number.
    #[error(
        "no locks are granted until two of the three metadata slots (the hash slots that store the number of partitions) \
         confirm that number ({reason})"
    )]
    #[non_exhaustive]
    HomeSlots {
        /// The fault of each slot that did not confirm the number.
        reason: Reason,
    },
    /// The server replied `NOSCRIPT`, although the client has sent it the script's text.
    #[error("server does not keep the lock script in its script cache (NOSCRIPT)")]
    NoScript,
    /// Any other error reply.
    #[error("server error: {message}")]
    Server {
        /// The server's error reply, truncated, and with the owner token removed.
        message: Arc<str>,
    },
    /// A reply that violates the Redis protocol, or does not have the expected format.
    #[error("unexpected reply from the server: {detail}")]
    Protocol {
        /// What is wrong with the reply.
        detail: Arc<str>,
    },
    /// The node has agreed, but the client cannot rely on that vote. The node may have the key.
    #[error("the vote does not count: {reason}")]
    #[non_exhaustive]
    VoidVote {
        /// Why the vote is void.
        reason: &'static str,
    },
    /// This client gets more calls than it can pass to its nodes, and has shed a read. Nothing was sent, and the node is not at fault.
    #[error("not asked, because this client is overloaded")]
    Overloaded,
}

impl Fault {
    /// The fault of a member of the set for which this client has no URL.
    pub(crate) fn unknown_node() -> Fault {
        Fault::disconnected(
            "unknown to this client: unless its servers were started from another set's snapshots, \
             give it the URL, or let it follow changes (--follow-changes)",
        )
    }

    pub(crate) fn disconnected(reason: impl Into<Reason>) -> Fault {
        Fault::Disconnected {
            reason: reason.into(),
        }
    }

    pub(crate) fn connection_lost(reason: impl Into<Reason>) -> Fault {
        let reason = reason.into();
        Fault::ConnectionLost { reason }
    }

    /// Returns the fault of a user that lacks these ACL `rules`.
    pub(crate) fn lacking(rules: &str) -> Fault {
        let needs = Permission::Rules(rules.into());
        Fault::NoPermission { needs }
    }

    pub(crate) fn connection_ended() -> Fault {
        Fault::connection_lost("the connection has ended")
    }

    /// Returns the fault of a custom node that implements no reads.
    pub(crate) fn not_inspectable() -> Fault {
        let message = "this node cannot be inspected".into();
        Fault::Server { message }
    }

    pub(crate) fn protocol(detail: impl Into<Arc<str>>) -> Fault {
        Fault::Protocol {
            detail: detail.into(),
        }
    }

    /// Returns the fault of a node whose first connection attempt is still in progress.
    pub(crate) fn not_connected_yet() -> Fault {
        Fault::disconnected("no answer yet")
    }

    pub(crate) fn server_changed() -> Fault {
        Fault::disconnected(
            "the server's role or data may have changed, so the client is reconnecting to check it",
        )
    }

    /// Returns the fault of a master whose address may have moved (M9).
    pub(crate) fn address_in_doubt() -> Fault {
        Fault::disconnected(
            "the address leads to another master, which may have restarted, so the client waits to see which server stays",
        )
    }

    pub(crate) fn is_database_denied(&self) -> bool {
        matches!(
            self,
            Fault::NoPermission {
                needs: Permission::Database
            }
        )
    }

    /// Returns whether the server's role, permissions or data have changed since they were checked on connecting (R1,
    /// M1).
    pub(crate) fn shows_changed_server(&self) -> bool {
        matches!(
            self,
            Fault::OtherMemory
                | Fault::ReadOnly
                | Fault::MasterDown
                | Fault::ClusterDown
                | Fault::Unfit(_)
                | Fault::Auth { .. }
        )
    }

    /// Returns the fault's stable, machine-readable name.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Fault::Disconnected { .. } => "not_connected",
            Fault::Tls { .. } => "tls",
            Fault::Unfit(_) => "may_not_vote",
            Fault::Timeout { .. } => "timeout",
            Fault::ConnectionLost { .. } | Fault::VoidVote { .. } => "connection_lost",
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
            Fault::Overloaded => "overloaded",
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

    /// Returns the time until the node grants locks again. `None` if waiting alone will not help.
    pub(crate) fn gives_locks_in(&self) -> Option<Duration> {
        match self {
            Fault::Restarted { remaining, .. }
            | Fault::Evicted { remaining, .. }
            | Fault::Replaced { remaining }
            | Fault::Unsettled { remaining } => Some(*remaining),
            _ => None,
        }
    }

    /// Returns whether the node grants no locks because it is new, or was restarted or flushed. In that case the fault
    /// is `Replaced` if a client was using the node just before, and `Restarted` otherwise.
    pub(crate) fn is_restart_guard(&self) -> bool {
        matches!(self, Fault::Restarted { .. } | Fault::Replaced { .. })
    }

    /// Returns whether waiting does not fix a node that is down for this reason.
    pub(crate) fn needs_reconfiguration(&self) -> bool {
        matches!(
            self,
            Fault::Unfit(_)
                | Fault::OtherNodes(_)
                | Fault::UnknownFormat { .. }
                | Fault::Tls { .. }
                | Fault::Auth { .. }
                | Fault::NoPermission { .. }
        )
    }

    /// Returns whether a restart or a failover can end the fault, unlike a wrong password or certificate.
    pub(crate) fn may_pass(&self) -> bool {
        match self {
            Fault::Unfit(unfit) => unfit.is_passing(),
            fault => !fault.needs_reconfiguration(),
        }
    }

    /// Returns whether the request failed because the connection was down, or was lost during the request. A vote becomes void
    /// only together with a change of connection.
    pub(crate) fn is_connection_closed(&self) -> bool {
        matches!(
            self,
            Fault::Disconnected { .. } | Fault::ConnectionLost { .. } | Fault::VoidVote { .. }
        )
    }

    /// Returns whether the node is reachable, and the fault will end without intervention.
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
                | Fault::VoidVote { .. }
                | Fault::NotReplicated { .. }
                | Fault::Server { .. }
                | Fault::Protocol { .. }
        )
    }
}
