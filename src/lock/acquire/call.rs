//! The steps of one call to acquire a lock, from its start to its answer. Each function here calls the next one, and
//! `attempt.rs` goes on from there. `docs/design/walk.md` lists the whole path.

use futures_util::future::BoxFuture;

use super::AcquireCall;
use super::answer::{log_acquired, report};
use super::queued::{Next, WaitState};
use crate::error::AcquireError;
use crate::lock::lease::Lease;
use crate::request::admission::Admission;
use crate::sys::heap::pin_in_place;
use crate::sys::metrics::OutcomeGuard;
use crate::sys::spans::{self, Instrument};

pub(crate) type RunningCall = BoxFuture<'static, Result<Lease, AcquireError>>;

impl AcquireCall {
    /// Returns the future of the whole call: it gets a lease, starts the lease's watchdog, and logs the answer.
    /// `metric` has timed a call that has waited for its admission.
    #[inline(always)]
    pub(crate) fn run_to_answer(
        self,
        mut admission: Option<Admission>,
        metric: Option<OutcomeGuard>,
    ) -> RunningCall {
        let span = spans::acquire(&self.resource, self.settings.label);
        // Boxed apart from the future, because allocators are much slower beyond a kilobyte.
        let mut call = Box::write(Box::new_uninit(), self);
        let entered = span.clone();
        let steps = || async move {
            let metric = metric.unwrap_or_else(|| OutcomeGuard::acquire(call.settings.label));
            let outcome = loop {
                let lease = match call.attempt_until_granted(admission.take()).await {
                    Ok(lease) => lease,
                    Err(error) => break Err(error),
                };
                if !call.settings.watchdog || !lease.shared().has_missed_renewal() {
                    break Ok(lease);
                }
                // Boxed, so that this rare case does not make every call's future larger.
                if let Some(outcome) = Box::pin(call.renew_or_back_off(lease)).await.transpose() {
                    break outcome;
                }
            };
            // After the last await, because a call that is cancelled, or no longer polled, must not keep the lock.
            if let Ok(lease) = &outcome {
                if !call.settings.min_hold.is_zero() {
                    lease.shared().keep_for(call.settings.min_hold);
                }
                if call.settings.watchdog {
                    lease.start_watchdog();
                }
            }
            report(&span, metric, outcome, log_acquired)
        };
        pin_in_place(|| steps().instrument(entered))
    }

    /// Makes attempts, and waits between them, until one succeeds or the call gives up. `admission` is that of the
    /// first attempt, if the call has it already.
    pub(super) async fn attempt_until_granted(
        &mut self,
        mut admission: Option<Admission>,
    ) -> Result<Lease, AcquireError> {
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
                Ok(admission) => self.attempt_with_retry(admission, &plan).await,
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
}
