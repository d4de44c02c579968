//! When a queue asks the nodes although no release was announced (W2, W4).

use std::time::Duration;

use tokio::time::Instant;

use super::timing::TICK;
use crate::lock::keys::reservation::RENEWED_WITHIN;
use crate::node::votes::Votes;
use crate::node::{LONGEST_SLOT, OwnerToken, Reply};
use crate::options::MAX_TTL;
use crate::protocol::group::Barrier;
use crate::protocol::quorum::quorum;

/// A waiter's delays between polls.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Delays {
    /// Where releases may go unannounced.
    pub(crate) backoff: Duration,
    /// Where they are announced, in case an announcement is lost.
    pub(crate) longest: Duration,
}

pub(super) struct Polls {
    /// The last holder that is known.
    pub(super) holder: Option<OwnerToken>,
    /// Until when a released lock is left to unknown waiters.
    pub(super) not_before: Instant,
    /// Whether the lock has a holder that will announce its release.
    is_announced: bool,
    /// When the holder's keys expire, unless it renews them.
    expiry: Option<Instant>,
    /// A poll for a particular reason, such as an interrupted subscription.
    requested: Option<Instant>,
    /// When the nodes last answered.
    answered_at: Instant,
    delays: Delays,
}

impl Polls {
    /// Nothing is known of the lock, so the first poll is due at once.
    pub(super) fn new(now: Instant) -> Polls {
        Polls {
            holder: None,
            not_before: now,
            is_announced: false,
            expiry: None,
            requested: Some(now),
            answered_at: now,
            delays: Delays {
                backoff: Duration::ZERO,
                longest: Duration::ZERO,
            },
        }
    }

    /// Returns when the oldest waiter of all processes polls.
    pub(super) fn due(&self, is_subscribed: bool) -> Option<Instant> {
        let backoff = (!self.is_reliable(is_subscribed)).then(|| self.answered_at + self.delays.backoff);
        let due = [self.requested, self.expiry, backoff]
            .into_iter()
            .flatten()
            .min()?;
        Some(due.max(self.not_before))
    }

    pub(super) fn expiry(&self) -> Option<Instant> {
        self.expiry
    }

    /// Returns when a waiter polls whatever it has heard, because announcements may be forged.
    pub(super) fn latest(&self) -> Instant {
        self.answered_at + self.delays.longest
    }

    /// Returns when that poll is made if nothing is vacant. A vacancy ends in the time that is left, so the poll passes no older waiter.
    pub(super) fn routine(&self) -> Instant {
        self.latest() - (self.delays.longest / 16).min(LONGEST_SLOT)
    }

    /// Records that this process knows the lock's state first-hand, which is as good as a routine poll.
    pub(super) fn restart_routine(&mut self, now: Instant) {
        self.answered_at = now;
    }

    /// Returns whether this queue would hear of the next release.
    pub(super) fn is_reliable(&self, is_subscribed: bool) -> bool {
        self.is_announced && is_subscribed
    }

    pub(super) fn set_delays(&mut self, delays: Delays) {
        self.delays = delays;
    }

    pub(super) fn request(&mut self, at: Instant) {
        self.requested = Some(self.requested.map_or(at, |requested| requested.min(at)));
    }

    pub(super) fn request_after_backoff(&mut self, now: Instant) {
        self.request(now + self.delays.backoff);
    }

    /// Records the start of an attempt whose answer will cover everything that has happened so far.
    pub(super) fn asked(&mut self) {
        self.requested = None;
    }

    pub(super) fn answered(&mut self, is_announced: bool, expiry: Option<Instant>, now: Instant) {
        self.is_announced = is_announced;
        self.expiry = expiry;
        self.answered_at = now;
    }

    /// Records that a lock has a new holder, which makes all earlier reasons to poll obsolete.
    pub(super) fn lock_taken(&mut self, holder: Option<OwnerToken>, expiry: Instant) {
        self.holder = holder;
        self.is_announced = true;
        self.expiry = Some(expiry);
        self.requested = None;
    }

    /// Records that one permit has a new holder. The others may expire earlier.
    pub(super) fn permit_taken(&mut self, expiry: Instant) {
        self.expiry = Some(self.expiry.map_or(expiry, |earlier| earlier.min(expiry)));
    }
}

/// Returns when the refusal in `votes` ends without an announcement. `None` if no known expiry decides that.
pub(super) fn expiry(votes: &Votes, now: Instant) -> Option<Instant> {
    let has_holder = votes.holder().is_some();
    let mut remaining = Vec::new();
    let mut free = 0;
    for vote in votes.of_members() {
        match vote.answer {
            Some(Ok(Reply::Granted { .. })) => free += 1,
            Some(Ok(Reply::Held {
                remaining: Some(left),
                ..
            })) => remaining.push(left.min(MAX_TTL) + TICK),
            // A node that has not answered yet most likely has the holder's key, if there is a holder.
            None if !has_holder => free += 1,
            _ => {}
        }
    }
    remaining.sort_unstable();
    let last_needed = quorum(votes.of_members().len()).checked_sub(free + 1);
    let until_free = last_needed.and_then(|index| remaining.get(index)).copied();
    if votes.barrier() == Some(Barrier::Readers) {
        // The next attempt renews the writer's reservation (B7).
        return Some(now + until_free.map_or(RENEWED_WITHIN, |left| left.min(RENEWED_WITHIN)));
    }
    until_free.map(|left| now + left)
}
