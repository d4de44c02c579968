//! Waits until a quorum of nodes grants locks. After a restart, that takes until the restart guard ends.
//!
//! This wait is separate from an acquire's wait for a holder, so that a short acquire timeout can coexist with a long start-up.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::{NodeStatus, Redlock};
use crate::node::votes::after_verdict;
use crate::node::{Fault, GuardAdvice, NodeState};
use crate::options::{ConfigError, MAX_CONNECT_TIMEOUT, MAX_TTL};
use crate::protocol::quorum::quorum;
use crate::protocol::timeouts::{
    FAIL_OVER_TIMEOUT, FIRST_USE_DELAY, READY_TIMEOUT, RECONNECT_GRACE, REGISTRATION_TIMEOUT,
};
use crate::request::health::{self, Health};
use crate::sys::coop::cooperative;

/// Why the nodes grant no locks. Returned by [`Redlock::ready`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotReady {
    /// The [restart guard](crate::docs::design::glossary) lasts longer than the limit.
    #[error("{}", advice.message(*remaining, None))]
    #[non_exhaustive]
    Guard {
        /// The time until a quorum grants locks.
        remaining: Duration,
        /// Advice for the user.
        #[doc(hidden)]
        advice: GuardAdvice,
    },
    /// Too many nodes are down, or keep being excluded, for example because they keep evicting keys.
    #[error(
        "too few nodes grant locks{}",
        after_verdict(faults.iter().map(|(node, fault)| (&**node, fault)))
    )]
    #[non_exhaustive]
    NoQuorum {
        /// The nodes that grant no locks, and why.
        faults: Vec<(Arc<str>, Fault)>,
    },
    /// The blocking client was called within a task of tokio.
    #[error("{}", ConfigError::InAsyncCode)]
    InAsyncCode,
    /// A [forked child](crate::docs::guarantees#after-a-fork) has used a client that only its parent can use.
    #[error("{}", ConfigError::Forked)]
    Forked,
}

/// The health of all partitions that a client is connected to.
pub(super) struct ClientHealth {
    /// The nodes of each partition, in the form that users see.
    pub(super) partitions: Vec<Vec<NodeStatus>>,
    snapshots: Vec<Health>,
}

impl ClientHealth {
    fn nodes(&self) -> impl Iterator<Item = &NodeStatus> {
        self.partitions.iter().flatten()
    }

    /// Returns whether the wait for a quorum is over, or no node is about to reconnect and change the estimate.
    fn is_steady(&self) -> bool {
        self.ready_in() == Some(Duration::ZERO) || !self.has_recovering_node()
    }

    fn has_recovering_node(&self) -> bool {
        let mut nodes = self.snapshots.iter().flat_map(|health| &health.nodes);
        nodes.any(|node| node.is_recovering)
    }

    /// Returns the time until each partition has a quorum that grants locks. `None` if waiting alone will not achieve that.
    fn ready_in(&self) -> Option<Duration> {
        let mut longest = Duration::ZERO;
        for nodes in &self.partitions {
            let mut waits: Vec<_> = nodes.iter().filter_map(grants_locks_in).collect();
            waits.sort_unstable();
            longest = longest.max(*waits.get(quorum(nodes.len()) - 1)?);
        }
        Some(longest)
    }
}

/// # Waiting until the nodes grant locks
impl Redlock {
    /// Returns the time until a quorum of nodes grants locks: zero if one does now, `None` if waiting alone will not help. Sends no
    /// request, so it notices a hung node only after some seconds. It does not notice a node that is out of memory, or this client's drain.
    ///
    /// Here and in [`ready`](Self::ready), each of the [`partitions`](Self::partitions) needs a quorum.
    pub fn ready_in(&self) -> Option<Duration> {
        if self.inner.context.belongs_to_parent() {
            return None;
        }
        self.health().ready_in()
    }

    /// Returns whether the [restart guard](crate::RedlockBuilder::restart_guard) is on for this client.
    pub fn has_restart_guard(&self) -> bool {
        self.inner.defaults().restart_guard
    }

    /// Returns whether the nodes are known to have been in use, as opposed to new.
    pub(crate) fn were_nodes_used(&self) -> bool {
        let mut partitions = self.inner.partitions.started();
        partitions.any(|partition| partition.context.set.connector.was_used())
    }

    /// Waits until a quorum of nodes grants locks. Normally that is at once. New, restarted and flushed nodes must first wait for the end
    /// of their [restart guard](crate::RedlockBuilder::restart_guard), which is longer than most acquires wait.
    ///
    /// # Errors
    /// [`NotReady::NoQuorum`] if too many nodes are down for ten seconds, or stay excluded ten seconds longer than expected: because they
    /// keep evicting keys, for instance. A Sentinel group or a cluster may be down for ten minutes, which cover its failover. A
    /// node's first connection attempt gets the whole connect timeout.
    ///
    /// The wait also covers a guard that grows after a failover, while clients leave the old master. If they
    /// stay there, the call fails after about a restart guard and ten seconds.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn ready(&self) -> Result<(), NotReady> {
        self.ready_within(Duration::MAX).await
    }

    /// Waits as [`ready`](Self::ready) does, for `limit` at most. Nodes that are down get the whole limit, if it is at most
    /// [`MAX_TTL`](crate::limits::MAX_TTL).
    ///
    /// # Errors
    /// As `ready`. [`NotReady::Guard`] as soon as the nodes have answered, if the restart guard will outlast the limit.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn ready_within(&self, limit: Duration) -> Result<(), NotReady> {
        self.ready_within_boxed(limit).await
    }

    #[inline(never)]
    fn ready_within_boxed(&self, limit: Duration) -> BoxFuture<'_, Result<(), NotReady>> {
        Box::pin(cooperative(async move {
            let context = &self.inner.context;
            if context.belongs_to_parent() {
                return Err(NotReady::Forked);
            }
            let started = Instant::now();
            // A longer timeout, set once it is known when the excluded nodes will grant locks again. Counts from `started`, as `limit`
            // does.
            let mut extended_timeout = None;
            let mut first_estimate = None;
            let mut least_timeout = READY_TIMEOUT;
            self.wait_for_late_nodes(limit).await;
            loop {
                // A reconnect takes milliseconds, and must not turn a short wait into an error.
                let remaining = limit.saturating_sub(started.elapsed());
                let health = self
                    .wait_for_health(remaining.min(RECONNECT_GRACE), ClientHealth::is_steady)
                    .await;
                let ready_in = health.ready_in();
                if ready_in == Some(Duration::ZERO) {
                    return Ok(());
                }
                let faults: Vec<_> = health
                    .nodes()
                    .filter_map(|node| Some((node.name.clone(), fault_of(node)?)))
                    .collect();
                let waited = started.elapsed();
                let expected_total = waited.saturating_add(ready_in.unwrap_or_default());
                if ready_in.is_some() {
                    let is_early = waited < *first_estimate.get_or_insert(expected_total);
                    let must_extend = faults.iter().any(|(_, fault)| extends_wait(fault, is_early));
                    if must_extend || extended_timeout.is_none() {
                        extended_timeout = Some(expected_total.saturating_add(READY_TIMEOUT));
                    }
                }
                if let Some(remaining) = ready_in
                    && expected_total > limit
                    && let Some(advice) = self.guard_advice(&faults)
                {
                    return Err(NotReady::Guard { remaining, advice });
                }
                // The longer timeout stays once the nodes are up, because they may grant no locks at first.
                if ready_in.is_none() && health.nodes().any(may_come_back) {
                    if limit <= MAX_TTL {
                        least_timeout = limit;
                    } else if context.set.fails_over {
                        least_timeout = FAIL_OVER_TIMEOUT;
                    }
                }
                let mut timeout = extended_timeout.unwrap_or_default().max(least_timeout);
                if ready_in.is_none() && health.nodes().any(is_connecting) {
                    // The user's connect timeout ends a first attempt.
                    timeout = timeout.max(MAX_CONNECT_TIMEOUT);
                }
                let timeout = timeout.min(limit);
                if expected_total > timeout || waited >= timeout || context.closed.is_cancelled() {
                    return Err(NotReady::NoQuorum { faults });
                }
                let outdated = health::outdated(&context.runtime, health.snapshots, timeout - waited);
                context.closed.run_until_cancelled(outdated).await;
            }
        }))
    }

    pub(super) fn guard_advice(&self, faults: &[(Arc<str>, Fault)]) -> Option<GuardAdvice> {
        let faults = faults.iter().map(|(_, fault)| fault);
        GuardAdvice::of(faults, self.were_nodes_used(), &self.inner.prefix)
    }

    /// Waits, for `limit` at most, while some nodes are under the restart guard and others are still connecting. The latter might
    /// complete a quorum without the restarted nodes.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(super) async fn wait_for_late_nodes(&self, limit: Duration) {
        let started = Instant::now();
        // A node that is connected but lacks this client's registration cannot vote. It is awaited only briefly, because
        // registering may never succeed.
        self.wait_for_health(limit.min(REGISTRATION_TIMEOUT), |health| {
            !awaits_node(health, is_connecting_or_unregistered)
        })
        .await;
        let remaining = limit.saturating_sub(started.elapsed());
        self.wait_for_health(remaining, |health| !awaits_node(health, is_connecting))
            .await;
    }

    /// Waits, for `limit` at most, until each node that is about to reconnect has done so, or has failed.
    pub(super) async fn wait_for_reconnects(&self, limit: Duration) {
        self.wait_for_health(limit, |health| !health.has_recovering_node())
            .await;
    }

    /// Returns the first snapshot for which `condition` holds, or the last one within `limit`.
    pub(super) async fn wait_for_health(
        &self,
        limit: Duration,
        mut condition: impl FnMut(&ClientHealth) -> bool,
    ) -> ClientHealth {
        let started = Instant::now();
        loop {
            let health = self.health();
            let remaining = limit.saturating_sub(started.elapsed());
            if condition(&health) || remaining.is_zero() {
                return health;
            }
            health::outdated(&self.inner.context.runtime, health.snapshots, remaining).await;
        }
    }

    pub(super) fn health(&self) -> ClientHealth {
        let mut partitions = Vec::new();
        let mut snapshots = Vec::new();
        for partition in self.inner.partitions.started() {
            let guard = partition.under_window(self.inner.defaults()).guard();
            let (nodes, health) = Health::current(&partition.context.set, guard);
            let members = nodes.lists().members().map(|number| {
                let node = &health.nodes[number];
                NodeStatus {
                    name: node.name.clone(),
                    state: node.state.clone(),
                    left_out: if nodes.excludes(number) {
                        Some(Fault::NoMember)
                    } else {
                        node.left_out.clone()
                    },
                }
            });
            partitions.push(members.collect());
            snapshots.push(health);
        }
        ClientHealth {
            partitions,
            snapshots,
        }
    }
}

/// Returns whether a quorum is missing and some node is under the restart guard, while a node that `is_late` might still complete
/// one.
pub(super) fn awaits_node(health: &ClientHealth, is_late: impl Fn(&NodeStatus) -> bool) -> bool {
    let has_guarded_node = health
        .nodes()
        .any(|node| node.left_out.as_ref().is_some_and(Fault::is_restart_guard));
    has_guarded_node && health.nodes().any(is_late) && health.ready_in() != Some(Duration::ZERO)
}

/// Returns whether `fault` may extend a wait once more. `is_early` holds until the wait's first estimate has
/// passed.
fn extends_wait(fault: &Fault, is_early: bool) -> bool {
    match fault {
        Fault::Restarted { .. } => true,
        // After a failover, this time grows until the old master's clients have left (M9). With two masters
        // behind one address, it grows forever.
        Fault::Replaced { .. } => is_early,
        // Other causes, such as evictions, could recur forever.
        _ => false,
    }
}

/// Returns whether the node is down for a reason that a restart or a failover can end, unlike a wrong password or certificate.
fn may_come_back(node: &NodeStatus) -> bool {
    match &node.state {
        NodeState::Up { .. } => false,
        NodeState::Connecting => true,
        NodeState::Down(fault) => fault.may_pass(),
    }
}

fn is_connecting(node: &NodeStatus) -> bool {
    node.state == NodeState::Connecting
}

/// A node that has just connected gets no key until a heartbeat has registered this client there.
pub(super) fn is_connecting_or_unregistered(node: &NodeStatus) -> bool {
    is_connecting(node) || node.left_out == Some(Fault::Unregistered)
}

/// Returns the time until a node grants locks. `None` if waiting alone will not achieve that.
fn grants_locks_in(node: &NodeStatus) -> Option<Duration> {
    match fault_of(node) {
        None => Some(Duration::ZERO),
        // The client is still checking for other clients with a different node list. `remaining` includes a margin in case a
        // request of that check fails, so cap it at the check's normal duration.
        Some(Fault::Unsettled { remaining }) => Some(remaining.min(FIRST_USE_DELAY)),
        Some(fault) => fault.gives_locks_in(),
    }
}

/// Returns why a node grants no locks.
pub(super) fn fault_of(node: &NodeStatus) -> Option<Fault> {
    match &node.state {
        NodeState::Up { .. } => node.left_out.clone(),
        NodeState::Down(fault) => Some(fault.clone()),
        NodeState::Connecting => Some(Fault::not_connected_yet()),
    }
}
