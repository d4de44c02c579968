//! The connection settings that all nodes of a client share.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use super::rules::Rules;
use crate::node::LocalClient;
use crate::redis::wire::carrier::Carrier;

/// The builder's settings that apply to every node.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// The prefix of all keys.
    pub(crate) prefix: Arc<str>,
    /// The connect timeout: the limit for opening and probing one connection.
    pub(crate) timeout: Duration,
    /// How long to wait for the first quorum of nodes, if that is longer than `timeout`.
    pub(crate) connect_within: Duration,
    /// How long to wait for the end of states that a failover or a setup passes through, such as a replica's.
    /// A time above `MAX_TTL` stands for a caller without a limit.
    pub(crate) passing_states_within: Duration,
    /// Whether to stop waiting for a quorum as soon as too many nodes have refused the TCP connection.
    pub(crate) fails_when_refused: bool,
    /// Grace period for the remaining nodes to connect, once a quorum is connected.
    pub(crate) grace: Duration,
    /// Carries the connections for locks and for subscriptions (T15). `None` means quorlock's own.
    pub(crate) carrier: Option<&'static dyn Carrier>,
    pub(crate) rules: Rules,
    /// Whether the client has warned that it lacks the stored guard window. The heartbeats of all partitions
    /// share this flag, so that the client warns once.
    pub(crate) has_warned_of_own_window: Arc<AtomicBool>,
    /// The same for the warning that `connect` waits for a passing state.
    pub(crate) has_warned_of_passing_state: Arc<AtomicBool>,
    /// The same for the warning that such a state has lasted for a minute.
    pub(crate) has_warned_of_lasting_state: Arc<AtomicBool>,
    pub(crate) client: LocalClient,
}
