//! Detects a deadlock between jobs that each hold a permit of a semaphore, and wait for a further one in a nested `quorlock`.
//!
//! No process sees such a deadlock alone. So a nested `quorlock` that waits without a limit first takes a shared *marker lock* for each
//! enclosing holder, and then looks for the markers of all other holders. The last process to arrive finds them all, and gives up.

use std::time::Duration;

use futures_util::future::join_all;
use quorlock::node::ClientId;
use quorlock::{Inspection, Lease, Redlock, Share};
use tokio::time::sleep;

use super::reading::{RETRY_DELAY, until_known};

/// The TTL of a marker lock. For this long, a killed process still seems to wait.
const MARKER_TTL: Duration = Duration::from_secs(5);

/// Takes the marker locks of the `enclosing` holders. Outlasts an outage, because a missing marker hides a deadlock.
pub(super) async fn mark_waiting(
    redlock: &Redlock,
    resource: &str,
    limit: usize,
    enclosing: &[ClientId],
) -> Vec<Lease> {
    let markers = enclosing.iter().map(|holder| async move {
        let marker = redlock.lock(marker_name(resource, limit, *holder));
        // The client's --max-hold is meant for the permit, and a marker must last as long as the wait.
        let marker = marker.max_hold(Duration::MAX);
        let marker = marker.shared().ttl(MARKER_TTL).fencing(false);
        loop {
            match marker.clone().try_acquire().await {
                Err(error) if error.is_retryable() => sleep(RETRY_DELAY).await,
                outcome => return outcome,
            }
        }
    });
    join_all(markers).await.into_iter().flatten().collect()
}

/// Returns whether every permit is held by a job that waits for a further one.
pub(super) async fn all_holders_wait(redlock: &Redlock, resource: &str, limit: usize) -> bool {
    let Some(semaphore) = until_known(redlock, resource).await else {
        return false;
    };
    let holders = holders_of_permits(&semaphore, limit);
    if holders.len() < limit {
        return false;
    }
    let names = holders.iter().map(|holder| marker_name(resource, limit, *holder));
    let markers = join_all(names.map(|name| async move { until_known(redlock, &name).await })).await;
    markers.iter().all(|marker| {
        marker
            .as_ref()
            .is_some_and(|marker| marker.holding_sharers().next().is_some())
    })
}

/// Returns the client of each permit whose number is below `limit`.
pub(super) fn holders_of_permits(semaphore: &Inspection, limit: usize) -> Vec<ClientId> {
    semaphore
        .holding_sharers()
        .filter(|sharer| matches!(sharer.share, Share::Permit { number, .. } if usize::from(number) < limit))
        .filter_map(|sharer| sharer.owner.client())
        .collect()
}

/// The name includes the limit, because a waiter with a larger one has further permits to hope for.
/// A resource name of over 980 bytes makes this name too long for a lock, so its deadlocks go unnoticed.
fn marker_name(resource: &str, limit: usize, holder: ClientId) -> String {
    // A hash tag keeps the marker in the semaphore's partition of a cluster.
    if resource.contains('{') {
        format!("{resource}:{limit}:wanted-inside:{holder}")
    } else {
        format!("{{{resource}}}:{limit}:wanted-inside:{holder}")
    }
}
