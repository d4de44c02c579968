//! Waits until the nodes give locks: the restart guard is start-up time, not contention.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{NodeStatus, Redlock};
use crate::node::votes::short;
use crate::node::{Fault, NodeState, way_out_of_guard};
use crate::options::ConfigError;
use crate::protocol::quorum::quorum;
use crate::sys::timer::sleep_until;

/// How often the nodes' states are read. Reading them sends nothing.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long nodes may be down, or be left out beyond the time in their faults.
const PATIENCE: Duration = Duration::from_secs(10);
/// How long a node that has just connected may take to register this client.
const REGISTERING: Duration = Duration::from_secs(5);
/// The longest wait before a new list gives locks (M8). `Fault::Unsettled` names a later time, in case a heartbeat fails.
const SETTLING: Duration = Duration::from_millis(2_500);

/// Why the nodes give no locks. Returned by [`Redlock::ready`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotReady {
    /// The restart guard lasts longer than the limit.
    #[error(
        "the nodes give no locks for another {}, because they are new, restarted or emptied (restart guard): {advice}",
        short(*remaining)
    )]
    #[non_exhaustive]
    Guard {
        /// Until a quorum gives locks.
        remaining: Duration,
        /// What to do, for people.
        #[doc(hidden)]
        advice: &'static str,
    },
    /// Too many nodes are down, or are left out again and again.
    #[error(
        "`quorlock doctor` says what to do: too few nodes give locks{}",
        listed(faults)
    )]
    #[non_exhaustive]
    NoQuorum {
        /// The nodes that give none, and why.
        faults: Vec<(Arc<str>, Fault)>,
    },
    /// The blocking client was called within a task of tokio.
    #[error("{}", ConfigError::InAsyncCode)]
    InAsyncCode,
}

fn listed(faults: &[(Arc<str>, Fault)]) -> String {
    faults
        .iter()
        .map(|(node, fault)| format!("; {node}: {fault}"))
        .collect()
}

impl Redlock {
    /// Returns the time until a quorum of nodes gives locks: zero if one does now, `None` if waiting alone will not help. Sends nothing.
    ///
    /// Here and in [`ready`](Self::ready), each of the [`partitions`](Self::partitions) needs a quorum.
    pub fn ready_in(&self) -> Option<Duration> {
        let wait = |node: &NodeStatus| match fault(node) {
            None => Some(Duration::ZERO),
            Some(Fault::Unsettled { remaining }) => Some(remaining.min(SETTLING)),
            Some(fault) => fault.gives_locks_in(),
        };
        self.partitions()
            .iter()
            .try_fold(Duration::ZERO, |longest, nodes| {
                let mut waits = Vec::from_iter(nodes.iter().filter_map(wait));
                waits.sort_unstable();
                Some(longest.max(*waits.get(quorum(nodes.len()) - 1)?))
            })
    }

    /// Returns whether the [restart guard](crate::RedlockBuilder::restart_guard) is on for this client.
    pub fn has_restart_guard(&self) -> bool {
        self.inner.defaults().restart_guard
    }

    /// Waits while the restart guard keeps a quorum from giving locks, and a node that may complete one is still connecting. For
    /// `limit` at most.
    ///
    /// # Cancel safety
    /// Cancel safe.
    #[doc(hidden)]
    pub async fn wait_for_late_nodes(&self, limit: Duration) {
        let started = Instant::now();
        let is_late = |node: &NodeStatus| {
            node.state == NodeState::Connecting
                || node.left_out == Some(Fault::Unregistered) && started.elapsed() < REGISTERING
        };
        let is_guarded = |node: &NodeStatus| node.left_out.as_ref().is_some_and(Fault::is_restart_guard);
        while started.elapsed() < limit && self.ready_in() != Some(Duration::ZERO) {
            let nodes = self.nodes();
            if !(nodes.iter().any(is_late) && nodes.iter().any(is_guarded)) {
                return;
            }
            sleep_until(&self.inner.context.runtime, Instant::now() + POLL_INTERVAL / 10).await;
        }
    }

    /// Waits until a quorum of nodes gives locks. Normally that is at once. New, restarted and emptied nodes first wait out the
    /// [restart guard](crate::RedlockBuilder::restart_guard), which is longer than most acquires wait.
    ///
    /// # Errors
    /// [`NotReady::NoQuorum`] if too many nodes are down for ten seconds, or are left out ten seconds longer than expected: because they
    /// keep evicting keys, for instance.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn ready(&self) -> Result<(), NotReady> {
        self.ready_within(Duration::MAX).await
    }

    /// Waits as [`ready`](Self::ready) does, for `limit` at most.
    ///
    /// # Errors
    /// As `ready`. [`NotReady::Guard`] as soon as the nodes have answered, if the restart guard will outlast the limit.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn ready_within(&self, limit: Duration) -> Result<(), NotReady> {
        let (context, started) = (&self.inner.context, Instant::now());
        let mut patience = None;
        self.wait_for_late_nodes(limit).await;
        loop {
            let (waited, ready_in) = (started.elapsed(), self.ready_in());
            if ready_in == Some(Duration::ZERO) {
                return Ok(());
            }
            let faults = self
                .nodes()
                .into_iter()
                .filter_map(|node| Some((node.name.clone(), fault(&node)?)));
            let faults = Vec::from_iter(faults);
            let is_restarted = faults
                .iter()
                .any(|(_, fault)| matches!(fault, Fault::Restarted { .. }));
            let is_guarded = faults.iter().any(|(_, fault)| fault.is_restart_guard());
            let end = waited.saturating_add(ready_in.unwrap_or_default());
            // Only a restart extends the patience. Other causes may recur for ever.
            if ready_in.is_some() && (is_restarted || patience.is_none()) {
                patience = Some(end.saturating_add(PATIENCE));
            }
            match ready_in {
                Some(remaining) if end > limit && is_guarded => {
                    let was_used = faults
                        .iter()
                        .any(|(_, fault)| matches!(fault, Fault::Replaced { .. }));
                    let advice = way_out_of_guard(was_used);
                    return Err(NotReady::Guard { remaining, advice });
                }
                _ if end > limit.min(patience.unwrap_or(PATIENCE)) || context.closed.is_cancelled() => {
                    return Err(NotReady::NoQuorum { faults });
                }
                _ => sleep_until(&context.runtime, Instant::now() + POLL_INTERVAL).await,
            }
        }
    }
}

/// Returns why a node gives no locks.
fn fault(node: &NodeStatus) -> Option<Fault> {
    match &node.state {
        NodeState::Up { .. } => node.left_out.clone(),
        NodeState::Down(fault) => Some(fault.clone()),
        NodeState::Connecting => Some(Fault::Disconnected {
            reason: "no answer yet".into(),
        }),
    }
}
