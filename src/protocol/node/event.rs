//! The inputs and outputs of the node state machine.

use super::eligibility::Eligibility;
use super::fault::Fault;
use super::uptime::Uptime;
use crate::protocol::set::incarnation::IncarnationId;

/// Identifies one connection to a node, so that a late event about a closed connection does not affect its successor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ConnectionId(pub(crate) u64);

/// A connection whose server has passed the probe, the check of its version, role and permissions.
#[derive(Clone, Debug)]
pub(crate) struct Probed {
    pub(crate) id: ConnectionId,
    pub(crate) incarnation: IncarnationId,
    /// The address of the server, if sentinels or a cluster have named it.
    pub(crate) master: Option<String>,
    /// Risky server settings that do not prevent voting, such as an eviction policy.
    pub(crate) warnings: Vec<Warning>,
}

/// A server setting with which a node may vote, but should not run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
#[non_exhaustive]
pub struct Warning {
    /// What was found, and what to do about it.
    pub text: String,
    /// Whether the setting only weakens persistence, which locks do not need.
    pub is_about_persistence: bool,
}

/// Something that happened to a node.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    /// The attempt that [`Action::Connect`] started has succeeded.
    Connected(Probed),
    /// The attempt that [`Action::Connect`] started has failed.
    ConnectFailed(Fault),
    /// While the node is down, a connection that was given up works after all: a slow handshake (T11), or a silent connection (T12).
    Recovered(Probed),
    /// The node's host name resolves to a new address, and the server there has passed the probe.
    AddressChanged(Probed),
    /// The node's server goes to another node of the client, because their host names were exchanged (T9).
    NamesExchanged,
    /// Reading from or writing to the current connection has failed.
    ConnectionBroken(Fault),
    /// A request on the current connection has waited too long for its reply.
    ReplyOverdue,
    /// The overdue reply is still within a request's timeout until this time.
    ReplyAwaited(Uptime),
    /// A reply has arrived on the current connection.
    Replied {
        /// Whether it is a successful reply to lock requests, rather than an error or the reply to a heartbeat.
        served_locks: bool,
    },
    /// A majority of the sentinels, or of a cluster's masters, names another master than the one behind this connection.
    MasterChanged(ConnectionId),
    /// A cluster has redirected a request: the node's hash slot is migrating to another master.
    SlotMoved(ConnectionId),
    /// A reply shows that the server's role, permissions or data have changed since they were checked on connecting.
    ServerChanged(ConnectionId),
    /// The data or the clock of the server with this incarnation has gone back in time. It may have lost locks, although the
    /// incarnation is unchanged.
    RolledBack(IncarnationId),
    /// The node's address has begun, or has ceased, to lead to another master that may have restarted (M9).
    AddressInDoubt(bool),
    /// A heartbeat has decided which votes count from the server with this incarnation.
    HeartbeatSucceeded(IncarnationId, Eligibility),
    /// A heartbeat over this connection has failed or timed out.
    HeartbeatFailed(ConnectionId, Fault),
    /// The server has replied to a heartbeat, but could not store the client's registration.
    RegistrationFailed(Fault),
    /// The time that `next_timeout` returned has come.
    Timeout,
    /// The node was removed from the set, or the client is shutting down. The fault says which.
    Stopped(Fault),
}

/// An I/O action that the state machine asks the driver to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Find the node's server, connect to it, and probe it. The current connection, if any, stays in use meanwhile.
    Connect {
        /// Whether the last connection's probe may be reused if the server process is the same.
        may_skip_probe: bool,
    },
    /// Abort the connection attempt in progress. A TLS handshake may still finish (T11).
    CancelConnect,
    /// Send all further requests over the newly opened and checked connection. Requests in flight on the old one fail.
    UseConnection {
        /// Whether queued requests may still be sent. They may not if the incarnation has changed since they were approved,
        /// because the server may have lost locks.
        keeps_queue: bool,
    },
    /// Close the current connection, if any, and fail all requests with this fault. A silent connection stays open (T12).
    Disconnect(Fault),
    /// Start a heartbeat on all nodes without waiting for the next regular one.
    StartHeartbeat,
    /// Write a log line.
    Log(Notice),
}

/// A change that operators should see in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Notice {
    /// A healthy connection was closed. That is no outage unless the next attempt fails.
    Closed(Fault),
    /// An outage has begun. Failed retries are not logged.
    Unreachable(Fault),
    /// The outage is over.
    ReachableAgain,
    /// The server cannot vote at present, for example because it was demoted to a replica.
    Unfit(Fault),
    /// A new connection has replaced one that stopped replying.
    Replaced,
    /// A connection has stopped replying, and no replacement could be opened.
    ReplacementFailed(Fault),
}
