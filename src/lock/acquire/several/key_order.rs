//! Acquires a multi-lock's resources in key order, and keeps the earlier ones meanwhile (C4, C5, C8).
//!
//! A busy resource is awaited in its queue. Free resources are taken in *strides*: joint attempts for the
//! next few.

use std::collections::BTreeMap;

use futures_util::stream::{FuturesUnordered, StreamExt};

use super::{AcquireAll, keep_renewed};
use crate::error::AcquireError;
use crate::lock::acquire::LOG_TARGET;
use crate::lock::lease::Lease;
use crate::request::admission::Admission;
use crate::sys::log;

/// A shorter list would save few round trips by strides, and lose one by each stride that is refused.
const MIN_PARTS_FOR_STRIDES: usize = 9;
const FIRST_STRIDE_LENGTH: usize = 2;

impl AcquireAll {
    /// Acquires `part`, which is the first missing one, and then as many of the next parts as are free.
    pub(super) async fn advance_from(&mut self, part: usize) -> Result<(), AcquireError> {
        let failed_attempts = self.retry.attempts();
        self.wait_for(part).await?;
        // After a busy resource, the next ones are probably busy, too, so a stride would only cost a round
        // trip.
        let was_free = |lease: &Lease| lease.attempts() == failed_attempts.saturating_add(1);
        if self.parts.len() >= MIN_PARTS_FOR_STRIDES && self.held.get(&part).is_some_and(was_free) {
            // Boxed, so that the future of a short list is small.
            Box::pin(self.take_strides()).await;
        }
        Ok(())
    }

    /// Waits in the queue of one resource and acquires it. Releases all other leases if one is lost meanwhile.
    pub(super) async fn wait_for(&mut self, number: usize) -> Result<(), AcquireError> {
        for (part, lease) in &self.held {
            if let Some(scope) = &self.parts[*part].in_scope {
                scope.keep_while_waiting(lease.owner());
            }
        }
        let part = &mut self.parts[number];
        part.retry = self.retry.clone();
        part.retry.reset_backoff();
        part.retry.holds_other_locks = !self.held.is_empty();
        let acquired = tokio::select! {
            biased;
            () = renew_until_one_is_lost(&self.held) => None,
            lease = part.attempt_until_granted(None) => Some(lease?),
        };
        self.retry = part.retry.clone();
        match acquired {
            Some(lease) => {
                // The grant shows that a quorum is reachable again.
                self.retry.learn(None);
                self.retry.last_failure = None;
                self.held.insert(number, lease);
            }
            None => self.release_from(0),
        }
        Ok(())
    }

    /// Takes strides that double in length, until one fails. Releases all leases if one is lost meanwhile.
    async fn take_strides(&mut self) {
        let mut length = FIRST_STRIDE_LENGTH;
        while let Some((stride, admission)) = self.next_stride(length) {
            self.share_retry();
            log::trace!(target: LOG_TARGET, resources = stride.len(), "joint attempt in key order began");
            let outcome = tokio::select! {
                biased;
                () = renew_until_one_is_lost(&self.held) => None,
                outcome = self.joint_attempt(&stride, admission) => Some(outcome),
            };
            log::trace!(target: LOG_TARGET, is_granted = matches!(outcome, Some(Ok(_))), "joint attempt in key order ended");
            match outcome {
                Some(Ok(won)) => self.held.extend(won),
                // The single acquire that follows reports a failure that lasts.
                Some(Err(_)) => return,
                None => return self.release_from(0),
            }
            length *= 2;
        }
    }

    /// Returns the parts for the next stride, up to `length`, and their admission. A stride ends before a
    /// resource that this client's tasks hold or wait for (C3).
    ///
    /// `None` after the call's limit, or if there is no room for all requests at once (O2). The caller then
    /// takes the next resource singly, so that a stride never causes `Overloaded`.
    fn next_stride(&self, length: usize) -> Option<(Vec<usize>, Admission)> {
        let next = self.missing().take(length);
        let stride: Vec<usize> = next.take_while(|part| !self.is_busy(*part)).collect();
        if stride.len() < FIRST_STRIDE_LENGTH || self.retry.deadline.has_reached_limit() {
            return None;
        }
        // A stride does not wait for room. Many waiting lists would otherwise crowd out the client's
        // renewals.
        let mut admission = None;
        for parts in self.by_partition(stride.iter().copied()) {
            let control = &self.parts[parts[0]].context.admission;
            admission = Some(control.try_admit_whole(parts.len() as u16)?);
        }
        Some((stride, admission?))
    }
}

/// Never ends if there are no leases. Cancel safe.
async fn renew_until_one_is_lost(leases: &BTreeMap<usize, Lease>) {
    let mut renewals: FuturesUnordered<_> = leases.values().map(keep_renewed).collect();
    if renewals.next().await.is_none() {
        std::future::pending().await
    }
}
