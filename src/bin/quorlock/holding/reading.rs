//! Reads a lock's holders for a decision that a failed read must not make.

use std::time::Duration;

use quorlock::node::{GroupEntry, KeyValue};
use quorlock::{Inspection, LockStatus, Redlock, Share};
use tokio::time::sleep;

/// The pause after a request that too few nodes have answered.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Inspects the lock until its holders are known, without a time limit. Returns `None` if the name is invalid.
pub(super) async fn until_known(redlock: &Redlock, resource: &str) -> Option<Inspection> {
    loop {
        let lock = redlock.inspect(resource).await.ok()?;
        if are_holders_known(&lock) {
            return Some(lock);
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Returns `false` if the nodes that have not answered may complete a holder's quorum.
pub(super) fn are_holders_known(lock: &Inspection) -> bool {
    // One reader or permit with a quorum makes the status `Held`, whatever is known of the others.
    let is_decided = |entry: &GroupEntry| {
        entry.share == Share::WaitingWriter || lock.sharers.iter().any(|sharer| sharer.owner == entry.owner)
    };
    let mut states = lock.nodes.iter().flat_map(|node| &node.key);
    let is_split =
        states.any(|state| matches!(&state.value, KeyValue::Group(group) if !group.iter().all(is_decided)));
    let has_failed_node = lock.nodes.iter().any(|node| node.key.is_err());
    lock.status != LockStatus::Unknown && !(is_split && has_failed_node)
}
