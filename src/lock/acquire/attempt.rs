//! One attempt to acquire a lock: the Redlock algorithm itself (A1 to A6).
//!
//! The attempt sends the acquire to all nodes, waits for a quorum of grants, agrees on a fencing token, and checks that validity is left. A
//! *claim* is a drop guard for the keys that the attempt may have set: if any step fails, dropping the claim deletes them. Start at
//! `run_attempt`, which has those steps.

use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::scope_keys::Listed;
use super::{AcquireCall, LOG_TARGET, certify, split_vote};
use crate::lock::failure::{AttemptFailure, FailureKind};
use crate::lock::hold::Hold;
use crate::lock::lease::Lease;
use crate::lock::lease::shared::{Grant, SharedLease};
use crate::lock::waiting::AttemptPlan;
use crate::node::votes::Votes;
use crate::node::{OwnerToken, QueueChange};
use crate::options::LockSettings;
use crate::protocol::expiry::Expiries;
use crate::protocol::group::{RefusalReason, distance};
use crate::protocol::quorum::{Verdict, Vote};
use crate::protocol::split_vote::RoundStatus;
use crate::protocol::token::FencingToken;
use crate::request::admission::Admission;
use crate::request::claim::PendingClaim;
use crate::request::round::{Round, may_retry, wait_for_flushed_node};
use crate::sys::clock::Moment;
use crate::sys::heap::pin_in_place;
use crate::sys::log;
use crate::sys::metrics::{self, Label};
use crate::sys::spans::{self, Instrument, Span};

impl AcquireCall {
    /// Makes an attempt, and a second one if the first failed for a transient reason. For a semaphore, does that for
    /// each permit that may be free.
    pub(super) async fn attempt_with_retry(
        &self,
        _: Admission,
        plan: &AttemptPlan,
    ) -> Result<Lease, AttemptFailure> {
        // The rare steps are boxed, so that the future of a successful attempt is small.
        if let Some(limit) = self.settings.kind.limit() {
            return Box::pin(self.search_permit(limit, plan)).await;
        }
        match self.run_logged_attempt(self.new_owner(None), plan.queue).await {
            Err(failure) => Box::pin(self.retry_if_transient(failure, None, plan)).await,
            lease => lease,
        }
    }

    /// Permits are numbered, and a quorum must grant the same number. A node that refuses a number suggests its next free number (B9, B10).
    /// Follows the nodes' suggestions until a permit is granted, or the search has gone around all permit numbers once.
    async fn search_permit(&self, limit: u16, plan: &AttemptPlan) -> Result<Lease, AttemptFailure> {
        let mut wanted = plan.permit.filter(|permit| *permit < limit);
        let mut skipped = 0;
        loop {
            let search = self.queues.search(&self.queue_id, wanted, plan.queue.is_some());
            let permit = Some(search.permit);
            let outcome = match self.run_logged_attempt(self.new_owner(permit), plan.queue).await {
                Err(failure) => Box::pin(self.retry_if_transient(failure, permit, plan)).await,
                lease => lease,
            };
            let refusal_reason = outcome
                .as_ref()
                .err()
                .and_then(|failure| failure.votes.refusal_reason());
            let Some(RefusalReason::Permit {
                next_free: Some(next),
            }) = refusal_reason
            else {
                return outcome;
            };
            // The permits that this client has passed over count, too, or two suggestions could alternate.
            let passed_over = wanted.filter(|wanted| *wanted != search.permit);
            skipped += passed_over.map_or(0, |wanted| distance(wanted, search.permit, limit));
            skipped += distance(search.permit, next, limit);
            if skipped >= limit {
                return outcome;
            }
            wanted = Some(next);
        }
    }

    /// Returns the owner token for a new attempt (A1).
    #[inline(always)]
    fn new_owner(&self, permit: Option<u16>) -> OwnerToken {
        let owner = self.context.owner();
        permit.map_or(owner, |number| owner.with_permit(number))
    }

    /// Makes a second attempt if `failure` is transient. Otherwise returns `failure`.
    async fn retry_if_transient(
        &self,
        failure: AttemptFailure,
        permit: Option<u16>,
        plan: &AttemptPlan,
    ) -> Result<Lease, AttemptFailure> {
        if !self.is_transient(&failure).await {
            return Err(failure);
        }
        self.admit_retry(&failure, 1).await?;
        self.run_logged_attempt(self.new_owner(permit), plan.queue).await
    }

    /// Returns whether an immediate retry may succeed. May wait for nodes that are connecting (D3).
    pub(super) async fn is_transient(&self, failure: &AttemptFailure) -> bool {
        match failure.kind {
            // The next attempt accounts for the clock jumps. The nodes execute it after the pending deletions of this client's earlier
            // keys.
            FailureKind::ClocksJumped
            | FailureKind::BlockedByOwnKeys
            | FailureKind::OwnKeysRemain
            | FailureKind::BlockedByOwnReader => true,
            FailureKind::NoQuorum => {
                let votes = &failure.votes;
                let max_wait = self.retry.deadline.time_to_connect();
                if self.settings.guard.is_none()
                    && wait_for_flushed_node(votes, max_wait, &self.context).await
                {
                    return true;
                }
                may_retry(votes, max_wait, &self.context).await
            }
            FailureKind::Held
            | FailureKind::Split
            | FailureKind::Undecided
            | FailureKind::TooLate
            | FailureKind::Shed => false,
        }
    }

    /// Makes one attempt with this owner token, and logs it. The requests are sent when the future is first polled.
    pub(super) async fn run_logged_attempt(
        &self,
        owner: OwnerToken,
        queue: Option<QueueChange>,
    ) -> Result<Lease, AttemptFailure> {
        let span = spans::attempt();
        let began = Instant::now();
        // The attempt's box also keeps a waiter's future small between attempts.
        let outcome = self.run_attempt(owner, queue).instrument(span.clone()).await;
        let parked_for = match &outcome {
            Ok(lease) => lease.shared().parked_for(),
            Err(failure) => failure.parked_for,
        };
        let took = began.elapsed().saturating_sub(parked_for);
        self.context.history().record_attempt(took);
        log_attempt(&span, &outcome, self.settings.label, took);
        outcome
    }

    /// Asks all nodes, awaits a quorum, certifies the fencing token, and checks the validity.
    #[inline(never)]
    fn run_attempt(
        &self,
        owner: OwnerToken,
        queue: Option<QueueChange>,
    ) -> BoxFuture<'_, Result<Lease, AttemptFailure>> {
        pin_in_place(move || async move {
            let (settings, clock) = (&self.settings, &self.context.clock);
            // Declared before `pending`, so that the scope's other tasks hear of a failure after the deletion (S3).
            let may_park = || {
                matches!(
                    queue,
                    Some(QueueChange::Wait {
                        parks_for: Some(_),
                        ..
                    })
                )
            };
            let listed = self.in_scope.as_ref().map(|scope| scope.list(owner, may_park()));
            // Send the acquire to all nodes (A2). Every early return drops `pending`, which deletes the keys (A6).
            let mut pending = PendingClaim::acquire(
                &self.context,
                &self.cleanup,
                self.key.clone(),
                owner,
                queue,
                settings,
            );
            if self.retry.is_contended() {
                let nodes = pending.round.nodes().members().len();
                pending.set_deletion_listener(self.queues.dropped_attempt(&self.queue_id, nodes));
            }
            // A waiter for a busy lock may ask the nodes to park its request: to keep it if it is refused, for the holder's release to
            // execute. The nodes do so only for the next waiter in the queue (P1).
            if let Some(limit) = pending.round.outstanding.request().parking_limit() {
                pending = Box::pin(self.await_release(pending, limit)).await?;
            }
            if self.await_quorum(&mut pending).await != Verdict::Won {
                let failure = Box::pin(self.accept_refusal(&mut pending)).await;
                if let Some(listed) = &listed
                    && failure.is_held()
                {
                    listed.refused();
                }
                return Err(failure);
            }
            let (token, votes) = if settings.fencing {
                certify::certify(&mut pending, settings).await
            } else {
                (None, pending.round.votes())
            };
            // The validity counts from before the request was sent, so the elapsed time is subtracted.
            // Nothing is awaited on the way to success from here on, so this check of the deadline stays valid (A5).
            let started = pending.round.t0;
            let now = clock.now();
            if now >= started + settings.first_validity() {
                return Err(AttemptFailure::new(FailureKind::TooLate, votes, &pending.round));
            }
            if settings.fencing && token.is_none() {
                let kind = if votes.responsive() {
                    FailureKind::Split
                } else {
                    FailureKind::NoQuorum
                };
                return Err(AttemptFailure::new(kind, votes, &pending.round));
            }
            // A node may have been flushed or replaced since it granted the lock.
            if pending.round.void_stale_votes() {
                return Err(AttemptFailure::new(
                    FailureKind::NoQuorum,
                    pending.round.votes(),
                    &pending.round,
                ));
            }
            // On a node whose clock has jumped forward, the key expires before the deadline.
            let expiries = key_expiries(&pending.round, &votes, settings.validity);
            if now >= kept_until(&pending.round, &expiries) {
                let failure = AttemptFailure::new(FailureKind::ClocksJumped, votes, &pending.round);
                // Wait for the deletion, or these keys would block the retry.
                Box::pin(pending.release()).await;
                return Err(failure);
            }
            Ok(self.start_lease(pending, token, votes, expiries, listed))
        })
    }

    /// Waits until the attempt has won, or must release its partial grants (A4). By then, a quorum has replied, or no quorum can reply.
    ///
    /// Cancel safe: keys that were set are deleted when `pending` is dropped.
    async fn await_quorum(&self, pending: &mut PendingClaim) -> Verdict {
        pending.round.settle(|tally| tally.responsive().is_some()).await;
        if split_vote::round_status(&pending.round) != RoundStatus::Decided {
            // A quorum has replied, but some nodes have refused. Wait for further replies, or break the tie (W3).
            // Boxed, so that this rare case does not make every attempt's future larger.
            Box::pin(self.resolve_split(pending)).await;
        }
        pending.round.tally().verdict()
    }

    /// Turns a claim that has passed all checks into a lease.
    #[inline(always)]
    fn start_lease(
        &self,
        pending: PendingClaim,
        token: Option<FencingToken>,
        votes: Votes,
        expiries: Expiries,
        listed: Option<Listed>,
    ) -> Lease {
        let settings = &self.settings;
        let started = pending.round.t0;
        let parked_for = pending.round.parked_for;
        if parked_for.is_some() && !self.retry.is_contended() {
            metrics::contended(settings.label);
        }
        let round_trip = pending.round.round_trip();
        let waiters = self.queues.granted(
            &self.queue_id,
            pending.owner(),
            pending.entry(),
            settings.location,
            round_trip,
            self.retry.deadline.within(),
        );
        let claim = pending.win(token);
        let waiters = match listed {
            Some(listed) => listed.won(waiters),
            None => waiters,
        };
        let mut hold = Hold::new(claim, Some(waiters));
        hold.set_span(spans::hold(
            &self.caller,
            &self.resource,
            settings.label,
            token.map(u64::from),
        ));
        let grant = Grant {
            leases: self.leases.clone(),
            hold,
            votes,
            token,
            started,
            expiries,
            // Users take an attempt count of 1 to mean that the lock was free, so a parked attempt counts as two.
            attempts: self.retry.attempts() + 1 + u32::from(parked_for.is_some()),
            waited: self.retry.waited(),
        };
        Lease::start(SharedLease::new(
            self.resource.clone(),
            LockSettings {
                held_from: parked_for.or(settings.held_from),
                // The call sets these when it returns the lease.
                watchdog: false,
                min_hold: Duration::ZERO,
                ..*settings
            },
            grant,
        ))
    }
}

/// Returns until when each node that voted "yes" keeps the key.
pub(super) fn key_expiries(round: &Round, votes: &Votes, validity: Duration) -> Expiries {
    let mut expiries = Expiries::new(round.nodes().lists());
    for (node, vote) in votes.iter().enumerate() {
        if vote.vote() == Some(Vote::Yes) {
            expiries.confirm(node, validity, round.baselines[node].clock_advanced);
        }
    }
    expiries
}

/// Returns until when a quorum keeps the key, given the clock jumps that are known by now.
pub(super) fn kept_until(round: &Round, expiries: &Expiries) -> Moment {
    round.t0 + expiries.quorum_until(|node| round.nodes()[node].baseline().clock_advanced)
}

/// Logs and counts the outcome of an attempt.
fn log_attempt(span: &Span, outcome: &Result<Lease, AttemptFailure>, label: Label, took: Duration) {
    let (outcome, votes) = match outcome {
        Ok(lease) => ("acquired", lease.votes()),
        Err(failure) => (failure.kind.name(), &failure.votes),
    };
    metrics::attempt(label, outcome, took);
    if !span.is_disabled() {
        span.record("outcome", outcome)
            .record("yes", votes.yes())
            .record("no", votes.no())
            .record("faults", votes.faults());
    }
    let _entered = span.enter();
    log::trace!(target: LOG_TARGET, outcome, yes = votes.yes(), no = votes.no(), faults = votes.faults(), %votes, "attempt ended");
}
