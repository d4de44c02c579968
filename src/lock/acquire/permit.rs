//! Acquires one permit of a semaphore (B9, B10).
//!
//! Permits are numbered, and a quorum must grant the same number. A node that refuses a number suggests the next free one.

use super::Acquire;
use crate::lock::failure::AttemptFailure;
use crate::lock::lease::Lease;
use crate::lock::waiting::Attempt;
use crate::protocol::group::{Barrier, distance};

impl Acquire {
    /// Follows the nodes' suggestions until a permit is granted, or the search has gone around all permit numbers once.
    pub(super) async fn search_permit(&self, limit: u16, attempt: Attempt) -> Result<Lease, AttemptFailure> {
        let mut wanted = attempt.permit.filter(|permit| *permit < limit);
        let mut skipped = 0;
        loop {
            let search = self.queues.search(&self.queue_id, wanted);
            let outcome = self.attempt_with_retry(Some(search.permit), attempt.queue).await;
            let barrier = outcome.as_ref().err().and_then(|failure| failure.votes.barrier());
            let Some(Barrier::Permit {
                next_free: Some(next),
            }) = barrier
            else {
                return outcome;
            };
            skipped += distance(search.permit, next, limit);
            if skipped >= limit {
                return outcome;
            }
            wanted = Some(next);
        }
    }
}
