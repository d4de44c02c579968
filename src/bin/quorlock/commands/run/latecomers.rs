//! Gives the lock to nodes that connect after it was acquired. Otherwise they get it only with the first renewal, and until then the
//! lease may not survive the loss of one node.

use std::sync::Arc;
use std::time::Duration;

use quorlock::node::NodeState;
use quorlock::{LeaseHandle, Redlock};
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

/// How often the nodes' states are read. Reading them sends nothing.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns the nodes whose first attempt to connect has not ended.
pub(super) fn of(redlock: &Redlock) -> Vec<Arc<str>> {
    let connecting = redlock
        .nodes()
        .into_iter()
        .filter(|node| node.state == NodeState::Connecting);
    connecting.map(|node| node.name).collect()
}

/// Renews the lease whenever one of the `late` nodes has answered, until the returned task is dropped.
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
