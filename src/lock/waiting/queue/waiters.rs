//! The tasks of this client that wait in one queue, in the order in which they ask.

use std::collections::VecDeque;
use std::task::Waker;
use std::time::Duration;

use tokio::time::Instant;

use crate::lock::waiting::retry::Retry;
use crate::options::MAX_HEAD_START;
use crate::protocol::patience::{PassedOver, Patience};

/// Identifies a waiter, and orders waiters by their arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    /// `since`, less the head start. All ranks are later by the longest head start, because an `Instant` may not reach back that far.
    rank: Instant,
    number: u64,
    pub(crate) since: Instant,
    /// `since`, less the head start, in microseconds of the nodes' time.
    pub(super) arrival: u64,
}

impl Position {
    fn head_start(self) -> Duration {
        MAX_HEAD_START - (self.rank - self.since)
    }
}

/// What a queue needs to know of a call that joins it.
#[derive(Clone, Copy)]
pub(crate) struct Caller {
    since: Instant,
    pub(super) head_start: Duration,
    pub(super) arrival: u64,
    pub(crate) within: Duration,
    holds_other_locks: bool,
}

impl Caller {
    pub(crate) fn new(retry: &Retry, arrival: u64) -> Caller {
        Caller {
            since: retry.deadline.started(),
            head_start: retry.head_start,
            arrival,
            within: retry.deadline.within(),
            holds_other_locks: retry.holds_other_locks,
        }
    }

    pub(super) fn position(&self, number: u64) -> Position {
        Position {
            rank: self.since + MAX_HEAD_START.saturating_sub(self.head_start),
            since: self.since,
            number,
            arrival: self.arrival,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    InLine,
    /// The task is skipped until it is polled again.
    Absent,
    /// A reader that may ask at once, because the reader with this arrival has got the lock (B8).
    FollowsReader(u64),
    /// A task that may ask at once for this permit, which a task of its client has released (B13).
    FollowsHolder(u16),
    /// The task's attempt is in flight, and the others do not wait for it.
    BesideHead,
    /// As `BesideHead`, for a head that was skipped. Its attempt has an entry.
    Overdue,
    /// The task's time is up, and it waits only for a result to report.
    Late,
}

struct WaitingTask {
    position: Position,
    /// How long the task waits before it gives up by itself.
    within: Duration,
    holds_other_locks: bool,
    role: Role,
    waker: Option<Waker>,
}

#[derive(Default)]
pub(super) struct Waiters {
    line: VecDeque<WaitingTask>,
    /// The first position in `line` with the role `InLine`. A search for it would pass all tasks whose time is up, at each of their polls.
    head: Option<Position>,
    /// The further positions with that role. They are separate, so that an uncontended acquire allocates nothing for them.
    behind_head: VecDeque<Position>,
    /// The tasks that have left the line for a while, because they are about to be cancelled (O7). All have the same head start.
    passed_over: PassedOver<Instant, Position, WaitingTask>,
    /// The callers' patience, if tasks were passed over since the driver last asked.
    overload: Option<Duration>,
    joined: u64,
    /// The late waiter that asks the nodes for all late waiters.
    final_attempt: Option<Position>,
    /// The tasks to wake once the queue's mutex is unlocked.
    woken: Vec<Waker>,
}

impl Waiters {
    pub(super) fn len(&self) -> usize {
        self.line.len() + self.passed_over.len()
    }

    pub(super) fn join(&mut self, caller: Caller) -> Position {
        self.joined += 1;
        let position = caller.position(self.joined);
        self.insert(WaitingTask {
            position,
            within: caller.within,
            holds_other_locks: caller.holds_other_locks,
            role: Role::InLine,
            waker: None,
        });
        self.keep_a_head();
        position
    }

    pub(super) fn leave(&mut self, position: Position) {
        self.remove(position);
        self.passed_over.remove(position);
        self.keep_a_head();
        // The queue lives as long as the lease, and a lock with a single local caller needs no room for
        // waiters.
        if self.joined == 1 {
            self.line.shrink_to_fit();
        }
        if self.final_attempt == Some(position) {
            self.final_attempt = None;
            let late = self.line.iter_mut().filter(|waiter| waiter.role == Role::Late);
            self.woken.extend(late.filter_map(|waiter| waiter.waker.take()));
        }
    }

    pub(super) fn head(&self) -> Option<Position> {
        self.head
    }

    /// Returns the second task in line.
    pub(super) fn behind_head(&self) -> Option<Position> {
        self.behind_head.front().copied()
    }

    /// Passes over the tasks that are about to be cancelled, and gives their places back to those that have
    /// outlived the callers' patience.
    ///
    /// A task yields only to a task with at least the same head start (W11), and a multi-lock does not yield
    /// while it holds other resources (C4).
    pub(super) fn reorder(&mut self, patience: &Patience<Instant>, now: Instant) {
        let estimate = patience.estimate(now);
        while let Some(position) = self.passed_over.due(estimate, now) {
            self.restore(position);
        }
        let Some(estimate) = estimate else { return };
        let Some(old_head) = self.head() else { return };
        let head_start = self.passed_over.youngest().unwrap_or(old_head).head_start();
        // With a short head start, a younger head would fall behind other clients' tasks that have none.
        let is_protected = !head_start.is_zero() && head_start < 2 * estimate.patience;
        // Each new head costs a request, so several tasks are passed over together.
        if is_protected || now < old_head.since + estimate.last_chance() {
            return;
        }
        let passed_over_before = self.passed_over.len();
        while let Some(head) = self.head().filter(|head| head.head_start() == head_start)
            && let Some(index) = self.index(head)
            && !self.line[index].holds_other_locks
            && let Some(until) = estimate.pass_over_until(head.since, self.line[index].within, now)
            && let Some(task) = self.remove(head)
        {
            self.passed_over.insert(head, task, until);
        }
        self.keep_a_head();
        if self.passed_over.len() > passed_over_before {
            self.overload = Some(estimate.patience);
        }
    }

    pub(super) fn take_overload(&mut self) -> Option<Duration> {
        self.overload.take()
    }

    /// Returns when the next task that is passed over gets its place back.
    pub(super) fn next_return(&self) -> Option<Instant> {
        self.passed_over.next_return()
    }

    /// Restores a task if the lock would otherwise idle, or go to a task with a smaller head start.
    fn keep_a_head(&mut self) {
        if let Some(youngest) = self.passed_over.youngest()
            && self
                .head()
                .is_none_or(|head| head > youngest && head.head_start() < youngest.head_start())
        {
            self.restore(youngest);
        }
    }

    fn restore(&mut self, position: Position) {
        if let Some(task) = self.passed_over.remove(position) {
            self.insert(task);
        }
    }

    fn insert(&mut self, task: WaitingTask) {
        let index = self.line.partition_point(|other| other.position < task.position);
        self.set_in_line(task.position, task.role == Role::InLine);
        self.line.insert(index, task);
    }

    fn remove(&mut self, position: Position) -> Option<WaitingTask> {
        self.set_in_line(position, false);
        self.line.remove(self.index(position)?)
    }

    fn set_in_line(&mut self, position: Position, is_in_line: bool) {
        if self.head == Some(position) {
            if !is_in_line {
                self.head = self.behind_head.pop_front();
            }
        } else if is_in_line && self.head.is_none_or(|head| position < head) {
            if let Some(former) = self.head.replace(position) {
                self.behind_head.push_front(former);
            }
        } else {
            match self.behind_head.binary_search(&position) {
                Ok(index) if !is_in_line => _ = self.behind_head.remove(index),
                Err(index) if is_in_line => self.behind_head.insert(index, position),
                _ => {}
            }
        }
    }

    /// Returns whether this waiter may make the final attempt. If not, the waiter is woken when the one in flight has ended.
    pub(super) fn begin_final_attempt(&mut self, position: Position) -> bool {
        *self.final_attempt.get_or_insert(position) == position
    }

    pub(super) fn role(&self, position: Position) -> Option<Role> {
        Some(self.line[self.index(position)?].role)
    }

    pub(super) fn set_role(&mut self, position: Position, role: Role) {
        self.restore(position);
        self.change_role(position, role);
        self.keep_a_head();
    }

    fn change_role(&mut self, position: Position, role: Role) {
        if let Some(index) = self.index(position) {
            self.line[index].role = role;
            self.set_in_line(position, role == Role::InLine);
        }
    }

    pub(super) fn set_waker(&mut self, position: Position, waker: &Waker) {
        if let Some(index) = self.index(position) {
            self.line[index].waker = Some(waker.clone());
        } else if let Some(task) = self.passed_over.get_mut(position) {
            task.waker = Some(waker.clone());
        }
    }

    pub(super) fn wake(&mut self, position: Position) {
        if let Some(index) = self.index(position) {
            self.woken.extend(self.line[index].waker.take());
        }
    }

    /// Wakes the first `count` tasks that wait for their turn, including those that are passed over, and gives them this role.
    pub(super) fn wake_line(&mut self, count: usize, role: Role) {
        for _ in 0..count {
            let Some(position) = self.passed_over.youngest() else {
                break;
            };
            self.restore(position);
        }
        for position in Vec::from_iter(self.head.iter().chain(&self.behind_head).copied().take(count)) {
            self.change_role(position, role);
            self.wake(position);
        }
        self.keep_a_head();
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lock::deadline::Deadline;
    use crate::options::Wait;

    /// Returns a line with a task from each millisecond of the last second, whose callers cancel after a second.
    fn reordered(holds_other_locks: bool) -> Waiters {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let (mut waiters, mut patience) = (Waiters::default(), Patience::default());
        for number in 1..=1_000 {
            let deadline = Deadline::new(
                start + Duration::from_millis(number),
                Wait::Forever,
                second,
                second,
            );
            let mut retry = Retry::new(deadline, Default::default(), second, Duration::ZERO);
            retry.holds_other_locks = holds_other_locks;
            waiters.join(Caller::new(&retry, number));
            patience.queue_moved(start + second);
            patience.cancelled(start, Duration::MAX, start + second);
        }
        waiters.reorder(&patience, start + second);
        waiters
    }

    #[test]
    fn finding_the_head_visits_no_task_that_is_passed_over() {
        let waiters = reordered(false);
        let head = waiters.head().unwrap();
        assert_eq!(
            (head.arrival, waiters.index(head), waiters.len()),
            (751, Some(0), 1_000)
        );
    }

    #[test]
    fn the_head_is_the_first_task_in_line_after_any_change() {
        let (mut waiters, mut rng) = (reordered(false), fastrand::Rng::with_seed(1));
        while waiters.len() > 0 {
            let position = waiters.line[rng.usize(..waiters.line.len())].position;
            match rng.u8(..5) {
                0 => waiters.set_role(position, Role::Late),
                1 => waiters.set_role(position, Role::InLine),
                2 => waiters.wake_line(rng.usize(..3), Role::Absent),
                _ => waiters.leave(position),
            }
            let first = waiters.line.iter().find(|task| task.role == Role::InLine);
            assert_eq!(waiters.head(), first.map(|task| task.position));
        }
    }

    #[test]
    fn task_that_holds_other_locks_keeps_its_place() {
        assert_eq!(reordered(true).head().unwrap().arrival, 1);
    }
}
