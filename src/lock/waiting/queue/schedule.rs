//! Decides when a waiting client makes its next attempt (W4, W5, W7, W9).
//!
//! Normally the nodes wake the client when its turn comes. But a holder can crash, and a wake-up can be lost, so each refusal also sets a
//! time at which the client asks without a wake-up. The schedule applies to the head of a local queue.

use std::time::Duration;

use tokio::time::Instant;

use super::refusal::{Cause, RefusedAttempt};
use crate::lock::waiting::retry::Delays;
use crate::node::{LONGEST_PAUSE, OwnerToken, SHORTEST_TURN};
use crate::protocol::tie_break;
use crate::request::reservation::RENEWED_WITHIN;

/// The nodes report times in whole milliseconds. A waiter adds this much, so that it does not ask just before an expiry.
pub(crate) const TICK: Duration = Duration::from_millis(1);
/// After one node's wake-up, how long a client waits for wake-ups from a quorum. The wait is short, because the other nodes may be down,
/// or may lack the client's entry.
const WAKE_UP_DELAY: Duration = Duration::from_millis(5);
/// A waiter that asks without a wake-up adds this delay for each older entry that its last attempt has found,
/// so that the waiters do not all ask at once.
pub(super) const STAGGER: Duration = Duration::from_millis(10);
/// The youngest waiter adds `STAGGER` for at most this many entries. That waiter is a backup, and must ask soon if the older waiters
/// have died.
const MOST_AHEAD_OF_BACKUP: u32 = 30;
/// The longest pause of a waiter for which the queue has no room. Each of its attempts makes the nodes read the whole queue.
const PAUSE_WITHOUT_ROOM: Duration = Duration::from_secs(8);

/// The subscription through which a waiter expects to hear of a release. While that subscription works, the waiter does not poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Signal {
    /// The client's own channel, in which the nodes wake only this client.
    Inbox,
    /// The lock's channel, in which every release is announced.
    Channel,
}

#[derive(Default)]
pub(super) struct Schedule {
    /// When to ask at the latest. Until the next attempt, events only move this time earlier.
    due: Option<Instant>,
    /// When to ask if there is no `signal`, or if the client is not subscribed to the signal.
    poll: Option<Instant>,
    signal: Option<Signal>,
    /// The earliest time to ask, even if `due` or `poll` is earlier. For example, a busy client leaves the lock free for a while,
    /// so that an outsider can take it (W8).
    not_before: Option<Instant>,
    delays: Delays,
    /// How much later the next attempt is made, because many contenders wait without a queue (W9).
    contention_delay: Duration,
    /// The nodes that have sent a wake-up since the last attempt began, each with the permit that it has offered.
    woken_by: Vec<(usize, u16)>,
    /// How many nodes must send a wake-up to give this client its turn. Zero until the first refusal.
    quorum: usize,
    /// The permit that this client has released last.
    released: Option<u16>,
    /// When this client has last released the lock, or was told of a release.
    pub(super) last_release: Option<Instant>,
    last_holder: Option<OwnerToken>,
    /// When this waiter has last found the lock free, or with a new holder.
    changed_at: Option<Instant>,
}

impl Schedule {
    /// Returns when to ask. `works` tells whether this client is subscribed to a signal.
    pub(super) fn next(&self, works: impl Fn(Signal) -> bool) -> Option<Instant> {
        let poll = self.poll.filter(|_| !self.signal.is_some_and(works));
        let next = self.due.into_iter().chain(poll).min()?;
        Some(next).max(self.not_before)
    }

    pub(super) fn next_backoff(&self) -> Duration {
        self.delays.next_backoff
    }

    /// Schedules the next attempt for `at`, unless an attempt is due earlier.
    pub(super) fn ask_by(&mut self, at: Instant) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }

    pub(super) fn ask_after_backoff(&mut self, now: Instant) {
        self.ask_by(now + self.delays.backoff + self.contention_delay);
    }

    pub(super) fn pause_until(&mut self, until: Instant) {
        self.not_before = Some(until);
    }

    pub(super) fn set_contention_delay(&mut self, delay: Duration) {
        self.contention_delay = delay;
    }

    /// Returns whether the nodes have stored the entry of the last refused attempt, and so send wake-ups.
    pub(super) fn relies_on_inbox(&self) -> bool {
        matches!(self.signal, Some(Signal::Inbox))
    }

    pub(super) fn has_many_contenders(&self) -> bool {
        !self.contention_delay.is_zero()
    }

    /// Records another client's release that was announced on the lock's channel.
    pub(super) fn heard_release(&mut self, node: usize, permit: u16, now: Instant) {
        self.last_release = Some(now);
        if self.has_many_contenders() {
            return self.ask_by(now + self.contention_delay);
        }
        // Another client has had its turn, so this client need not leave the lock free any longer.
        self.pause_until(now);
        self.woken(node, permit, now);
    }

    pub(super) fn woken(&mut self, node: usize, permit: u16, now: Instant) {
        self.last_release = Some(now);
        self.woken_by.retain(|(other, _)| *other != node);
        self.woken_by.push((node, permit));
        self.ask_by(if self.has_turn() { now } else { now + WAKE_UP_DELAY });
    }

    pub(super) fn is_woken(&self) -> bool {
        !self.woken_by.is_empty()
    }

    pub(super) fn has_turn(&self) -> bool {
        self.quorum > 0 && self.woken_by.len() >= self.quorum
    }

    pub(super) fn end_turn(&mut self) {
        self.woken_by.clear();
    }

    pub(super) fn released(&mut self, permit: u16, now: Instant) {
        self.last_release = Some(now);
        self.released = Some(permit);
        self.ask_by(now);
    }

    /// Records the start of an attempt. That attempt will see each earlier release, so earlier wake-ups need no further attempt.
    /// Returns the permit that is known to be free, if any.
    pub(super) fn asked(&mut self) -> Option<u16> {
        self.due = None;
        let offered = tie_break::first(self.woken_by.drain(..).map(|(_, permit)| permit).collect());
        self.released.take().or(offered.map(|(_, permit)| permit))
    }

    /// Plans the next attempt after a refusal.
    pub(super) fn refused(&mut self, refusal: &RefusedAttempt, delays: Delays, now: Instant) {
        self.delays = delays;
        self.quorum = refusal.quorum;
        if refusal.cause == Cause::Fault {
            // Forget the wake-ups. A failed attempt deletes its keys, which wakes waiters. On overloaded nodes, each failure would
            // otherwise cause the next attempt at once.
            self.asked();
        } else if self.has_turn() {
            self.ask_by(now);
        }
        self.signal = match refusal.cause {
            Cause::Fault => None,
            Cause::Unclear if refusal.is_backup() => None,
            Cause::Outsider => Some(Signal::Channel),
            _ => refusal.is_stored.then_some(Signal::Inbox),
        };
        let ahead = u32::from(refusal.ahead.unwrap_or(0));
        if refusal.holder != self.last_holder || matches!(refusal.cause, Cause::Turn(_)) {
            (self.last_holder, self.changed_at) = (refusal.holder, Some(now));
        }
        if refusal.waits_for_room() {
            // The older waiters watch the holder's expiry and the turns. The pause is random, so that the others do not all ask at once.
            let pause = PAUSE_WITHOUT_ROOM.mul_f64(fastrand::f64());
            self.poll = None;
            return self.ask_by(now + pause.max(delays.backoff).min(PAUSE_WITHOUT_ROOM));
        }
        let (mut poll, mut longest) = (delays.backoff, delays.longest);
        if refusal.is_stored {
            longest = (longest + STAGGER * ahead).min(LONGEST_PAUSE);
            // While the lock changes hands, this waiter's turn is near, and the lock would idle until its next poll.
            if let Some(changed_at) = self.changed_at {
                poll = poll.min(STAGGER * (ahead + 1) + (now - changed_at) / 2);
            }
        }
        if refusal.ahead.is_some() {
            // Many new waiters slow the nodes down. Without this lower bound, each waiter would poll many times before its subscription
            // is confirmed.
            poll = poll.max(2 * refusal.round_trip);
        }
        self.poll = Some(now + poll + self.contention_delay);
        self.ask_by(now + longest);
        // A crashed holder wakes nobody, so ask when the holder's keys expire.
        if let Some(expires_in) = refusal.expires_in {
            let ahead = if refusal.is_last {
                ahead.min(MOST_AHEAD_OF_BACKUP)
            } else {
                ahead
            };
            self.ask_by(now + expires_in + TICK + STAGGER * ahead + self.contention_delay);
        }
        // A writer's reservation expires unless an attempt renews it (B7).
        if refusal.must_reserve {
            self.ask_by(now + RENEWED_WITHIN);
        }
        // The nodes start a reader's turn even if the group is full, and drop the entry when that turn is over (B12).
        if refusal.has_too_many_readers {
            self.ask_after_backoff(now);
        }
        // A backup also asks in case the waiters before it have died (W5).
        match refusal.cause {
            _ if !refusal.is_backup() => {}
            // The lock is free, but no waiter has a turn. This client now makes the nodes start a turn (W6), and asks again in case the
            // woken waiter misses that turn.
            Cause::Turn(Duration::ZERO) => {
                self.ask_by(now + delays.backoff.max(poll).max(SHORTEST_TURN + TICK))
            }
            Cause::Turn(left) => self.ask_by(now + left + TICK),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::MAX_WAITERS;

    const BACKOFF: Duration = Duration::from_millis(200);

    fn behind_full_queue(cause: Cause) -> RefusedAttempt {
        RefusedAttempt {
            cause,
            holder: None,
            expires_in: Some(Duration::from_secs(1)),
            ahead: Some(MAX_WAITERS),
            is_stored: false,
            is_last: true,
            quorum: 2,
            round_trip: Duration::from_millis(1),
            must_reserve: false,
            is_behind_writer: false,
            has_too_many_readers: false,
        }
    }

    /// Returns the shortest and the longest of many pauses after this refusal.
    fn pauses(refusal: &RefusedAttempt, backoff: Duration) -> (Duration, Duration) {
        fastrand::seed(1);
        let delays = Delays {
            backoff,
            next_backoff: backoff,
            longest: 50 * backoff,
        };
        let pauses = [(); 200].map(|()| {
            let (mut schedule, now) = (Schedule::default(), Instant::now());
            schedule.refused(refusal, delays, now);
            schedule.next(|_| true).unwrap() - now
        });
        (*pauses.iter().min().unwrap(), *pauses.iter().max().unwrap())
    }

    #[test]
    fn waiter_without_room_pauses_at_random_between_its_backoff_and_eight_seconds() {
        let turn = Cause::Turn(SHORTEST_TURN);
        for cause in [Cause::Holder, Cause::Outsider, Cause::Unclear, turn] {
            let (shortest, longest) = pauses(&behind_full_queue(cause), BACKOFF);
            assert!((BACKOFF..Duration::from_secs(1)).contains(&shortest), "{cause:?}");
            assert_eq!(longest.as_secs(), 7, "{cause:?}");
        }
        let minute = Duration::from_secs(60);
        assert_eq!(
            pauses(&behind_full_queue(Cause::Holder), minute),
            (PAUSE_WITHOUT_ROOM, PAUSE_WITHOUT_ROOM)
        );
    }

    #[test]
    fn full_queue_delays_no_retry_after_a_fault_and_no_reservation() {
        let reserving = RefusedAttempt {
            must_reserve: true,
            ..behind_full_queue(Cause::Unclear)
        };
        let [fault, unattended] = [Cause::Fault, Cause::Turn(Duration::ZERO)].map(behind_full_queue);
        for refusal in [reserving, fault, unattended] {
            assert_eq!(
                pauses(&refusal, BACKOFF),
                (BACKOFF, BACKOFF),
                "{:?}",
                refusal.cause
            );
        }
    }
}
