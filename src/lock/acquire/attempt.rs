//! One attempt, from the request to the lease (A1 to A6).

use std::panic::Location;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::FutureExt;
use tokio::time::Instant;
use tracing::{Instrument, Span};

use super::failure::{AttemptFailure, FailureKind, SharedFailure};
use super::{Acquire, certify, split_vote};
use crate::lock::keys::claim::Claim;
use crate::lock::lease::Lease;
use crate::lock::lease::state::{LeaseState, Taken};
use crate::lock::round::{may_retry, wait_for_emptied};
use crate::lock::waiting::{HolderSlot, LocalLease};
use crate::node::OwnerToken;
use crate::protocol::group::Barrier;
use crate::protocol::quorum::Verdict;
use crate::sys::metrics::{self, Label};
use crate::sys::spans;

impl Acquire {
    /// Asks for the lock, or for any permit.
    pub(super) async fn attempt(&self) -> Result<Lease, AttemptFailure> {
        match self.settings.kind.limit() {
            Some(limit) => Box::pin(self.search_permit(limit)).await,
            None => self.attempt_twice(|owner| owner).await,
        }
    }

    /// Makes an attempt, and a second one if the cause of the failure has passed. `adapt` gets each new owner token.
    pub(super) async fn attempt_twice(
        &self,
        adapt: impl Fn(OwnerToken) -> OwnerToken,
    ) -> Result<Lease, AttemptFailure> {
        let owner = || adapt(self.context.owner());
        match self.attempt_as(owner()).await {
            Err(failure) if self.is_worth_another(&failure).await => self.attempt_as(owner()).await,
            outcome => outcome,
        }
    }

    pub(super) async fn is_worth_another(&self, failure: &AttemptFailure) -> bool {
        match failure.kind {
            // The clock jumps are known now. This client's leftover keys are deleted before the next attempt.
            FailureKind::ClocksMoved | FailureKind::BlockedByOwnKeys | FailureKind::ReadByOwnKeys => true,
            FailureKind::NoQuorum => {
                let (votes, limit) = (&failure.votes, self.settings.node_budget);
                if self.settings.guard.is_none() && wait_for_emptied(votes, limit, &self.context).await {
                    return true;
                }
                may_retry(votes, limit, &self.context).await
            }
            FailureKind::Held | FailureKind::TooLate => false,
        }
    }

    /// Makes one attempt under this owner token. Sends its requests when it is first polled.
    pub(super) async fn attempt_as(&self, owner: OwnerToken) -> Result<Lease, AttemptFailure> {
        let (span, began) = (spans::attempt(), Instant::now());
        let claim = || {
            Claim::acquire(
                &self.context,
                &self.cleanup,
                self.key.clone(),
                owner,
                &self.settings,
            )
        };
        // Boxed, so that a waiter's future is small between attempts.
        let judging = self.judge(span.in_scope(claim)).boxed();
        let outcome = judging.instrument(span.clone()).await;
        let took = began.elapsed();
        self.context.history().record_attempt(took);
        span.in_scope(|| report_attempt(&outcome, self.settings.label, took));
        outcome
    }

    /// Waits for the verdict on an attempt.
    async fn judge(&self, mut claim: Box<Claim>) -> Result<Lease, AttemptFailure> {
        let (cleanup, settings) = (&self.cleanup, &self.settings);
        // A lost claim is dropped on return, and so cleaned up (A6).
        if split_vote::verdict(&mut claim).await != Verdict::Won {
            // More answers may be needed to tell "held" from "out of reach". Those of a quorum are enough (R5).
            let round = claim.attempt();
            round.settle(|tally| tally.responsive().is_some()).await;
            let mut votes = round.votes();
            let blocked_by_own_keys = votes.mark_own_leftovers(|node, owner| {
                cleanup.delete_again(round.nodes(), node, &self.key, owner)
            });
            let barrier = claim.barrier();
            // A node names only one of its readers, so others may well hold the lock.
            let is_read = barrier == Some(Barrier::Readers);
            if is_read {
                votes = claim.attempt().votes();
            }
            if let Some(holder) = votes.holder() {
                self.clients.look_up(holder);
            }
            let kind = match votes.responsive() {
                true if blocked_by_own_keys && is_read => FailureKind::ReadByOwnKeys,
                _ if blocked_by_own_keys => FailureKind::BlockedByOwnKeys,
                true => FailureKind::Held,
                false => FailureKind::NoQuorum,
            };
            votes.set_barrier(barrier.filter(|_| kind.is_held()));
            return Err(AttemptFailure::new(kind, votes, &mut claim));
        }
        let t0 = claim.t0();
        let (token, votes) = match settings.fencing {
            true => certify::certify(&mut claim, settings).await,
            false => (None, claim.attempt().votes()),
        };
        // The deadline is checked last, after every await (A5).
        let clock = &self.context.clock;
        if clock.now() >= t0 + settings.first_validity() {
            return Err(AttemptFailure::new(FailureKind::TooLate, votes, &mut claim));
        }
        if settings.fencing && token.is_none() {
            let kind = match votes.responsive() {
                true => FailureKind::Held,
                false => FailureKind::NoQuorum,
            };
            return Err(AttemptFailure::new(kind, votes, &mut claim));
        }
        // A node may have been emptied or replaced since it voted.
        if claim.attempt().void_stale_votes() {
            let votes = claim.attempt().votes();
            return Err(AttemptFailure::new(FailureKind::NoQuorum, votes, &mut claim));
        }
        // Keys expire before the deadline on nodes whose clocks jumped forward.
        let expiries = claim.expiries(&votes, settings);
        if clock.now() >= claim.kept_until(&expiries) {
            let failure = AttemptFailure::new(FailureKind::ClocksMoved, votes, &mut claim);
            // Release now, or the next attempt would meet these keys.
            let _ = claim.release().await;
            return Err(failure);
        }
        let round_trip = claim.attempt().round_trip();
        let (holder, slot) = self.queues.got(self.queue_id(), claim.owner(), round_trip);
        claim.won(holder);
        if !settings.min_hold.is_zero() {
            claim.keep_for(settings.min_hold);
        }
        let token_value = token.map(u64::from);
        claim.hold(spans::hold(
            &self.caller,
            &self.resource,
            settings.label,
            token_value,
        ));
        let taken = Taken::now(self.retry.attempts() + 1, self.retry.waited(), &self.context);
        let state = LeaseState::new(
            self.resource.clone(),
            *settings,
            votes,
            token,
            expiries,
            claim,
            taken,
        );
        Ok(start(state, slot))
    }
}

/// Logs and counts the outcome of an attempt, in its span.
fn report_attempt(outcome: &Result<Lease, AttemptFailure>, label: Label, took: Duration) {
    let (outcome, votes) = match outcome {
        Ok(lease) => ("acquired", lease.votes()),
        Err(failure) => (failure.kind.name(), &failure.votes),
    };
    metrics::attempt(label, outcome, took);
    let (yes, no, faults) = (votes.yes(), votes.no(), votes.faults());
    Span::current()
        .record("outcome", outcome)
        .record("yes", yes)
        .record("no", no)
        .record("faults", faults);
    tracing::trace!(target: "quorlock::acquire", outcome, yes, no, faults, %votes, "attempt ended");
}

/// Starts the lease, and enters it in this process's queue.
pub(super) fn start(state: LeaseState, slot: HolderSlot<Arc<SharedFailure>>) -> Lease {
    let lease = Lease::start(state);
    let held: Weak<LeaseState> = Arc::downgrade(lease.state());
    slot.set_lease(held);
    lease
}

impl LocalLease for LeaseState {
    fn until(&self) -> Instant {
        // Not the deadline: an ended lease has no time left.
        self.instant(self.now() + self.remaining())
    }

    fn location(&self) -> Option<&'static Location<'static>> {
        self.settings().location.filter(|_| self.is_held())
    }
}
