//! Waits for a lock in this process's queue, which says when to make an attempt (W1).

use std::time::Duration;

use tokio::time::Instant;

use super::Acquire;
use crate::error::AcquireError;
use crate::lock::failure::{AttemptFailure, FailureKind};
use crate::lock::lease::Lease;
use crate::lock::waiting::{Attempt, Refusal, Ticket};
use crate::node::{QueueChange, Reply};
use crate::protocol::group::Kind;
use crate::protocol::quorum::Vote;
use crate::request::reservation::Reservation;
use crate::sys::metrics::GaugeGuard;

impl Acquire {
    /// Makes attempts until one succeeds, or the time is up.
    pub(super) async fn queued(&mut self) -> Result<Lease, AcquireError> {
        // Readers and permits can be granted concurrently, so they skip the queue unless somebody is known to be waiting.
        if self.settings.kind != Kind::Exclusive && !self.queues.is_busy(&self.queue_id) {
            let attempt = self.queues.attempt_without_place(&self.queue_id, &self.retry);
            match Box::pin(self.attempt_in_order(attempt)).await {
                Ok(lease) => return Ok(lease),
                Err(failure) if failure.is_inconclusive() => self.contended(),
                Err(failure) => drop(self.record_failure(failure)?),
            }
            self.is_admitted = false;
        }
        let (ticket, first) = self.queues.join(&self.queue_id, &self.retry);
        let mut failed = None;
        if let Some(attempt) = first {
            match self.attempt_in_order(attempt).await {
                Ok(lease) => {
                    ticket.served();
                    return Ok(lease);
                }
                Err(failure) => failed = Some(failure),
            }
        }
        // Boxed, so that the future of an uncontended acquire is small.
        let lease = Box::pin(self.wait_in_queue(&ticket, failed)).await?;
        ticket.served();
        Ok(lease)
    }

    /// Goes on after a first attempt that has `failed`, or that the queue has not allowed.
    async fn wait_in_queue(
        &mut self,
        ticket: &Ticket,
        failed: Option<AttemptFailure>,
    ) -> Result<Lease, AcquireError> {
        let mut reservation = None;
        match failed {
            Some(failure) => self.refused(ticket, failure, &mut reservation)?,
            None => self.contended(),
        }
        let _waiter = GaugeGuard::waiter(self.settings.label);
        // A call that was admitted at its very limit goes straight to its final attempt.
        self.is_admitted &= self.retry.attempts() == 0 && self.retry.deadline.has_reached_limit();
        // Attempts are boxed, so that a waiter's future is small between them.
        while let Some(attempt) = ticket.next_attempt(self.retry.deadline.limit()).await {
            if let Some(shared) = ticket.failure_since(self.retry.deadline.started()) {
                self.retry.learn(shared.unreachable_since);
            }
            if attempt.permit.is_some() {
                self.retry.reset_backoff();
            }
            match Box::pin(self.attempt_in_order(attempt)).await {
                Ok(lease) => return Ok(lease),
                Err(failure) => self.refused(ticket, failure, &mut reservation)?,
            }
        }
        Box::pin(self.final_attempt(ticket)).await
    }

    fn attempt_in_order(&self, mut attempt: Attempt) -> impl Future<Output = Result<Lease, AttemptFailure>> {
        // A writer in the nodes' queue may be waiting for the reader in which this one is nested.
        attempt.queue.take_if(|_| self.settings.overtakes);
        if let Some(QueueChange::Wait { parks_for, .. }) = &mut attempt.queue {
            parks_for.take_if(|_| !self.settings.may_park() || self.context.nodes().lists().is_joint());
        }
        self.attempt(attempt)
    }

    /// Records a failed attempt. Returns the caller's error if the acquire gives up.
    fn refused(
        &mut self,
        ticket: &Ticket,
        failure: AttemptFailure,
        reservation: &mut Option<Box<Reservation>>,
    ) -> Result<(), AcquireError> {
        if failure.kind == FailureKind::Shed {
            return Err(self.failed(ticket.explain(failure, &self.retry)));
        }
        if failure.is_held() {
            self.contended();
        }
        let gives_up = self.next_attempt(&failure).is_none();
        ticket.share(&failure, &self.retry);
        // If the time is up and the lock may be free, a final attempt follows.
        if gives_up && !(self.retry.deadline.has_reached_limit() && failure.is_inconclusive()) {
            return Err(self.failed(failure));
        }
        let refusal = Refusal::of(&failure, |holder| self.clients.uses_queue(holder));
        if refusal.must_reserve {
            // Keep new readers out, so that they cannot starve this writer (B7).
            let new = || Reservation::new(&self.context, &self.cleanup, self.key.clone(), &self.settings);
            reservation.get_or_insert_with(|| Box::new(new())).renew();
        }
        ticket.refused(&failure, &refusal, &self.retry);
        Ok(())
    }

    /// Ends a wait whose time is up, with a recent failure of the queue or with an attempt of its own.
    async fn final_attempt(&mut self, ticket: &Ticket) -> Result<Lease, AcquireError> {
        self.retry.deadline.end_wait_if_due();
        let began = Instant::now();
        let overtime = self
            .retry
            .deadline
            .overtime_left(began, self.round_trip(Duration::ZERO));
        if let Some(shared) = ticket.time_out(&self.retry, overtime).await {
            return Err(self.failed(ticket.explain(shared.failure_now(), &self.retry)));
        }
        if began.elapsed() >= overtime {
            // The other task's split vote was this task's, too.
            self.retry.deadline.begin_overtime(began);
        }
        let failure = match self.last_attempt().await {
            Ok(lease) => {
                ticket.share_win(held_by(&lease));
                return Ok(lease);
            }
            Err(failure) => failure,
        };
        self.count_last_attempt(&failure);
        ticket.share(&failure, &self.retry);
        Err(self.failed(ticket.explain(failure, &self.retry)))
    }
}

/// Returns the failure of an attempt that meets this lease.
fn held_by(lease: &Lease) -> AttemptFailure {
    let mut failure = AttemptFailure::after(FailureKind::Held, lease.votes());
    for (node, vote) in lease.votes().iter().enumerate() {
        if vote.vote() == Some(Vote::Yes) {
            let refusal = Reply::Held {
                remaining: Some(lease.remaining()),
                holder: Some(lease.owner()),
            };
            failure.votes.replace_answer(node, Ok(refusal));
        }
    }
    failure
}
