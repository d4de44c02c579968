//! The settings that the nodes of a set share.

use std::sync::Arc;
use std::time::Duration;

use super::rules::Rules;
use crate::node::LocalClient;

/// The settings that the nodes of a set share.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) prefix: Arc<str>,
    /// How long connecting and probing may take.
    pub(crate) timeout: Duration,
    /// How long the first quorum may take, if longer than `timeout`.
    pub(crate) connect_within: Duration,
    /// Whether the wait for a quorum ends once too many nodes have refused the connection.
    pub(crate) fails_when_refused: bool,
    /// How long the other nodes may take once a quorum is there.
    pub(crate) grace: Duration,
    pub(crate) rules: Rules,
    pub(crate) client: LocalClient,
}
