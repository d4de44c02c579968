//! Decides whether a request waits for other tasks' requests, although the connection could take it at once (T2).

use std::thread::{self, ThreadId};

use super::window::MIN_BATCHES;
use crate::node::OwnerToken;
use crate::request::Request;

/// After this many locks in a row without an overlap, the client has only one caller, for whom a wait is pure loss.
const LONE_LOCKS: u8 = 8;

#[derive(Default)]
pub(super) struct Batching {
    /// The number of requests in the last batch.
    pub(super) last_size: usize,
    /// The thread on which the connection's task has last run.
    pub(super) driver_thread: Option<ThreadId>,
    /// The owner of the latest acquire, until its release.
    latest_owner: Option<OwnerToken>,
    /// Counts down from `LONE_LOCKS` after two locks have overlapped.
    locks_left: u8,
}

impl Batching {
    /// Takes note of a new request, and returns whether the request waits.
    pub(super) fn defers(&mut self, request: &Request) -> bool {
        if request.deletion().is_some() {
            self.latest_owner.take_if(|owner| Some(*owner) == request.owner());
        } else if request.may_wait_for_batch {
            self.locks_left = match self.latest_owner {
                Some(_) => LONE_LOCKS,
                None => self.locks_left.saturating_sub(1),
            };
            self.latest_owner = request.owner();
        }
        request.may_wait_for_batch
            && self.locks_left > 0
            && self.driver_thread == Some(thread::current().id())
    }

    /// Returns whether batches form only because requests are deferred. Other requests must then not wait for the next batch.
    pub(super) fn is_by_choice(&self) -> bool {
        // More requests than this would fill the connection's window, and form a batch behind it.
        self.locks_left > 0 && self.last_size <= MIN_BATCHES + 1
    }
}
