//! Which task is the head, when it is woken, and when it is skipped because its future is not polled (W1).

use std::time::Duration;

use tokio::time::Instant;

use super::LocalQueue;
use super::schedule::Signal;
use super::waiters::{Position, Role};
use crate::node::InboxState;

/// After the head was skipped because its future was not polled: how long the other tasks have to show that they are still polled.
pub(super) const TIME_TO_BE_POLLED: Duration = Duration::from_millis(5);

#[derive(Clone, Copy)]
pub(super) enum HeadState {
    Asleep,
    /// The head's attempt has been due since this time, but its future has not been polled yet.
    Woken(Instant),
    /// This task's attempt has been in flight since this time. The queue does not wait for the attempts of followers.
    Asking(Position, Instant),
}

impl LocalQueue {
    /// Returns when the head may ask the nodes. `None` while it is asking, or if nothing is planned.
    pub(super) fn attempt_due_at(&self, now: Instant) -> Option<Instant> {
        if matches!(self.head, HeadState::Asking(..)) {
            return None;
        }
        if self.grants.are_full(self.limit(), now) {
            return self.grants.first_expiry(now);
        }
        self.schedule.next(|signal| match signal {
            Signal::Inbox => self.inbox != InboxState::Closed && self.entry.is_stored(),
            Signal::Channel => self.outsiders.hears_releases(),
        })
    }

    /// Returns whether another task may become the head. A head that has been woken, or is asking, stays,
    /// because a turn belongs to the task whose entry the nodes have woken (W1).
    pub(super) fn may_change_head(&self) -> bool {
        matches!(self.head, HeadState::Asleep) && !self.schedule.is_woken()
    }

    /// A new head does not inherit the arrival time of a task that is passed over, because it would then
    /// starve the patient callers of other clients.
    pub(super) fn choose_head(&mut self, now: Instant) {
        if self.may_change_head() {
            self.waiters.reorder(&self.patience, now);
        }
    }

    pub(super) fn wake_head_if_due(&mut self, now: Instant) {
        let due = self
            .waiters
            .head()
            .filter(|_| self.attempt_due_at(now).is_some_and(|at| at <= now));
        self.head = match (self.head, due) {
            (HeadState::Asleep, Some(_)) => HeadState::Woken(now),
            (HeadState::Woken(_), None) => HeadState::Asleep,
            (state, _) => state,
        };
        if let Some(head) = due {
            self.waiters.wake(head);
        }
    }

    /// Returns the time from which the head's future counts as not being polled, so that the queue skips the head (W1).
    pub(super) fn head_is_overdue_at(&self) -> Option<Instant> {
        match self.head {
            HeadState::Woken(at) => Some(at + 2 * self.turn()),
            HeadState::Asking(_, at) if self.parking.has_claim => {
                Some(self.parking.unseen_since.unwrap_or(at + self.id.request_timeout) + 2 * self.turn())
            }
            HeadState::Asking(_, at) if self.has_several_waiters() || self.is_listening() => {
                Some(at + self.id.request_timeout + 2 * self.turn())
            }
            _ => None,
        }
    }

    /// Skips a head whose future is not polled. Wakes all tasks, and keeps only those in line that are then polled, because many futures
    /// may be stalled together, for example in a paused stream.
    pub(super) fn skip_head(&mut self, now: Instant) {
        if let HeadState::Asking(position, _) = self.head {
            if self.waiters.len() == 1 {
                // The attempt may only be slow, and delays no other task.
                return;
            }
            self.waiters.set_role(position, Role::Overdue);
        }
        self.head = HeadState::Asleep;
        self.waiters.wake_line(usize::MAX, Role::Absent);
        self.schedule.ask_by(now);
        self.schedule.pause_until(now + TIME_TO_BE_POLLED);
    }

    /// Ends the wait for this task's attempt. Returns `false`, and changes nothing, if the queue was not waiting for that attempt.
    pub(super) fn end_attempt(&mut self, position: Position) -> bool {
        let was_awaited = matches!(self.head, HeadState::Asking(asking, _) if asking == position);
        if was_awaited {
            self.head = HeadState::Asleep;
        }
        was_awaited
    }
}
