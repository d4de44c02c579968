//! The task that renews a lease (E2), and ends it at its deadline.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep_until;
use tracing::Instrument;

use super::deletion::{DeletionWatch, LISTENS_AFTER};
use super::renew::renew;
use super::state::{LeaseState, Phase};

/// An announced deletion causes a renewal TTL/30 after the last one, or after this time if it is shorter.
const LONGEST_CHECK_DELAY: Duration = Duration::from_secs(1);

pub(super) fn start(lease: &Arc<LeaseState>) {
    lease
        .runtime()
        .spawn(watch(lease.clone()).instrument(lease.span()));
}

/// Renews the lease until it ends.
async fn watch(lease: Arc<LeaseState>) {
    let mut changes = lease.subscribe();
    let mut next = lease.started + lease.ttl() / 3;
    let listens_from = lease.started + LISTENS_AFTER;
    let mut deletion: Option<DeletionWatch> = None;
    let mut renewed = lease.started;
    // Set by an announced deletion. Then even a lease capped by `max_hold` renews.
    let mut is_notified = false;
    let mut latest = lease.started + lease.settings().first_validity();
    loop {
        // A nested lease may have lengthened the TTL.
        let ttl = lease.ttl();
        let is_slow = ttl / 3 > LISTENS_AFTER;
        // First, so that no change after this is missed.
        let jumps = lease.jumps().count();
        let deadline = lease.deadline();
        if !matches!(changes.borrow_and_update().phase, Phase::Held) {
            return;
        }
        // If nodes' clocks were put forward, the deadline moved earlier. Move the next renewal by as much, so that it
        // arrives while a quorum has the key.
        next = next.checked_sub(latest.since(deadline)).unwrap_or(lease.started);
        latest = deadline;
        deletion.take_if(|deletion| deletion.version != lease.nodes().version());
        tokio::select! {
            biased;
            _ = changes.changed() => continue,
            // The timers have stood still, or the deadline has moved (R4).
            _ = lease.jumps().after(jumps) => continue,
            // A key may have been deleted: renew, and let the nodes decide. The gap of min(TTL/30, 1 s) after the last renewal
            // bounds the cost of forged announcements.
            () = announced(deletion.as_ref()) => {
                next = next.min(lease.now().max(renewed + (ttl / 30).min(LONGEST_CHECK_DELAY)));
                is_notified = true;
            }
            // Lost at the deadline, whatever else happens (E3).
            () = sleep_until(lease.instant(deadline)) => lease.expire_if_due(),
            () = sleep_until(lease.instant(listens_from)), if is_slow && deletion.is_none() => {
                deletion = Some(DeletionWatch::of(&lease));
            }
            () = sleep_until(lease.instant(next)), if !lease.is_capped() || is_notified => {
                let renewal = tokio::select! {
                    biased;
                    _ = changes.wait_for(|state| !matches!(state.phase, Phase::Held)) => return,
                    // Boxed, so that the task is small: most leases end before their first renewal.
                    renewal = Box::pin(renew(&lease)) => renewal,
                };
                (renewed, is_notified) = (lease.now(), false);
                next = match renewal {
                    // From when it was sent, so that slow answers do not add up (E2).
                    Ok(sent) => sent + ttl / 3,
                    Err(_) => lease.now() + retry_delay(ttl),
                };
            }
        }
    }
}

/// Returns the delay after a failed renewal. It is random, so that leases do not retry in step during an outage (E2).
pub(super) fn retry_delay(ttl: Duration) -> Duration {
    (ttl / 30).mul_f64(0.5 + fastrand::f64())
}

/// Waits until a deletion is announced. Never returns without a watch.
async fn announced(deletion: Option<&DeletionWatch>) {
    match deletion {
        Some(deletion) => deletion.announced().await,
        None => std::future::pending().await,
    }
}
