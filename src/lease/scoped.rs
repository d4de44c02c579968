//! Runs work under leases, and cancels it before one of them ends.

use std::time::Duration;

use futures_util::future::select_all;

use super::LeaseHandle;
use crate::error::Lost;

/// Runs work until it is done, or until shortly before one of the leases ends. `leases` must not be empty.
pub(crate) async fn run_under<W: Future>(
    leases: &[LeaseHandle],
    work: impl FnOnce() -> W,
) -> Result<W::Output, Lost> {
    // Timers are late by up to a millisecond or two.
    let lead = |lease: &LeaseHandle| (lease.ttl() / 100).max(Duration::from_millis(2));
    let expiring = select_all(leases.iter().map(|lease| Box::pin(lease.expiring(lead(lease)))));
    let (lost, which) = match leases.iter().position(|lease| lease.remaining() <= lead(lease)) {
        // Do not start the work: it may act before its first await.
        Some(which) => (leases[which].state.loss(), which),
        None => tokio::select! {
            biased;
            (lost, which, _) = expiring => (lost, which),
            output = work() => return Ok(output),
        },
    };
    // End the lease as lost, not as released, with the reason that stopped the work. Other owners keep their time.
    let state = &leases[which].state;
    if state.owners() == 1 {
        state.end_as(lost.reason.clone());
    }
    Err(lost)
}
