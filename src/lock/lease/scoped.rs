//! Runs work under leases, and cancels it before one of them ends.

use std::time::Duration;

use futures_util::future::select_all;

use super::LeaseHandle;
use crate::error::{Lost, ReleaseOutcome};

/// Runs work as [`run_under`] does, and then awaits `release`. Also fails if the work has ended after a lease, or if the release
/// finds that another client has the lock (E7).
pub(crate) async fn run_and_release<W: Future>(
    leases: &[LeaseHandle],
    work: impl FnOnce() -> W,
    release: impl Future<Output = ReleaseOutcome>,
) -> Result<W::Output, Lost> {
    let outcome = run_under(leases, work).await;
    // Work that blocks its thread cannot be cancelled in time.
    let ended = leases.iter().find_map(LeaseHandle::loss_if_ended);
    let _ = release.await;
    let output = outcome?;
    match ended.or_else(|| leases.iter().find_map(LeaseHandle::taken_over)) {
        Some(lost) => Err(lost),
        None => Ok(output),
    }
}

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
