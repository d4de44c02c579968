//! Lets in the readers that have piled up behind a writer, who may be more than the lock admits at once (B8, B12).

use std::time::Duration;

use tokio::time::Instant;

use super::refusal::RefusedAttempt;
use crate::protocol::group::MAX_READERS;

/// After this client's waiting readers have begun to enter, other clients' waiting readers may still fill the lock. So a reader that
/// arrives within this time counts as being behind those readers.
const DRAIN_TIME: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct ReaderBacklog {
    /// Whether a writer, or the readers that have waited for a writer, have kept this client's readers out since its last grant.
    is_blocked: bool,
    /// The end of the latest [`DRAIN_TIME`].
    drained_at: Option<Instant>,
    /// How many more readers have found the lock full than have entered since.
    excess: usize,
}

impl ReaderBacklog {
    /// Records the refusal of a reader that goes on waiting.
    pub(super) fn refused(&mut self, refusal: &RefusedAttempt) {
        self.is_blocked |= refusal.is_behind_writer || refusal.has_too_many_readers;
        if refusal.has_too_many_readers {
            self.excess = (self.excess + 1).min(MAX_READERS);
        }
    }

    pub(super) fn served(&mut self, now: Instant) {
        self.excess = self.excess.saturating_sub(1);
        if std::mem::take(&mut self.is_blocked) {
            self.drained_at = Some(now + DRAIN_TIME);
        }
    }

    pub(super) fn last_reader_left(&mut self) {
        (self.is_blocked, self.excess) = (false, 0);
    }

    /// Returns how many readers may follow one that has entered. Otherwise each free place would make all waiting readers ask.
    pub(super) fn followers(&self) -> usize {
        MAX_READERS - self.excess
    }

    /// Returns whether a reader that has waited `since` then is behind a writer, or behind readers that were.
    pub(super) fn includes(&self, since: Instant) -> bool {
        self.is_blocked || self.drained_at > Some(since)
    }

    /// Returns until when the queue must live, even without waiters.
    pub(super) fn needed_until(&self, now: Instant) -> Option<Instant> {
        self.drained_at.filter(|until| *until > now)
    }
}
