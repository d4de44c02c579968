//! One client's waiters for one lock, as a state machine without I/O and without a clock.
//!
//! The first task in line, the *head*, sends requests for all tasks, and this queue decides when. Only its followers (B8, B13) and tasks whose
//! time is up ask beside the head. The head is the oldest task, unless that task is *skipped* because its future is not polled (W1), or
//! *passed over* because it is about to be cancelled (O7). Each node has a queue of its own, with one *entry* for each waiting client.
//! This queue keeps the client's entry in step with the head.
//!
//! A release wakes the oldest entry's client through that client's pub/sub channel, its *inbox*. The nodes then keep the lock free for that
//! client for a short time, its *turn* (W5). A node may also *park* a refused acquire, for the release to execute (P1).
//!
//! | file | job |
//! |---|---|
//! | `first_call.rs` | stands in for the queue while a single call finds the lock free |
//! | `head.rs` | which task is the head, and when it is woken or skipped |
//! | `holding.rs` | grants and releases |
//! | `entry.rs`, `storing.rs` | the client's entry on the nodes, and the requests that change it |
//! | `outsiders.rs` | shares the lock with clients that do not use the nodes' queue |
//! | `schedule.rs` | when the head asks next |
//! | `parking.rs` | what the nodes tell a parked attempt |
//! | `sweeps.rs` | which attempts drop the entries of dead clients |
//! | `contenders.rs` | how many clients wait, if the nodes keep no queue |
//! | `readers.rs` | the readers that have piled up behind a writer |
//! | `permits.rs` | which task asks for a permit that this client has released |
//! | `refusal.rs` | what a failed attempt shows |
//! | `waiters.rs`, `grants.rs` | the tasks that wait, and those that hold |

mod contenders;
mod entry;
mod first_call;
mod grants;
mod head;
mod holding;
mod outsiders;
mod parking;
mod permits;
mod readers;
mod refusal;
mod schedule;
mod storing;
mod sweeps;
#[cfg(test)]
mod tests;
mod waiters;

use std::mem::take;
use std::panic::Location;
use std::task::Waker;
use std::time::Duration;

use tokio::time::Instant;

use super::retry::Delays;
use crate::node::{
    ClientId, Entry, InboxState, LONGEST_TURN, LockEvent, OwnerToken, QueueChange, ReleaseKind,
    SHORTEST_TURN, WaitNotice, WakeUp,
};
use crate::protocol::group::Kind;
use crate::protocol::patience::Patience;
use crate::protocol::validity::default_request_timeout;
use contenders::Contenders;
use entry::ClientEntry;
pub(super) use first_call::FirstCall;
use grants::Grants;
use head::HeadState;
pub(super) use holding::Winner;
use outsiders::Outsiders;
pub(crate) use parking::NodeMessage;
use parking::{PARKED_BEYOND_TURN, Parking};
use readers::ReaderBacklog;
use refusal::Cause;
pub(crate) use refusal::RefusedAttempt;
use schedule::Schedule;
pub(crate) use schedule::TICK;
use sweeps::Sweeps;
pub(super) use waiters::{Caller, Position};
use waiters::{Role, Waiters};

/// A queue remembers other waiters for this long after its last task has gone, because a task often asks again soon.
const LINGER: Duration = Duration::from_millis(50);
/// A task that polls, because its client has no inbox, stores an entry only after this wait. The lock would idle during that task's turn,
/// until the next poll (W7).
const POLLING_TIME_WITHOUT_ENTRY: Duration = Duration::from_millis(200);

/// How a task asks the nodes for the lock. The default bypasses the nodes' queues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct AttemptPlan {
    pub(crate) queue: Option<QueueChange>,
    /// The semaphore permit that is known to be free. An exclusive lock counts as permit 0.
    pub(crate) permit: Option<u16>,
}

/// A request that the queue sends by itself.
pub(super) enum Message {
    ChangeQueue(QueueChange),
    Wait(WaitNotice),
}

/// What never changes about a queue.
#[derive(Clone, Copy)]
pub(super) struct Identity {
    pub(super) client: ClientId,
    pub(super) number: u32,
    pub(super) kind: Kind,
    pub(super) lease_ttl: Duration,
    pub(super) request_timeout: Duration,
}

pub(super) struct LocalQueue {
    id: Identity,
    inbox: InboxState,
    /// The latest round-trip time to the nodes.
    round_trip: Duration,
    waiters: Waiters,
    pub(super) patience: Patience<Instant>,
    readers: ReaderBacklog,
    grants: Grants,
    schedule: Schedule,
    outsiders: Outsiders,
    contenders: Contenders,
    sweeps: Sweeps,
    pub(super) parking: Parking,
    head: HeadState,
    entry: ClientEntry,
    others: OtherWaiters,
    /// When to ask the nodes whether the waiter that this client has woken has missed its turn (W6).
    check_at: Option<Instant>,
    /// Until when new tasks join the line even if it is empty, because other clients may be waiting.
    lingers_until: Option<Instant>,
    /// Until when the queue lives even without tasks, to remember the gaps that a semaphore leaves (B14).
    lives_until: Option<Instant>,
    messages: Vec<Message>,
}

/// What this client knows of other clients that wait for the lock. This knowledge keeps the client from overtaking them (W2).
#[derive(Clone, Copy, PartialEq, Eq)]
enum OtherWaiters {
    Unlikely,
    /// Other clients may have been waiting at the last release.
    Possible,
    /// The nodes' queues have shown other clients since the last release.
    Seen,
}

impl LocalQueue {
    pub(super) fn new(id: Identity, inbox: InboxState) -> LocalQueue {
        LocalQueue {
            id,
            inbox,
            round_trip: Duration::ZERO,
            waiters: Waiters::default(),
            patience: Patience::default(),
            readers: ReaderBacklog::default(),
            grants: Grants::default(),
            schedule: Schedule::default(),
            outsiders: Outsiders::default(),
            contenders: Contenders::default(),
            sweeps: Sweeps::default(),
            parking: Parking::default(),
            head: HeadState::Asleep,
            entry: ClientEntry::default(),
            others: OtherWaiters::Unlikely,
            check_at: None,
            lingers_until: None,
            lives_until: None,
            messages: Vec::new(),
        }
    }

    // Events of waiting tasks.

    pub(super) fn join(&mut self, caller: Caller, now: Instant) -> Position {
        let is_first = self.waiters.head().is_none();
        let position = self.waiters.join(caller);
        let overtakes = !caller.head_start.is_zero() && self.waiters.head() == Some(position);
        if is_first || overtakes {
            self.schedule.ask_by(now);
        }
        if overtakes && let HeadState::Asking(overtaken, _) = self.head {
            // A parked attempt must end, or the next release would grant it the lock (W11).
            self.waiters.wake(overtaken);
        }
        position
    }

    /// Returns whether a task with a head start (a higher priority) has moved ahead of the task whose attempt is in flight (W11).
    pub(super) fn is_head_overtaken(&self) -> bool {
        matches!(self.head, HeadState::Asking(asking, _) if self.waiters.head().is_some_and(|head| head < asking))
    }

    /// Returns the plan for this task's attempt, or `None` if the task must wait until `waker` is woken. A client that
    /// `expects_contention` sends the script at once, because a refused plain `SET` would cost an extra round trip (W10).
    pub(super) fn poll(
        &mut self,
        position: Position,
        waker: &Waker,
        expects_contention: bool,
        now: Instant,
    ) -> Option<AttemptPlan> {
        match self.waiters.role(position) {
            Some(Role::FollowsReader(arrival)) => {
                self.waiters.set_role(position, Role::BesideHead);
                return Some(self.attempt_without_entry(arrival));
            }
            Some(Role::FollowsHolder(permit)) => {
                self.waiters.set_role(position, Role::BesideHead);
                return Some(self.attempt_of_follower(permit));
            }
            Some(Role::Absent) => self.waiters.set_role(position, Role::InLine),
            _ => {}
        }
        if self.waiters.head() != Some(position) || self.attempt_due_at(now).is_none_or(|at| at > now) {
            self.waiters.set_waker(position, waker);
            return None;
        }
        self.head = HeadState::Asking(position, now);
        let entry = self.entry_for(position.arrival);
        let is_starving = self.has_seen_others() && now >= position.since + POLLING_TIME_WITHOUT_ENTRY;
        let enqueues = self.inbox != InboxState::Closed || self.entry.is_stored() || is_starving;
        if self.is_entry_outdated() {
            // Replace the previous head's entry with a separate request. This attempt may be cancelled before it is sent, and the old entry
            // would then stay, because a node removes an entry only if its arrival time matches.
            self.store(Some(entry));
        }
        self.entry.attempt_began(entry, enqueues);
        // A release that is announced on the lock's channel wakes more than one waiter, so a listening client cannot rely on its turn.
        let has_turn = self.schedule.has_turn() && !self.is_listening();
        let may_bypass = has_turn || (self.others == OtherWaiters::Unlikely && !expects_contention);
        let may_park = self.id.kind == Kind::Exclusive && self.inbox != InboxState::Closed && !may_bypass;
        let timeout = self
            .id
            .request_timeout
            .min(default_request_timeout(self.id.lease_ttl));
        let limit = (self.turn() + PARKED_BEYOND_TURN).min(timeout);
        let is_worth_parking = self.parking.attempt_began();
        Some(AttemptPlan {
            queue: Some(QueueChange::Wait {
                entry,
                enqueues,
                sweeps: self.sweeps.attempt_began(enqueues, now),
                may_bypass,
                parks_for: (may_park && is_worth_parking).then_some(limit),
            }),
            permit: self.schedule.asked(),
        })
    }

    /// Returns whether the queue keeps the claim of the attempt with this `entry`. It does not if the task was skipped because its future
    /// was not polled (P10).
    pub(super) fn begin_parking(&mut self, entry: Option<Entry>) -> bool {
        let arrival = entry.map(|entry| entry.arrival);
        let is_head = matches!(self.head, HeadState::Asking(head, _) if Some(head.arrival) == arrival);
        self.parking.has_claim |= is_head;
        is_head
    }

    pub(super) fn end_parking(&mut self, was_parked: bool, inbox: InboxState) {
        self.inbox = inbox;
        if was_parked {
            self.others = OtherWaiters::Seen;
        }
        self.parking.end(was_parked);
    }

    /// Returns the nodes' messages for the parked head, and registers `waker` for the next message.
    pub(super) fn poll_parked(&mut self, waker: &Waker) -> Vec<(usize, NodeMessage)> {
        if let HeadState::Asking(head, _) = self.head {
            self.waiters.set_waker(head, waker);
        }
        self.parking.take_messages()
    }

    /// Returns an attempt that yields to older entries but stores none, and so may run at the same time as the head's attempt.
    pub(super) fn attempt_without_entry(&self, arrival: u64) -> AttemptPlan {
        let change = QueueChange::Wait {
            entry: self.entry_for(arrival),
            enqueues: false,
            sweeps: false,
            may_bypass: false,
            parks_for: None,
        };
        AttemptPlan {
            queue: Some(change),
            permit: None,
        }
    }

    pub(super) fn refused(
        &mut self,
        position: Position,
        refusal: &RefusedAttempt,
        delays: Delays,
        now: Instant,
    ) {
        if self.id.kind == Kind::Reader {
            self.readers.refused(refusal);
        }
        if matches!(refusal.cause, Cause::Turn(_)) {
            self.patience.queue_moved(now);
        }
        if !self.end_attempt(position) {
            self.correct_entry_if_overdue(position);
            self.waiters.set_role(position, Role::InLine);
            return self.schedule.ask_after_backoff(now);
        }
        self.set_round_trip(refusal.round_trip);
        if refusal.ahead.is_some() {
            self.others = OtherWaiters::Seen;
        }
        // A poller's first attempts store no entry, so they do not show whether the nodes would keep one (W7).
        if refusal.is_stored || refusal.ahead.is_some() && !self.entry.is_stored() {
            self.contenders = Contenders::default();
        } else {
            self.contenders.refused_by(refusal.holder, now);
        }
        self.draw_contention_delay(now);
        self.schedule.refused(refusal, delays, now);
        // Nothing announces the end of a gap.
        if let Some(end) = self.grants.gap_end(now) {
            self.schedule.ask_by(end);
        }
        if refusal.is_backup() || matches!(refusal.cause, Cause::Holder) {
            // No separate check is needed: either the lock has a holder again, or the head is a backup, which asks when the turn is over
            // (W5).
            self.check_at = None;
        }
        let notice = self.outsiders.refused(refusal, now);
        self.messages.extend(notice.map(Message::Wait));
        match refusal.cause {
            Cause::Fault => self.store(None),
            Cause::Turn(Duration::ZERO) => self.messages.push(Message::ChangeQueue(QueueChange::Resume)),
            _ if refusal.ahead.is_none() => self.entry.was_not_stored(),
            _ => {}
        }
    }

    /// Takes a task out of the line because its time is up. Returns whether it was the head.
    pub(super) fn time_out(&mut self, position: Position) -> bool {
        let is_head = self.waiters.head() == Some(position);
        self.waiters.set_role(position, Role::Late);
        is_head
    }

    /// Returns whether this timed-out task may make a final attempt. Only one task at a time may, so that many timeouts cause only one
    /// request.
    pub(super) fn poll_final_attempt(&mut self, position: Position, waker: &Waker) -> bool {
        self.waiters.set_waker(position, waker);
        self.waiters.begin_final_attempt(position)
    }

    /// Removes a task that has got the lock (`is_served`), has given up, or was cancelled.
    pub(super) fn leave(&mut self, position: Position, is_served: bool, now: Instant) {
        self.correct_entry_if_overdue(position);
        let was_follower =
            self.has_several_permits() && self.waiters.role(position) == Some(Role::BesideHead);
        self.waiters.leave(position);
        if is_served {
            self.patience.queue_moved(now);
            self.readers.served(now);
        }
        if self.is_unused() {
            self.readers.last_reader_left();
        }
        if (is_served && !was_follower) || self.entry.has_arrival(position.arrival) {
            // The next task does not inherit the turn, because another client's task may have waited longer.
            self.schedule.end_turn();
        }
        if self.end_attempt(position) {
            self.schedule.ask_by(now);
            self.outsiders.stop_waiting(now);
            if is_served && self.id.kind == Kind::Reader {
                self.waiters
                    .wake_line(self.readers.followers(), Role::FollowsReader(position.arrival));
            }
        }
        // Not left to the timer, because the process may be about to exit.
        if self.waiters.head().is_none() {
            self.outsiders.stop_waiting(now);
            self.store(None);
        }
    }

    /// Returns the semaphore permit to ask for: the `wanted` permit, or else one that is probably free (B9).
    ///
    /// The nodes suggest the same permit to all tasks, so a task that `can_wait` passes over a permit that
    /// another task asks for. A task that cannot wait must not miss the last free permit.
    pub(super) fn begin_search(
        &mut self,
        wanted: Option<u16>,
        can_wait: bool,
        random: u16,
        now: Instant,
    ) -> u16 {
        let permit = match wanted {
            Some(permit) if can_wait && self.grants.is_set_aside(permit, now) => {
                self.grants.unused(permit, self.limit(), now)
            }
            Some(permit) => permit,
            None => self.grants.guess(random, self.limit(), now),
        };
        self.grants.begin_search(permit, now + self.id.request_timeout);
        permit
    }

    pub(super) fn end_search(&mut self, permit: u16) {
        self.grants.end_search(permit);
    }

    // Events from the nodes.

    /// Records that a node has reported remaining waiters, in its reply to a release or to a message of this queue.
    pub(super) fn found_waiters(&mut self, check_after: Option<Duration>, now: Instant) {
        self.others = OtherWaiters::Seen;
        self.check_at = self.check_at.max(check_after.map(|after| now + after + TICK));
        self.lingers_until = self.lingers_until.max(Some(now + LINGER));
    }

    /// Records that the announcement of a release has reached subscribers of the lock's channel, who may be waiting (W8).
    pub(super) fn release_was_heard(&mut self, now: Instant) {
        self.outsiders.release_was_heard();
        // The holders of a semaphore's other permits subscribe, too, so subscribers are no reason to queue (B14).
        let until = if self.has_several_permits() {
            &mut self.lives_until
        } else {
            &mut self.lingers_until
        };
        *until = (*until).max(Some(now + LINGER));
    }

    pub(super) fn woken(&mut self, node: usize, wake_up: WakeUp, now: Instant) {
        match wake_up {
            _ if !self.entry.is_stored() => return,
            WakeUp::Turn { permit } => self.schedule.woken(node, permit, now),
            // If the parked attempt has already ended, its claim has deleted the granted key, and the lock is free.
            WakeUp::Grant(_) => self.schedule.woken(node, 0, now),
            WakeUp::Backup { after } if after.is_zero() => self.schedule.ask_by(now),
            WakeUp::Backup { after } => self.schedule.ask_by(now + after + TICK),
        }
        if self.schedule.has_turn() {
            self.patience.queue_moved(now);
        }
        self.sweeps.saw_handover();
        if self.parking.woken(node, wake_up, now)
            && let HeadState::Asking(head, _) = self.head
        {
            self.waiters.wake(head);
        }
    }

    pub(super) fn set_inbox(&mut self, inbox: InboxState) {
        self.inbox = inbox;
    }

    pub(super) fn inbox_changed(&mut self, inbox: InboxState, has_all_nodes: bool, now: Instant) {
        self.parking.expects_subscriptions = !has_all_nodes;
        self.inbox = inbox;
        if inbox != InboxState::Closed {
            // A wake-up may have been missed.
            self.schedule.ask_by(now);
        }
    }

    pub(super) fn channel_changed(&mut self, has_quorum: bool, now: Instant) {
        self.outsiders.set_quorum(has_quorum);
        if has_quorum {
            self.schedule.ask_by(now);
        }
    }

    pub(super) fn heard(&mut self, node: usize, event: LockEvent, now: Instant) {
        self.contenders.heard(event, now);
        match self.outsiders.heard(event) {
            Some((owner, ReleaseKind::Free)) => self.schedule.heard_release(node, self.permit_of(owner), now),
            // Back off instead of asking at once. If attempts fail because of contention, each failure would otherwise trigger more
            // attempts.
            Some(_) => self.schedule.ask_after_backoff(now),
            None => {}
        }
    }

    // Output and time.

    /// Returns the tasks to wake, and the messages to send. Call it after each event.
    pub(super) fn take_output(&mut self, now: Instant) -> (Vec<Waker>, Vec<Message>) {
        self.choose_head(now);
        self.wake_head_if_due(now);
        (self.waiters.take_woken(), take(&mut self.messages))
    }

    /// Returns the age at which callers cancel, if tasks were passed over since the last call (O7).
    pub(super) fn take_overload(&mut self) -> Option<Duration> {
        self.waiters.take_overload()
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) is due next.
    pub(super) fn next_timeout(&self, now: Instant) -> Option<Instant> {
        let head_timeout = match self.head {
            HeadState::Asleep if self.is_entry_outdated() => Some(now),
            HeadState::Asleep => self.waiters.head().and_then(|_| self.attempt_due_at(now)),
            HeadState::Woken(_) | HeadState::Asking(..) => self.head_is_overdue_at(),
        };
        [
            head_timeout,
            self.waiters.next_return().filter(|_| self.may_change_head()),
            self.readers.needed_until(now),
            self.check_at,
            self.lingers_until,
            self.lives_until,
            self.grants.next_leave(),
            self.outsiders.next_timeout(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Does the work that is due by now, and that no waiting task does. An early call has no effect.
    pub(super) fn handle_timeout(&mut self, now: Instant) {
        self.outsiders.handle_timeout(now);
        self.lingers_until.take_if(|until| *until <= now);
        self.lives_until.take_if(|until| *until <= now);
        if self.check_at.take_if(|at| *at <= now).is_some() {
            self.messages.push(Message::ChangeQueue(QueueChange::Check));
        }
        let entries = Vec::from_iter(self.grants.take_due_entries(now));
        self.remove_entries_of_holders(entries);
        if self.head_is_overdue_at().is_some_and(|at| at <= now) {
            // Unsubscribe, or other clients would keep leaving the lock free for a task that is not polled (W8). A later refusal subscribes
            // again.
            self.outsiders.stop_listening();
            if take(&mut self.parking.has_claim) {
                self.store(None);
            }
            self.skip_head(now);
        }
        self.choose_head(now);
        self.wake_head_if_due(now);
        if matches!(self.head, HeadState::Asleep) && self.is_entry_outdated() {
            self.store(self.waiters.head().map(|head| self.entry_for(head.arrival)));
        }
    }

    // Queries.

    pub(super) fn has_seen_others(&self) -> bool {
        self.others == OtherWaiters::Seen
    }

    pub(super) fn is_unused(&self) -> bool {
        self.waiters.len() == 0
    }

    /// Returns whether a new task would have to wait, as far as this client knows.
    pub(super) fn is_busy(&self, now: Instant) -> bool {
        !self.is_unused() || self.is_held_here(now) || self.lingers_until.is_some()
    }

    /// Returns whether this client's own tasks hold the lock, or all of its permits.
    pub(super) fn is_held_here(&self, now: Instant) -> bool {
        self.grants.are_full(self.limit(), now)
    }

    pub(super) fn has_heard_of_release_since(&self, time: Instant) -> bool {
        self.schedule.last_release >= Some(time)
    }

    pub(super) fn has_several_waiters(&self) -> bool {
        self.waiters.len() > 1
    }

    /// Returns whether a reader that has waited `since` then is behind a writer, or behind readers that were (B12).
    pub(super) fn is_in_reader_backlog(&self, since: Instant) -> bool {
        self.readers.includes(since)
    }

    pub(super) fn is_listening(&self) -> bool {
        self.outsiders.is_listening()
    }

    /// Returns the source location at which this client's holder requested the lock.
    pub(super) fn holder_location(&self) -> Option<&'static Location<'static>> {
        self.grants.location()
    }

    fn draw_contention_delay(&mut self, now: Instant) -> Duration {
        let delay = self
            .contenders
            .delay(self.outsiders.hears_releases(), self.round_trip, now);
        self.schedule.set_contention_delay(delay);
        delay
    }

    /// Returns how long the nodes keep the lock free for this client after waking it (W5).
    fn turn(&self) -> Duration {
        (SHORTEST_TURN + 2 * self.round_trip).min(LONGEST_TURN)
    }

    fn set_round_trip(&mut self, round_trip: Duration) {
        // Zero if no node has answered.
        if !round_trip.is_zero() {
            self.round_trip = round_trip;
        }
    }

    fn limit(&self) -> u16 {
        self.id.kind.limit().unwrap_or(1)
    }

    fn permit_of(&self, owner: OwnerToken) -> u16 {
        self.id.kind.limit().map_or(0, |_| owner.permit())
    }
}
