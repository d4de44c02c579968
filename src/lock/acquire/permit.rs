//! Acquires one permit of a semaphore (B9, B10).
//!
//! Permits are numbered, and a quorum must grant the same number. A node that refuses a number suggests the next free one.

use std::sync::Arc;

use super::failure::{AttemptFailure, SharedFailure};
use super::{Acquire, forget_outage};
use crate::error::AcquireError;
use crate::lock::lease::Lease;
use crate::lock::waiting::{PermitWaiter, Ticket};
use crate::node::ControlMessage;
use crate::protocol::group::{Barrier, distance};

impl Acquire {
    /// Follows the nodes' suggestions until a permit is granted, or the search has gone around all permit numbers once.
    pub(super) async fn search_permit(&self, limit: u16) -> Result<Lease, AttemptFailure> {
        let mut wanted = None;
        let mut skipped = 0;
        loop {
            let (asked, outcome) = self.ask_for_permit(wanted).await;
            let barrier = outcome.as_ref().err().and_then(|failure| failure.votes.barrier());
            let Some(Barrier::Permit {
                next_free: Some(next),
            }) = barrier
            else {
                return outcome;
            };
            skipped += distance(asked, next, limit);
            if skipped >= limit {
                return outcome;
            }
            wanted = Some(next);
        }
    }

    /// Makes an attempt for the `wanted` permit, or for one that is probably free. Also returns the permit's number.
    async fn ask_for_permit(&self, wanted: Option<u16>) -> (u16, Result<Lease, AttemptFailure>) {
        let chosen = self.queues.choose_permit(self.queue_id(), wanted);
        let number = chosen.number;
        (
            number,
            self.attempt_with_retry(|owner| owner.with_permit(number)).await,
        )
    }

    /// Waits for a permit as the head of this process's queue.
    pub(super) async fn wait_for_permit(
        &mut self,
        ticket: &Ticket<Arc<SharedFailure>>,
    ) -> Result<Lease, AcquireError> {
        let context = self.context.clone();
        let mut head = PermitWaiter::new(ticket, &context);
        loop {
            let offered = head.wait(&self.retry).await;
            let outcome = match offered {
                Some(number) => self.ask_for_permit(Some(number)).await.1,
                None => self.attempt().await,
            };
            let failure = match outcome {
                Ok(lease) => {
                    match offered {
                        None => head.found(),
                        Some(number) if head.was_named_for(number) => {
                            lease.send_control_message(ControlMessage::Taken)
                        }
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
            let retry_at = self.next_attempt(&failure);
            // Share only the result of a full search: a refusal of one permit says nothing about the others.
            if offered.is_none() {
                self.share(ticket, &failure);
            }
            match retry_at {
                Some(retry_at) => head.refused(
                    offered.is_none(),
                    &failure.votes,
                    failure.round_trip,
                    retry_at,
                    &self.retry,
                ),
                // The time is up, but only one permit was tried. Loop once more for a full search.
                None if offered.is_some() && self.retry.is_over() => {}
                None => return Err(self.failed(failure)),
            }
        }
    }
}
