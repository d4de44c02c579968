//! The builder's methods that only the tool uses.

use std::time::Duration;

use super::RedlockBuilder;
use crate::client::Redlock;
use crate::error::ConnectError;
use crate::lock::waiting::outage_limit;
use crate::node::Advice;
use crate::options::Purpose;
use crate::redis::{NodeConfig, Participation};

/// The tool's methods of [`RedlockBuilder`].
#[allow(async_fn_in_trait, reason = "no caller is generic over the trait")]
pub trait BuilderExt {
    /// Sets what messages about eviction advise beside changing the server.
    fn eviction_advice(self, advice: Option<Advice>) -> Self;

    /// Sets how long `connect` waits for the end of a state that a failover or a setup passes through. `None`,
    /// the default, stands for the limit of `connect`. `Duration::MAX` stands for a minute in such a state.
    fn passing_states_within(self, limit: Option<Duration>) -> Self;

    /// Lets `connect` fail before its timeout if so many nodes refuse the TCP connection that the remaining
    /// nodes cannot form a quorum, or if other clients use another list.
    fn fail_when_refused(self, fails: bool) -> Self;

    /// Skips the check for conflicts with other clients' lists of nodes. For benchmarks only: this is unsafe
    /// for any lock that another client may request.
    fn unregistered(self) -> Self;

    /// Shortens a TTL above the guard window for the keys, and not only for the lease. This suits a caller that
    /// kills its work at a loss: longer keys would protect nothing, and would block the next run.
    fn short_keys(self) -> Self;

    /// Returns how long an outage may last before it ends a wait without a limit for a lock with this TTL.
    fn outage_limit(&self, ttl: Duration) -> Duration;

    /// As `connect`, but keeps the nodes that are up, and returns the error of `connect` beside the client.
    async fn connect_without_quorum(self) -> Result<(Redlock, Option<ConnectError>), ConnectError>;
}

impl BuilderExt for RedlockBuilder {
    fn eviction_advice(mut self, advice: Option<Advice>) -> Self {
        self.eviction_advice = advice;
        self
    }

    fn passing_states_within(mut self, limit: Option<Duration>) -> Self {
        self.passing_states_within = limit;
        self
    }

    fn fail_when_refused(mut self, fails: bool) -> Self {
        self.fails_when_refused = fails;
        self
    }

    fn unregistered(mut self) -> Self {
        self.participation = Participation::Alone;
        self
    }

    fn short_keys(mut self) -> Self {
        self.defaults.purpose = Purpose::NewLeaseWithShortKeys;
        self
    }

    fn outage_limit(&self, ttl: Duration) -> Duration {
        outage_limit(ttl, self.nodes.iter().flatten().any(NodeConfig::fails_over))
    }

    async fn connect_without_quorum(self) -> Result<(Redlock, Option<ConnectError>), ConnectError> {
        RedlockBuilder::connect_without_quorum(self).await
    }
}
