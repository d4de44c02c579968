//! Waits for a lock in this process's queue, which says when to make an attempt (W1).

use super::Acquire;
use crate::error::AcquireError;
use crate::lock::failure::AttemptFailure;
use crate::lock::keys::reservation::Reservation;
use crate::lock::lease::Lease;
use crate::lock::waiting::{Attempt, Ticket};
use crate::protocol::group::{Barrier, Kind};
use crate::sys::metrics::GaugeGuard;

impl Acquire {
    /// Makes attempts until one succeeds, or the time is up.
    pub(super) async fn queued(&mut self) -> Result<Lease, AcquireError> {
        // Readers and permits can be granted concurrently, so they skip the queue unless somebody is known to be waiting.
        if self.settings.kind != Kind::Exclusive && !self.queues.is_busy(&self.queue_id) {
            match Box::pin(self.attempt()).await {
                Ok(lease) => return Ok(lease),
                Err(failure) => drop(self.record_failure(failure)?),
            }
        }
        let (ticket, first) = self.queues.join(&self.queue_id, &self.retry);
        let mut failed = None;
        if let Some(attempt) = first {
            match self.attempt_for(&ticket, attempt).await {
                Ok(lease) => {
                    ticket.served();
                    return Ok(lease);
                }
                Err(failure) => failed = Some((attempt, failure)),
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
        failed: Option<(Attempt, AttemptFailure)>,
    ) -> Result<Lease, AcquireError> {
        let mut reservation = None;
        match failed {
            Some((attempt, failure)) => self.refused(ticket, attempt, failure, &mut reservation)?,
            None => self.contended(),
        }
        let _waiter = GaugeGuard::waiter(self.settings.label);
        // Attempts are boxed, so that a waiter's future is small between them.
        while let Some(attempt) = ticket.next_attempt(self.retry.end()).await {
            if let Some(shared) = ticket.failure_since(self.retry.started()) {
                self.retry.learn(shared.unreachable_since);
            }
            if attempt != Attempt::Poll {
                self.retry.reset_backoff();
            }
            match Box::pin(self.attempt_for(ticket, attempt)).await {
                Ok(lease) => return Ok(lease),
                Err(failure) => self.refused(ticket, attempt, failure, &mut reservation)?,
            }
        }
        Box::pin(self.final_attempt(ticket)).await
    }

    async fn attempt_for(&self, ticket: &Ticket, attempt: Attempt) -> Result<Lease, AttemptFailure> {
        let follows = ticket.relayed_release(attempt);
        match (self.claimed_permit(attempt), follows) {
            (None, None) => self.attempt().await,
            (permit, follows) => Box::pin(self.attempt_with_retry(permit, follows)).await,
        }
    }

    /// Returns the one permit of a semaphore that this attempt asks for. `None` if the attempt covers the whole lock.
    fn claimed_permit(&self, attempt: Attempt) -> Option<u16> {
        match (attempt, self.settings.kind) {
            (Attempt::Claim(number), Kind::Permit(_)) => Some(number),
            _ => None,
        }
    }

    /// Records a failed attempt. Returns the caller's error if the acquire gives up.
    fn refused(
        &mut self,
        ticket: &Ticket,
        attempt: Attempt,
        failure: AttemptFailure,
        reservation: &mut Option<Box<Reservation>>,
    ) -> Result<(), AcquireError> {
        if failure.is_held() {
            self.contended();
        }
        let mut gives_up = self.next_attempt(&failure).is_none();
        if self.claimed_permit(attempt).is_some() {
            // The refusal of one permit says nothing about the others. If the time is up, a final search follows.
            gives_up &= !self.retry.is_over();
        } else {
            ticket.share(&failure, &self.retry);
        }
        if !gives_up && failure.votes.barrier() == Some(Barrier::Readers) {
            // Keep new readers out, so that they cannot starve this writer (B7).
            let new = || Reservation::new(&self.context, &self.cleanup, self.key.clone(), &self.settings);
            reservation.get_or_insert_with(|| Box::new(new())).renew();
        }
        ticket.refused(&failure, &self.retry, gives_up);
        if gives_up {
            return Err(self.failed(failure));
        }
        Ok(())
    }

    /// Ends a wait whose time is up, with a recent failure of the queue or with an attempt of its own.
    async fn final_attempt(&mut self, ticket: &Ticket) -> Result<Lease, AcquireError> {
        if let Some(shared) = ticket.time_out(&self.retry, self.settings.node_budget).await {
            return Err(self.failed(shared.failure_now()));
        }
        let failure = match self.attempt().await {
            Ok(lease) => return Ok(lease),
            Err(failure) => failure,
        };
        let _ = self.retry.next_attempt(failure.quorum_reachable(), 0);
        ticket.share(&failure, &self.retry);
        Err(self.failed(failure))
    }
}
