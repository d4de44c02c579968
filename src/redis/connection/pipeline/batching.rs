//! Decides whether a request waits for other tasks' requests, although the connection could take it at once (T2).

use std::thread::{self, ThreadId};
use std::time::Duration;

use tokio::time::Instant;

use super::window::MIN_BATCHES;
use crate::node::OwnerToken;
use crate::request::Request;

/// How long after two locks have overlapped the client counts as busy. In a quieter client, a request would wait for nothing.
const BUSY_FOR: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Batching {
    /// The number of requests in the last batch.
    pub(super) last_size: usize,
    /// The thread on which the connection's task has last run.
    pub(super) driver_thread: Option<ThreadId>,
    /// The owner of the latest acquire, until its release.
    latest_owner: Option<OwnerToken>,
    busy_until: Option<Instant>,
    has_deferred: bool,
}

impl Batching {
    /// Takes note of a new request, and returns whether the request waits.
    pub(super) fn defers(&mut self, request: &Request, now: Instant) -> bool {
        // Another client may be parked behind a release that hands over, and the lock would be idle meanwhile.
        let is_deferred = request.may_wait_for_batch
            && !request.hands_over()
            && Some(now) < self.busy_until
            && self.driver_thread == Some(thread::current().id());
        self.has_deferred |= is_deferred;
        if let Some(deletion) = request.deletion() {
            self.latest_owner.take_if(|owner| *owner == deletion.owner);
        } else if let Some(acquire) = request.acquire().filter(|_| request.may_wait_for_batch) {
            let earlier = self.latest_owner.replace(acquire.owner);
            if earlier.is_some_and(|owner| owner != acquire.owner) {
                self.busy_until = Some(now + BUSY_FOR);
            }
        }
        is_deferred
    }

    /// Returns whether batches may form only because requests are deferred. Other requests must then not wait for the next batch.
    pub(super) fn is_due_to_deferral(&self) -> bool {
        // More requests than this would fill the connection's window, and form a batch behind it.
        self.has_deferred && self.last_size <= MIN_BATCHES + 1
    }
}
