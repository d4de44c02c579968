//! The steps of one call to acquire a lock, from its admission to its answer.

use std::task::Waker;

use futures_util::future::BoxFuture;

use super::AcquireCall;
use super::answer::{log_acquired, report};
use super::queued::{Next, WaitState};
use crate::error::AcquireError;
use crate::lock::failure::{AttemptFailure, FailureKind};
use crate::lock::lease::Lease;
use crate::request::admission::waiting::WaitingCall;
use crate::request::admission::{Admission, Shed};
use crate::sys::heap::pin_in_place;
use crate::sys::metrics::OutcomeGuard;
use crate::sys::spans::{self, Instrument};
use crate::sys::timer::sleep_until;

pub(crate) type RunningCall = BoxFuture<'static, Result<Lease, AcquireError>>;

/// What becomes of a new call that is not shed at once.
#[allow(clippy::large_enum_variant, reason = "a waiting call needs no box")]
pub(crate) enum Arrival {
    Runs(RunningCall),
    Waits(WaitingCall, OutcomeGuard),
}

impl AcquireCall {
    /// Makes attempts until one succeeds, or the call gives up. `admission` is that of the first attempt, if the call has it already.
    pub(super) async fn call(&mut self, mut admission: Option<Admission>) -> Result<Lease, AcquireError> {
        let mut waiter = WaitState::default();
        let mut next = self.first_step(&mut waiter);
        // The rare steps are boxed, so that the future of an uncontended call is small.
        loop {
            let (plan, is_last) = match next {
                Next::Attempt(plan) => (plan, false),
                Next::LastAttempt => (Default::default(), true),
                Next::Wait => {
                    // An admission does not outlast a wait. A call that is at its limit does not wait any more.
                    admission.take_if(|_| !self.retry.deadline.has_reached_limit());
                    next = Box::pin(self.wait_in_queue(&mut waiter)).await;
                    continue;
                }
                Next::GiveUp(failure) => return Err(self.give_up(waiter, *failure)),
            };
            let outcome = match self.admit(admission.take(), 1).await {
                Ok(admission) => self.attempt(admission, &plan).await,
                Err(shed) => Err(self.not_admitted(shed)),
            };
            next = match outcome {
                Ok(lease) => {
                    waiter.leave_with(&lease, is_last);
                    return Ok(lease);
                }
                Err(failure) if is_last => match Box::pin(self.resolve_last_split(failure)).await {
                    Ok(further_step) => {
                        admission = Some(further_step);
                        Next::LastAttempt
                    }
                    Err(failure) => self.after_last_failure(&waiter, failure),
                },
                Err(failure) => self.after_failure(&mut waiter, failure),
            };
        }
    }

    /// Calls until it has a lease that work may begin under.
    async fn call_for_work(&mut self, mut admission: Option<Admission>) -> Result<Lease, AcquireError> {
        loop {
            let lease = self.call(admission.take()).await?;
            if self.settings.watchdog && lease.shared().has_missed_renewal() {
                Box::pin(lease.unused_during(self.renew_overdue(&[lease.shared()]))).await;
                if !lease.is_held() {
                    let failure = AttemptFailure::after(FailureKind::TooLate, lease.votes().clone());
                    lease.mark_unused();
                    drop(lease);
                    let retry_at = self.record_failure(failure)?;
                    Box::pin(sleep_until(&self.context.runtime, retry_at)).await;
                    continue;
                }
            }
            // After the last await, because a call that is cancelled, or no longer polled, must not keep the lock.
            if !self.settings.min_hold.is_zero() {
                lease.shared().keep_for(self.settings.min_hold);
            }
            if self.settings.watchdog {
                lease.start_watchdog();
            }
            return Ok(lease);
        }
    }

    /// Admits a new call, sheds it, or gives it a place in the backlog. An acquire is many times larger than a waiting call, so it is
    /// dropped for that wait. The caller makes it anew for [`resume`](Self::resume).
    #[inline(always)]
    pub(crate) fn arrive(self, task: &Waker) -> Result<Arrival, AcquireError> {
        let admission = self.context.admission.try_admit(1);
        // A task behind this client's holder or waiters sends nothing yet.
        if admission.is_some() || self.is_behind_own_tasks() {
            return Ok(Arrival::Runs(self.call_and_log(admission, None)));
        }
        let pending = OutcomeGuard::acquire(self.settings.label);
        match self.context.admission.join(self.demand(1), task) {
            Ok(call) => Ok(Arrival::Waits(call, pending)),
            Err(shed) => Err(self.shed(shed, pending)),
        }
    }

    pub(crate) fn resume(
        self,
        admitted: Result<Admission, Shed>,
        pending: OutcomeGuard,
    ) -> Result<RunningCall, AcquireError> {
        match admitted {
            Ok(admission) => Ok(self.call_and_log(Some(admission), Some(pending))),
            Err(shed) => Err(self.shed(shed, pending)),
        }
    }

    /// `pending` times a call that has waited for its admission.
    #[inline(always)]
    fn call_and_log(self, admission: Option<Admission>, pending: Option<OutcomeGuard>) -> RunningCall {
        let span = spans::acquire(&self.resource, self.settings.label);
        // Boxed apart from the future, because allocators are much slower beyond a kilobyte.
        let mut this = Box::write(Box::new_uninit(), self);
        let entered = span.clone();
        let call = || async move {
            let pending = pending.unwrap_or_else(|| OutcomeGuard::acquire(this.settings.label));
            let outcome = this.call_for_work(admission).await;
            report(&span, pending, outcome, log_acquired)
        };
        pin_in_place(|| call().instrument(entered))
    }
}
