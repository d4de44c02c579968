//! Runs a caller's work under one or more leases, and cancels the work shortly before any of them expires.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{BoxFuture, select_all};

use super::LeaseHandle;
use super::shared::SharedLease;
use crate::error::{Lost, ReleaseOutcome};
use crate::sys::timer::timeout;

/// Work is cancelled at least this long before the deadline, because timers fire up to a millisecond or two late.
const MIN_CANCEL_LEAD: Duration = Duration::from_millis(2);

/// Runs work as [`run_under`] does, and then awaits `release`. Also fails if [`LossCheck`] finds a loss.
pub(crate) async fn run_and_release<W: Future>(
    leases: &[LeaseHandle],
    work: impl FnOnce() -> W,
    release: impl Future<Output = ReleaseOutcome>,
) -> Result<W::Output, Lost> {
    let outcome = run_under(leases, work).await;
    let check = LossCheck::before_release(leases);
    let _ = release.await;
    let output = outcome?;
    check.after_release()?;
    Ok(output)
}

/// Checks whether finished work was protected by its leases to the end. The check has two halves, around the release.
pub(crate) struct LossCheck<'a> {
    leases: &'a [LeaseHandle],
    loss: Option<Lost>,
}

impl<'a> LossCheck<'a> {
    /// Notes whether a lease ended before the work did. Work that blocks its thread cannot be cancelled in time.
    pub(crate) fn before_release(leases: &'a [LeaseHandle]) -> Self {
        let loss = leases.iter().find_map(LeaseHandle::loss_if_ended);
        LossCheck { leases, loss }
    }

    /// Fails if a lease had ended, or if the release found that another client had taken the lock (E7).
    pub(crate) fn after_release(self) -> Result<(), Lost> {
        match self
            .loss
            .or_else(|| self.leases.iter().find_map(LeaseHandle::taken_over))
        {
            Some(lost) => Err(lost),
            None => Ok(()),
        }
    }
}

/// Runs work until it is done, or until shortly before one of the leases ends. `leases` must not be empty.
pub(crate) async fn run_under<W: Future>(
    leases: &[LeaseHandle],
    work: impl FnOnce() -> W,
) -> Result<W::Output, Lost> {
    let mut unfinished = UnfinishedWork(leases);
    let outcome = match leases.iter().position(|lease| {
        lease.remaining() <= cancel_lead(&lease.shared) || lease.shared.expected_loss.initialized()
    }) {
        // Do not even start the work: it may have side effects before its first await.
        Some(index) => Err((leases[index].shared.loss(), index)),
        None => tokio::select! {
            biased;
            (lost, index, _) = select_all(leases.iter().map(|lease| work_must_end(&lease.shared))) => Err((lost, index)),
            output = work() => match expected_loss(leases) {
                // Work that was told to stop may have returned before it was complete.
                Some(loss) => Err(loss),
                None => Ok(output),
            },
        },
    };
    unfinished.disarm();
    let (lost, index) = match outcome {
        Ok(output) => return Ok(output),
        Err(loss) => loss,
    };
    // Mark the lease as lost, with the reason that stopped the work, so that it does not end as released. If it has other owners, they
    // may use the time that is left.
    let lease = &leases[index].shared;
    if lease.owners() == 1 {
        lease.lose(lost.reason.clone());
    }
    Err(lost)
}

/// Tells the locks' queues if the caller drops the work.
struct UnfinishedWork<'a>(&'a [LeaseHandle]);

impl UnfinishedWork<'_> {
    fn disarm(&mut self) {
        self.0 = &[];
    }
}

impl Drop for UnfinishedWork<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            return;
        }
        for lease in self.0 {
            lease.shared.work_cancelled();
        }
    }
}

fn expected_loss(leases: &[LeaseHandle]) -> Option<(Lost, usize)> {
    let mut leases = leases.iter().enumerate();
    leases.find_map(|(index, lease)| Some((Lost::clone(lease.shared.expected_loss.get()?), index)))
}

/// Waits until the lease is lost or about to expire, or its grace period is over.
#[inline(never)]
fn work_must_end(lease: &SharedLease) -> BoxFuture<'_, Lost> {
    Box::pin(async move {
        let grace_period = lease.lock().settings().grace_period;
        let expiring = pin!(lease.lost_or_within(cancel_lead(lease)));
        if grace_period.is_zero() {
            return expiring.await;
        }
        // Boxed, so that work without a grace period does not pay for this future's size.
        Box::pin(async {
            let expected = grace_period_begins(lease).await;
            timeout(lease.runtime(), grace_period, expiring)
                .await
                .unwrap_or(expected)
        })
        .await
    })
}

/// Waits until the lease has only its grace period left, or is lost. Without a grace period, this does not return (E8).
pub(super) async fn grace_period_begins(lease: &SharedLease) -> Lost {
    let grace_period = lease.lock().settings().grace_period;
    let watch = async {
        if !grace_period.is_zero() {
            let lost = lease.lost_or_within(cancel_lead(lease) + grace_period).await;
            let _ = lease.expected_loss.set(Box::new(lost));
        }
        pending().await
    };
    tokio::select! {
        biased;
        never = watch => never,
        lost = lease.expected_loss.wait() => Lost::clone(lost),
    }
}

/// Returns how long before the lease's deadline the work is cancelled.
fn cancel_lead(lease: &SharedLease) -> Duration {
    // A hundredth of a TTL that is not confirmed yet could exceed what is left of the lease.
    let state = lease.lock();
    (state.settings().cap_at_max_hold(state.confirmed_ttl()) / 100).max(MIN_CANCEL_LEAD)
}
