//! Nodes that are slow to connect: whether to start without them, and how they get the lock afterwards.

use std::sync::Arc;
use std::time::Duration;

use quorlock::node::NodeState;
use quorlock::{LeaseHandle, Redlock};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::args::{Run, Wait};
use crate::connect::guard;

/// Lets a node in the same network catch up, and adds little to a short job.
const SHORT_GRACE: Duration = Duration::from_millis(3);
/// A wait of this length has attempts that a slow node takes part in.
const LONG_WAIT: Duration = Duration::from_secs(1);
/// How often the nodes' states are read. Reading them sends nothing.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns how long to wait for slow nodes. `None` for the library's default, where such a node could change the outcome.
pub(super) fn grace(arguments: &Run, is_once: bool) -> Option<Duration> {
    let lock = &arguments.lock;
    // It may be the deciding vote, if another node has a stale key.
    let is_hasty = lock.no_wait || matches!(lock.wait, Wait::Within(limit) if limit < LONG_WAIT);
    // It may be the only node that has the period's mark. Without the guard, a new list does not wait for it either (M8).
    let needs_all = is_once || is_hasty || guard::is_off(&arguments.nodes);
    // A minimum hold outlasts this process, which then cannot hand it to the node.
    let needs_all = needs_all || !arguments.min_hold.is_zero();
    arguments.connect_grace.or((!needs_all).then_some(SHORT_GRACE))
}

/// Returns the nodes whose first attempt to connect has not ended.
pub(super) fn of(redlock: &Redlock) -> Vec<Arc<str>> {
    let connecting = redlock
        .nodes()
        .into_iter()
        .filter(|node| node.state == NodeState::Connecting);
    connecting.map(|node| node.name).collect()
}

/// Renews the lease whenever one of the `late` nodes has answered, until the returned task is dropped. Otherwise they get the
/// key only with the first renewal, and until then the lease may not survive the loss of one node.
pub(super) fn give_lock(
    redlock: &Redlock,
    lease: LeaseHandle,
    mut late: Vec<Arc<str>>,
) -> AbortOnDropHandle<()> {
    let redlock = redlock.clone();
    AbortOnDropHandle::new(tokio::spawn(async move {
        while !late.is_empty() {
            sleep(POLL_INTERVAL).await;
            let still = of(&redlock);
            if late.iter().any(|node| !still.contains(node)) {
                // The watchdog deals with a failure.
                let _ = lease.extend().await;
            }
            late.retain(|node| still.contains(node));
        }
    }))
}
