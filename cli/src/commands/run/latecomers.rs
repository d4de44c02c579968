//! Nodes that are slow to connect. Decides whether `run` may start without them, and sets the lock on them once they are connected.

use std::sync::Arc;
use std::time::Duration;

use quorlock::cli::RedlockExt;
use quorlock::node::NodeState;
use quorlock::{LeaseHandle, NodeStatus, Redlock};
use tokio_util::task::AbortOnDropHandle;

use crate::args::Run;
use crate::connect::guard;
use crate::connect::late_nodes::{self, LOCK_GRACE, SHORT_GRACE};

/// Returns how long to wait for slow nodes once a quorum is connected. The time is longer if a slow node
/// could change the outcome.
pub(super) fn grace(arguments: &Run, is_once: bool) -> Duration {
    let lock = &arguments.lock;
    // If another node has a stale key, the slow node has the deciding vote, and there is no time for a second attempt.
    let has_short_wait = late_nodes::is_too_short((!lock.no_wait).then_some(lock.wait));
    // The slow node may be the only one with the job's completion mark. It may also be the only one to show that another client
    // uses a different node list. If the restart guard is disabled, nothing else waits for that reply (M8).
    let may_know_more = is_once || guard::is_off(&arguments.nodes);
    // With `--min-hold`, the lock stays held after this process exits, so nobody could set the key on the slow node later.
    let has_min_hold = !arguments.min_hold.is_zero();
    let needs_all_nodes = has_short_wait || may_know_more || has_min_hold;
    let default = if needs_all_nodes { LOCK_GRACE } else { SHORT_GRACE };
    arguments.connect_grace.unwrap_or(default)
}

/// Waits for the nodes that are still connecting, because after data loss, any one of them may have a scheduled
/// job's only completion mark. A second run is worse than a late one, so `--wait` does not shorten this wait.
pub(super) async fn wait_for_marks(redlock: &Redlock, arguments: &Run) {
    if arguments.connect_grace.is_none() {
        let limit = late_nodes::limit_before_acquire(None, arguments.nodes.connect_timeout);
        late_nodes::wait(redlock, limit).await;
    }
}

/// Returns the nodes whose first connection attempt is still in progress.
pub(super) fn of(redlock: &Redlock) -> Vec<Arc<str>> {
    connecting(&redlock.nodes())
}

fn connecting(nodes: &[NodeStatus]) -> Vec<Arc<str>> {
    nodes
        .iter()
        .filter(|node| node.state == NodeState::Connecting)
        .map(|node| node.name.clone())
        .collect()
}

/// Extends the lease whenever one of the `late` nodes has connected, which sets the key there. Otherwise those nodes would lack the key
/// until the first regular renewal, and the lease might not survive the loss of one node. Dropping the returned handle ends the task.
pub(super) fn give_lock(
    redlock: &Redlock,
    lease: LeaseHandle,
    mut late: Vec<Arc<str>>,
) -> AbortOnDropHandle<()> {
    let redlock = redlock.clone();
    AbortOnDropHandle::new(tokio::spawn(async move {
        while !late.is_empty() {
            let count = late.len();
            redlock
                .wait_for_nodes(Duration::MAX, |nodes| {
                    let still_connecting = connecting(nodes);
                    late.retain(|node| still_connecting.contains(node));
                    late.len() < count
                })
                .await;
            // If this fails, the regular renewals take over.
            let _ = lease.extend().await;
        }
    }))
}
