//! The tasks of this client that wait in one queue, oldest first.

use std::collections::VecDeque;
use std::task::Waker;
use std::time::Duration;

use tokio::time::Instant;

use crate::options::MAX_HEAD_START;

/// Identifies a waiter, and orders waiters by their arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    /// `since`, less the head start. All ranks are later by the longest head start, because an `Instant` may not reach back that far.
    rank: Instant,
    number: u64,
    pub(super) since: Instant,
    /// `since`, less the head start, in microseconds of the nodes' time.
    pub(super) arrival: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    InLine,
    /// The task is passed over until it is polled again.
    Absent,
    /// A reader that may follow the admitted reader with this arrival (B8).
    Admitted(u64),
    /// The task's attempt is in flight, and the others do not wait for it.
    Asking,
    /// As `Asking`, for a head that was passed over. Its attempt has an entry.
    Overdue,
    /// The task's time is up, and it waits only for a result to report.
    Late,
}

struct WaitingTask {
    position: Position,
    role: Role,
    waker: Option<Waker>,
}

#[derive(Default)]
pub(super) struct Waiters {
    line: VecDeque<WaitingTask>,
    joined: u64,
    /// The late waiter that asks the nodes for all late waiters.
    final_attempt: Option<Position>,
    /// The tasks to wake once the queue's mutex is unlocked.
    woken: Vec<Waker>,
}

impl Waiters {
    pub(super) fn len(&self) -> usize {
        self.line.len()
    }

    pub(super) fn join(&mut self, since: Instant, head_start: Duration, arrival: u64) -> Position {
        self.joined += 1;
        let position = Position {
            rank: since + MAX_HEAD_START.saturating_sub(head_start),
            since,
            number: self.joined,
            arrival,
        };
        let index = self.line.partition_point(|waiter| waiter.position < position);
        let waiter = WaitingTask {
            position,
            role: Role::InLine,
            waker: None,
        };
        self.line.insert(index, waiter);
        position
    }

    pub(super) fn leave(&mut self, position: Position) {
        if let Some(index) = self.index(position) {
            self.line.remove(index);
        }
        // An uncontended lock's queue lives as long as the lease, and needs no room for waiters.
        if self.joined == 1 {
            self.line.shrink_to_fit();
        }
        if self.final_attempt == Some(position) {
            self.final_attempt = None;
            self.wake_all(Role::Late, Role::Late);
        }
    }

    pub(super) fn head(&self) -> Option<Position> {
        let head = self.line.iter().find(|waiter| waiter.role == Role::InLine)?;
        Some(head.position)
    }

    /// Returns whether this waiter may make the final attempt. If not, the waiter is woken when the one in flight has ended.
    pub(super) fn begin_final_attempt(&mut self, position: Position) -> bool {
        *self.final_attempt.get_or_insert(position) == position
    }

    pub(super) fn role(&self, position: Position) -> Option<Role> {
        Some(self.line[self.index(position)?].role)
    }

    pub(super) fn set_role(&mut self, position: Position, role: Role) {
        if let Some(index) = self.index(position) {
            self.line[index].role = role;
        }
    }

    pub(super) fn set_waker(&mut self, position: Position, waker: &Waker) {
        if let Some(index) = self.index(position) {
            self.line[index].waker = Some(waker.clone());
        }
    }

    pub(super) fn wake(&mut self, position: Position) {
        if let Some(index) = self.index(position) {
            self.woken.extend(self.line[index].waker.take());
        }
    }

    /// Wakes all waiters with the role `old`, and gives them the role `new`.
    pub(super) fn wake_all(&mut self, old: Role, new: Role) {
        for waiter in self.line.iter_mut().filter(|waiter| waiter.role == old) {
            waiter.role = new;
            self.woken.extend(waiter.waker.take());
        }
    }

    pub(super) fn take_woken(&mut self) -> Vec<Waker> {
        std::mem::take(&mut self.woken)
    }

    fn index(&self, position: Position) -> Option<usize> {
        self.line
            .binary_search_by_key(&position, |waiter| waiter.position)
            .ok()
    }
}
