//! Admits fewer calls while the runtime is behind with its tasks (O8). This file has no I/O, and reads no clock.

use std::time::Duration;

use tokio::time::Instant;

use super::backlog::OFFER_LIFE;
use super::room::Room;
use crate::protocol::load_limit::LIMIT_IN_FLOOD;
use crate::sys::runtime::{GlobalQueue, WORKER_QUEUE};

/// A runtime that keeps up can have many tasks in its queue for a moment, so a small `max_waiting_calls` is no bound for that queue.
const MIN_BOUND: usize = 100_000;
/// With fewer new acquires waiting, the runtime's queue probably has tasks that take no locks. Lower limits
/// would then only slow the locks down.
const MIN_NEW_ACQUIRES: usize = 10_000;
/// Tasks arrive in waves, and the calls that are admitted between two waves would overflow with the next one.
const AFTERMATH: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct Flood {
    lowers_limits_until: Option<Instant>,
    /// `None` unless the runtime's queue had more tasks than may wait, at the latest look.
    ration: Option<Ration>,
}

/// How many more calls may be admitted until a time. That time is as far ahead as the driver sleeps at most.
struct Ration {
    left: isize,
    until: Instant,
}

impl Flood {
    pub(super) fn exceeds_bound(&self) -> bool {
        self.ration.is_some()
    }

    /// Returns whether [`exceeds_bound`](Self::exceeds_bound) needs a new look at the queue.
    pub(super) fn is_outdated(&self, now: Instant) -> bool {
        self.ration.as_ref().is_some_and(|ration| ration.until <= now)
    }

    /// Returns whether no call may be admitted now, however much room the nodes have.
    pub(super) fn is_paused(&self, now: Instant) -> bool {
        self.ration
            .as_ref()
            .is_some_and(|ration| ration.left <= 0 && now < ration.until)
    }

    /// Returns how many requests may be admitted now, while this many `new_acquires` wait.
    pub(super) fn usable(
        &mut self,
        room: Room,
        queue: GlobalQueue,
        new_acquires: usize,
        max_waiting: usize,
        now: Instant,
    ) -> isize {
        let has_long_backlog = new_acquires >= MIN_NEW_ACQUIRES.min(max_waiting);
        if has_long_backlog && queue.takes_overflow && queue.tasks > WORKER_QUEUE {
            self.lowers_limits_until = Some(now + AFTERMATH);
        }
        let requests = if self.lowers_limits_until > Some(now) {
            room.requests_in_flood
        } else {
            room.requests
        };
        // Without connections, an admitted call fails at once, which costs less than a wait.
        if queue.tasks <= max_waiting.max(MIN_BOUND) || room.quorum_replied.is_none() {
            self.ration = None;
            return requests;
        }
        self.ration.take_if(|ration| ration.until <= now);
        let ration = self.ration.get_or_insert(Ration {
            left: LIMIT_IN_FLOOD as isize,
            until: now + OFFER_LIFE,
        });
        requests.min(ration.left)
    }

    pub(super) fn count_admissions(&mut self, calls: usize) {
        if let Some(ration) = &mut self.ration {
            ration.left -= calls as isize;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn room(now: Instant) -> Room {
        Room {
            requests: 500,
            requests_in_flood: 200,
            quorum_replied: Some(now),
            ..Room::default()
        }
    }

    fn usable(flood: &mut Flood, tasks: usize, takes_overflow: bool, now: Instant) -> isize {
        let queue = GlobalQueue {
            tasks,
            takes_overflow,
        };
        flood.usable(room(now), queue, 10, 10, now)
    }

    #[test]
    fn the_limits_are_lowered_only_behind_10_000_new_acquires_or_a_smaller_bound() {
        let now = Instant::now();
        let queue = GlobalQueue {
            tasks: 3_000,
            takes_overflow: true,
        };
        for (new_acquires, max_waiting, requests) in [
            (9_999, 1_000_000, 500),
            (10_000, 1_000_000, 200),
            (99, 100, 500),
            (100, 100, 200),
            (0, 0, 200),
        ] {
            let usable = Flood::default().usable(room(now), queue, new_acquires, max_waiting, now);
            assert_eq!(usable, requests, "{new_acquires} of {max_waiting}");
        }
    }

    #[test]
    fn only_a_long_queue_that_takes_the_overflow_lowers_the_limits() {
        let (flood, now) = (&mut Flood::default(), Instant::now());
        assert_eq!(usable(flood, WORKER_QUEUE, true, now), 500);
        assert_eq!(usable(flood, 100_000, false, now), 500);
        assert_eq!(usable(flood, 100_000, true, now), 200);
        assert_eq!(usable(flood, 0, true, now + AFTERMATH / 2), 200);
        assert_eq!(usable(flood, 0, true, now + AFTERMATH), 500);
    }

    #[test]
    fn beyond_the_bound_all_looks_share_one_ration() {
        let (flood, now) = (&mut Flood::default(), Instant::now());
        assert_eq!(usable(flood, 100_001, false, now), 96);
        flood.count_admissions(1);
        assert_eq!(usable(flood, 100_001, false, now + OFFER_LIFE / 2), 95);
        flood.count_admissions(95);
        assert!(flood.exceeds_bound() && flood.is_paused(now + OFFER_LIFE / 2));

        let later = now + OFFER_LIFE;
        assert!(flood.is_outdated(later) && !flood.is_paused(later));
        assert_eq!(usable(flood, 100_001, false, later), 96);
        assert_eq!(usable(flood, 100_000, false, later), 500);
        assert!(!flood.exceeds_bound());
    }

    #[test]
    fn nodes_without_connections_have_no_ration() {
        let queue = GlobalQueue {
            tasks: usize::MAX,
            takes_overflow: false,
        };
        let mut flood = Flood::default();
        flood.usable(Room::default(), queue, 0, 0, Instant::now());
        assert!(!flood.exceeds_bound());
    }
}
