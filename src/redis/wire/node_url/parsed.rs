//! The result of parsing a node's URL: the configuration of a connection, and the node's other settings.

use crate::redis::wire::config::Config;

/// The limit for `?partitions=`. Each partition has its own heartbeats, so more would put a noticeable load on the cluster.
pub(crate) const MAX_PARTITIONS: usize = 64;

/// A parsed node URL.
pub(crate) struct NodeUrl {
    pub(crate) config: Config,
    pub(crate) sentinel_login: Login,
    /// A cluster's partition count. 1 for other nodes.
    pub(crate) partitions: usize,
    /// Whether the restart guard is on. `None` if the URL has no parameter `restart_guard`.
    pub(crate) restart_guard: Option<bool>,
}

/// The user name and the password for a group's sentinels, which may differ from the master's.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Login {
    pub(crate) username: Option<String>,
    pub(crate) password: Option<String>,
}

/// What to say instead of `WRONGPASS` if the URL's credentials are rejected. `None` where the URL shows no cause.
#[derive(Clone, Copy, Default)]
pub(crate) struct RejectionHints {
    pub(crate) of_node: Option<&'static str>,
    pub(crate) of_sentinels: Option<&'static str>,
}
