//! Acquires one permit of a semaphore (B9, B10).

use std::sync::Arc;

use super::failure::{AttemptFailure, SharedFailure};
use super::{Acquire, forget_outage};
use crate::error::AcquireError;
use crate::lock::lease::Lease;
use crate::lock::waiting::{PermitWaiter, Ticket};
use crate::node::ControlMessage;
use crate::protocol::group::{Barrier, distance};

impl Acquire {
    /// Asks for one permit after the other, as the nodes name them, until none is left that may be free on a quorum.
    pub(super) async fn search_permit(&self, limit: u16) -> Result<Lease, AttemptFailure> {
        let (mut wanted, mut gone) = (None, 0);
        loop {
            let (asked, outcome) = self.ask_for_permit(wanted).await;
            let barrier = outcome.as_ref().err().and_then(|failure| failure.votes.barrier());
            let Some(Barrier::Permit {
                next_free: Some(next),
            }) = barrier
            else {
                return outcome;
            };
            gone += distance(asked, next, limit);
            if gone >= limit {
                return outcome;
            }
            wanted = Some(next);
        }
    }

    /// Asks for this permit, or for a guessed one. Returns its number, too.
    async fn ask_for_permit(&self, wanted: Option<u16>) -> (u16, Result<Lease, AttemptFailure>) {
        let chosen = self.queues.choose_permit(self.queue_id(), wanted);
        let number = chosen.number;
        (
            number,
            self.attempt_twice(|owner| owner.with_permit(number)).await,
        )
    }

    /// Asks for permits as the first waiter of the queue.
    pub(super) async fn wait_for_permit(
        &mut self,
        ticket: &Ticket<Arc<SharedFailure>>,
    ) -> Result<Lease, AcquireError> {
        let context = self.context.clone();
        let mut front = PermitWaiter::new(ticket, &context);
        loop {
            let offered = front.wait(&self.retry).await;
            let outcome = match offered {
                Some(number) => self.ask_for_permit(Some(number)).await.1,
                None => self.attempt().await,
            };
            let failure = match outcome {
                Ok(lease) => {
                    match offered {
                        None => front.found(),
                        Some(number) if front.was_named_for(number) => lease.say(ControlMessage::Taken),
                        Some(_) => {}
                    }
                    forget_outage(ticket);
                    return Ok(lease);
                }
                Err(failure) => failure,
            };
            if failure.is_held() {
                self.contended();
            }
            let poll = self.next_attempt(&failure);
            // Only a search shows that no permit is free.
            if offered.is_none() {
                self.share(ticket, &failure);
            }
            match poll {
                Some(poll) => front.refused(
                    offered.is_none(),
                    &failure.votes,
                    failure.round_trip,
                    poll,
                    &self.retry,
                ),
                None if offered.is_some() && self.retry.is_over() => {}
                None => return Err(self.failed(failure)),
            }
        }
    }
}
