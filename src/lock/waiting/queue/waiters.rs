//! The tasks of this process that wait in one queue, oldest first, and their attempt in flight.

use std::collections::VecDeque;
use std::task::Waker;

use tokio::time::Instant;

use super::vacancies::Vacancy;

/// Identifies a waiter, and orders waiters by their arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(super) since: Instant,
    number: u64,
}

/// Why a waiter asks the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Attempt {
    /// The state of the lock is unknown. For a semaphore, the waiter searches all permits.
    Poll,
    /// This permit was released, and this process is next. A lock is the permit 0.
    Claim(u16),
    /// An older reader of this queue was admitted, so this reader is probably admitted, too (B8).
    Follow,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    InLine,
    /// A reader that may make an [`Attempt::Follow`].
    Admitted,
    Following,
    /// The waiter's time is up, and it waits only for a result to report.
    Late,
}

struct Waiter {
    position: Position,
    role: Role,
    waker: Option<Waker>,
}

/// A poll or a claim that the nodes have not answered yet.
pub(super) struct InFlight {
    pub(super) position: Position,
    pub(super) attempt: Attempt,
    /// The vacancy that the attempt asks for.
    pub(super) vacancy: Option<Vacancy>,
}

#[derive(Default)]
pub(super) struct Waiters {
    line: VecDeque<Waiter>,
    joined: u64,
    /// One at a time, also for permits. Claims in parallel would be granted together, and so be released together again, which makes
    /// every hand-over wait for all others.
    in_flight: Option<InFlight>,
    /// The late waiter that asks the nodes for all late waiters.
    final_attempt: Option<Position>,
    /// The tasks to wake once the queue's mutex is unlocked.
    woken: Vec<Waker>,
}

impl Waiters {
    pub(super) fn is_empty(&self) -> bool {
        self.line.is_empty()
    }

    pub(super) fn join(&mut self, since: Instant) -> Position {
        self.joined += 1;
        let position = Position {
            since,
            number: self.joined,
        };
        let index = self.line.partition_point(|waiter| waiter.position < position);
        let waiter = Waiter {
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
        if self.final_attempt == Some(position) {
            self.final_attempt = None;
            self.wake_all(Role::Late, Role::Late);
        }
    }

    /// Returns the oldest waiter that is not already claiming or following.
    pub(super) fn head(&self) -> Option<Position> {
        let mut in_line = self.line.iter().filter(|waiter| waiter.role == Role::InLine);
        let head = in_line.find(|waiter| !self.is_claiming(waiter.position))?;
        Some(head.position)
    }

    fn is_claiming(&self, position: Position) -> bool {
        self.in_flight()
            .is_some_and(|asked| asked.position == position && asked.attempt != Attempt::Poll)
    }

    pub(super) fn in_flight(&self) -> Option<&InFlight> {
        self.in_flight.as_ref()
    }

    pub(super) fn begin_attempt(&mut self, attempt: InFlight) {
        debug_assert!(self.in_flight.is_none());
        self.in_flight = Some(attempt);
    }

    /// Returns the poll or the claim that this waiter has made, if any.
    pub(super) fn end_attempt(&mut self, position: Position) -> Option<InFlight> {
        self.in_flight.take_if(|asked| asked.position == position)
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
