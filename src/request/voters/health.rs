//! A snapshot of the health of a node set. Every wait for nodes is a condition on this snapshot.
//!
//! A waiter takes a snapshot, checks its condition, and sleeps until the snapshot is outdated. That happens when a node's state machine
//! changes, or when a node's restart guard ends. Taking a snapshot sends no request.

use std::future::pending;
use std::time::Duration;

use futures_util::future::{BoxFuture, select_all};
use tokio::time::Instant;

use super::nodes::Nodes;
use super::set::NodeSet;
use super::voter::NodeHealth;
use crate::sys::runtime::Runtime;
use crate::sys::timer::sleep_until;

/// The timers' resolution. A shorter sleep until a restart guard ends would spin.
const MIN_SLEEP: Duration = Duration::from_millis(1);

pub(crate) struct Health {
    /// In the order of the [`Nodes`] that the snapshot was taken of.
    pub(crate) nodes: Vec<NodeHealth>,
    /// Completes at the first change after the snapshot.
    changed: BoxFuture<'static, ()>,
}

impl Health {
    /// Takes a snapshot of `nodes`, which belong to `set`. `guard` is the guard window, or `None` to ignore restarts.
    pub(crate) fn of(set: &NodeSet, nodes: &Nodes, guard: Option<Duration>) -> Health {
        // Subscribe before reading, so that no change is missed.
        let changed = set.connector.health_changed();
        Health::read(nodes, guard, changed)
    }

    /// Takes a snapshot of the set's current nodes, and returns these nodes, too. A change of the node set outdates the snapshot.
    pub(crate) fn current(set: &NodeSet, guard: Option<Duration>) -> (Nodes, Health) {
        let changed = set.connector.health_changed();
        let nodes = set.current();
        let health = Health::read(&nodes, guard, changed);
        (nodes, health)
    }

    fn read(nodes: &Nodes, guard: Option<Duration>, changed: BoxFuture<'static, ()>) -> Health {
        let nodes = nodes.iter().map(|node| node.health(guard)).collect();
        Health { nodes, changed }
    }

    /// Returns the time after which the snapshot is outdated even without a signal.
    fn valid_for(&self) -> Option<Duration> {
        let waits = self
            .nodes
            .iter()
            .filter_map(|node| node.left_out.as_ref()?.gives_locks_in());
        waits.min().map(|wait| wait.max(MIN_SLEEP))
    }
}

/// Sleeps until one of the snapshots is outdated, but at most for `limit`. Cancel safe.
pub(crate) async fn outdated(runtime: &Runtime, snapshots: Vec<Health>, limit: Duration) {
    let sleep_for = snapshots
        .iter()
        .filter_map(Health::valid_for)
        .fold(limit, Duration::min);
    let signals: Vec<_> = snapshots.into_iter().map(|health| health.changed).collect();
    let has_signals = !signals.is_empty();
    let timer = async {
        match Instant::now().checked_add(sleep_for) {
            Some(deadline) => sleep_until(runtime, deadline).await,
            None => pending().await,
        }
    };
    tokio::select! {
        biased;
        _ = async { select_all(signals).await }, if has_signals => {}
        () = timer => {}
    }
}

/// Waits until `condition` holds for the health of `nodes`, but at most for `limit`. Returns the last snapshot. The snapshots
/// ignore the restart guard. Cancel safe.
pub(crate) async fn wait_until(
    runtime: &Runtime,
    set: &NodeSet,
    nodes: &Nodes,
    limit: Duration,
    condition: impl Fn(&Health) -> bool,
) -> Health {
    let started = Instant::now();
    loop {
        let health = Health::of(set, nodes, None);
        let remaining = limit.saturating_sub(started.elapsed());
        if condition(&health) || remaining.is_zero() {
            return health;
        }
        outdated(runtime, vec![health], remaining).await;
    }
}
