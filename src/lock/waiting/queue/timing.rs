//! The delays of a queue.

use std::time::Duration;

use crate::node::LONGEST_SLOT;

/// The slot of a process with a round trip of zero. It covers the scheduling delays of a busy host.
pub(super) const BASE_SLOT: Duration = Duration::from_millis(40);
/// The length of a run of a process with a round trip of zero. A grant is announced after this time at the latest, so a short hold
/// may need no such announcement. A subscribed process announces its own hand-overs at most this often.
pub(super) const BASE_RUN: Duration = Duration::from_millis(20);
/// The same for a process without subscriptions. It passes other processes' waiters until an announcement finds a listener.
pub(super) const LISTENER_CHECK: Duration = Duration::from_millis(2);
/// Announcements that are not urgent wait this long, so that several causes share one. Less than any slot.
pub(super) const ANNOUNCEMENT_DELAY: Duration = Duration::from_millis(10);
/// A smaller difference in age proves nothing about the order, because announcements take time.
pub(super) const AGE_TOLERANCE: Duration = Duration::from_millis(10);
/// A refused waiter announces itself again if its last announcement is this old, in case that one was lost.
pub(super) const REPEAT_AFTER: Duration = Duration::from_secs(1);
/// A task that waits for a holder in its own process subscribes once its wait or that hold has lasted this long.
pub(super) const SUBSCRIBE_AFTER: Duration = Duration::from_millis(100);
/// Subscriptions outlast the last contention by this time, because a task often asks again soon.
pub(super) const LINGER: Duration = Duration::from_millis(300);
/// An earlier version does not announce that a hand-over within its process has failed. Waiters poll this long after one.
pub(super) const EARLIER_HAND_OVER: Duration = Duration::from_millis(600);
/// Even on a busy lock, all nodes announce a release this often.
pub(super) const FULL_RELEASE_INTERVAL: Duration = Duration::from_millis(500);
/// No relay is used for this time after a roll call.
pub(super) const RELAY_PAUSE: Duration = Duration::from_secs(10);
/// A timer that is later than this shows that the host is overloaded.
pub(super) const STALL: Duration = Duration::from_millis(5);
/// The resolution of expiries.
pub(super) const TICK: Duration = Duration::from_millis(1);

/// Returns how long a process needs from a release until the others have heard of its grant. That is one round trip for the two
/// announcements, and up to two for the attempt.
pub(super) fn slot(round_trip: Duration) -> Duration {
    BASE_SLOT
        .saturating_add(round_trip.saturating_mul(3))
        .min(LONGEST_SLOT)
}

/// Returns how long a process may serve its own tasks out of order. A distant process gains more from that.
pub(super) fn run(round_trip: Duration) -> Duration {
    slot(round_trip) - (BASE_SLOT - BASE_RUN)
}
