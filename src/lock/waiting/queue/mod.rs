//! One client's waiters for one lock, as a state machine without I/O and without a clock.
//!
//! Only the oldest task, the *head*, asks the nodes. The queue decides when, and keeps the client's entry on the nodes in step with its
//! head.
//!
//! | file | job |
//! |---|---|
//! | `outsiders.rs` | shares the lock with clients that do not use the nodes' queue |
//! | `schedule.rs` | when the head asks next |
//! | `parking.rs` | what the nodes tell a parked attempt |
//! | `sweeps.rs` | which attempts drop the entries of dead clients |
//! | `contenders.rs` | how many clients wait, if the nodes keep no queue |
//! | `refusal.rs` | what a failed attempt shows |
//! | `waiters.rs`, `grants.rs` | the tasks that wait, and those that hold |

mod contenders;
mod grants;
mod outsiders;
mod parking;
mod refusal;
mod schedule;
mod sweeps;
mod waiters;

use std::mem::take;
use std::panic::Location;
use std::task::Waker;
use std::time::Duration;

use tokio::time::Instant;

use super::retry::{Delays, Retry};
use crate::node::{
    ClientId, Entry, InboxState, LONGEST_TURN, LockEvent, OwnerToken, QueueChange, ReleaseKind,
    SHORTEST_TURN, WaitNotice, WakeUp,
};
use crate::protocol::group::Kind;
use crate::protocol::validity::default_request_timeout;
use crate::request::claim::ReleaseEffects;
use contenders::Contenders;
use grants::{Grant, Grants};
use outsiders::Outsiders;
pub(crate) use parking::NodeMessage;
use parking::{PARKED_BEYOND_TURN, Parking};
use refusal::Cause;
pub(crate) use refusal::RefusedAttempt;
pub(crate) use schedule::TICK;
use schedule::{Schedule, Signal};
use sweeps::Sweeps;
pub(super) use waiters::Position;
use waiters::{Role, Waiters};

/// A queue remembers other waiters for this long after its last task has gone, because a task often asks again soon.
const LINGER: Duration = Duration::from_millis(50);
/// After a hold of this length, other waiters may have gathered unnoticed.
const LONG_HOLD: Duration = Duration::from_millis(100);
/// A polling task stores an entry only after this wait, because the lock idles during its turn (W7).
const POLLS_WITHOUT_ENTRY: Duration = Duration::from_millis(200);
/// How long the other tasks have to show that they are polled, after the head was not.
const RESPONSE_TIME: Duration = Duration::from_millis(5);

/// How a task asks the nodes. By default, it bypasses their queue.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AttemptPlan {
    pub(crate) queue: Option<QueueChange>,
    /// The permit that is known to be free. A lock is the permit 0.
    pub(crate) permit: Option<u16>,
}

/// A request that the queue sends by itself.
pub(super) enum Message {
    ChangeQueue(QueueChange),
    Wait(WaitNotice),
}

/// What never changes about a queue.
pub(super) struct Identity {
    pub(super) client: ClientId,
    pub(super) number: u32,
    pub(super) kind: Kind,
    pub(super) ttl: Duration,
    pub(super) request_timeout: Duration,
}

pub(super) struct LocalQueue {
    id: Identity,
    inbox: InboxState,
    /// How long the nodes took to answer last.
    round_trip: Duration,
    waiters: Waiters,
    grants: Grants,
    schedule: Schedule,
    outsiders: Outsiders,
    contenders: Contenders,
    sweeps: Sweeps,
    pub(super) parking: Parking,
    head: HeadState,
    /// This client's entry, if the nodes may have one.
    stored: Option<Entry>,
    others: OtherWaiters,
    /// When to check the turn that this client has started (W6).
    check_at: Option<Instant>,
    lingers_until: Option<Instant>,
    messages: Vec<Message>,
}

/// What this client knows of other clients that wait for the lock. It keeps the client from overtaking them (W2).
#[derive(Clone, Copy, PartialEq, Eq)]
enum OtherWaiters {
    Unlikely,
    /// They may have been waiting at the last release.
    Possible,
    /// The nodes' queue has shown them since the last release.
    Seen,
}

#[derive(Clone, Copy)]
enum HeadState {
    Asleep,
    /// The head's attempt has been due since then.
    Woken(Instant),
    /// This task's attempt has been in flight since then. There is one at a time, also for permits.
    Asking(Position, Instant),
}

impl LocalQueue {
    pub(super) fn new(id: Identity, inbox: InboxState) -> LocalQueue {
        LocalQueue {
            id,
            inbox,
            round_trip: Duration::ZERO,
            waiters: Waiters::default(),
            grants: Grants::default(),
            schedule: Schedule::default(),
            outsiders: Outsiders::default(),
            contenders: Contenders::default(),
            sweeps: Sweeps::default(),
            parking: Parking::default(),
            head: HeadState::Asleep,
            stored: None,
            others: OtherWaiters::Unlikely,
            check_at: None,
            lingers_until: None,
            messages: Vec::new(),
        }
    }

    // Events of waiting tasks.

    pub(super) fn join(&mut self, retry: &Retry, arrival: u64, now: Instant) -> Position {
        let is_first = self.waiters.head().is_none();
        let position = self
            .waiters
            .join(retry.deadline.started(), retry.head_start, arrival);
        let overtakes = !retry.head_start.is_zero() && self.waiters.head() == Some(position);
        if is_first || overtakes {
            self.schedule.ask_by(now);
        }
        if overtakes && let HeadState::Asking(overtaken, _) = self.head {
            // A parked attempt must end, or the next release would grant it the lock (W11).
            self.waiters.wake(overtaken);
        }
        position
    }

    /// Returns whether a task has gone before the head whose attempt is in flight.
    pub(super) fn is_head_overtaken(&self) -> bool {
        matches!(self.head, HeadState::Asking(asking, _) if self.waiters.head().is_some_and(|head| head < asking))
    }

    /// Returns this task's attempt, or `None` if `waker` is woken for it. A client that `expects_others` begins with the script (W10).
    pub(super) fn poll(
        &mut self,
        position: Position,
        waker: &Waker,
        expects_others: bool,
        now: Instant,
    ) -> Option<AttemptPlan> {
        match self.waiters.role(position) {
            Some(Role::Admitted(arrival)) => {
                self.waiters.set_role(position, Role::Asking);
                return Some(self.attempt_without_entry(arrival));
            }
            Some(Role::Absent) => self.waiters.set_role(position, Role::InLine),
            _ => {}
        }
        if self.waiters.head() != Some(position) || self.next_attempt(now).is_none_or(|at| at > now) {
            self.waiters.set_waker(position, waker);
            return None;
        }
        self.head = HeadState::Asking(position, now);
        let entry = self.entry(position.arrival);
        let is_starving = self.has_seen_others() && now >= position.since + POLLS_WITHOUT_ENTRY;
        let enqueues = self.inbox != InboxState::Closed || self.stored.is_some() || is_starving;
        if self.is_entry_outdated() {
            // A cancelled attempt may never be sent, and a node removes an entry only if its arrival matches.
            self.store(Some(entry));
        }
        self.stored = enqueues.then_some(entry);
        // On the lock's channel, a release wakes more than one waiter.
        let has_turn = self.schedule.has_turn() && !self.is_listening();
        let may_bypass = has_turn || (self.others == OtherWaiters::Unlikely && !expects_others);
        let may_park = self.id.kind == Kind::Exclusive && self.inbox != InboxState::Closed && !may_bypass;
        let timeout = self.id.request_timeout.min(default_request_timeout(self.id.ttl));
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

    /// Returns whether the queue keeps the claim of the attempt with this `entry`. It does not if the task was passed over.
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

    /// Returns the messages for the parked head. `waker` is woken for the next one.
    pub(super) fn poll_parked(&mut self, waker: &Waker) -> Vec<(usize, NodeMessage)> {
        if let HeadState::Asking(head, _) = self.head {
            self.waiters.set_waker(head, waker);
        }
        self.parking.take_messages()
    }

    /// Returns an attempt that yields to older entries, and may run beside the head's.
    pub(super) fn attempt_without_entry(&self, arrival: u64) -> AttemptPlan {
        let change = QueueChange::Wait {
            entry: self.entry(arrival),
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
        if refusal.is_stored || refusal.ahead.is_some() && self.stored.is_none() {
            self.contenders = Contenders::default();
        } else {
            self.contenders.refused_by(refusal.holder, now);
        }
        self.draw_contention_delay(now);
        self.schedule.refused(refusal, delays, now);
        if refusal.is_backup() || matches!(refusal.cause, Cause::Holder) {
            // The turn is over, or the head watches it.
            self.check_at = None;
        }
        let notice = self.outsiders.refused(refusal, self.turn(), now);
        self.messages.extend(notice.map(Message::Wait));
        match refusal.cause {
            Cause::Fault => self.store(None),
            Cause::Turn(Duration::ZERO) => self.messages.push(Message::ChangeQueue(QueueChange::Resume)),
            _ if refusal.ahead.is_none() => self.stored = None,
            _ => {}
        }
    }

    /// Takes a task out of the line because its time is up. Returns whether it was the head.
    pub(super) fn time_out(&mut self, position: Position) -> bool {
        let is_head = self.waiters.head() == Some(position);
        self.waiters.set_role(position, Role::Late);
        is_head
    }

    /// Returns whether this late task may ask the nodes. One at a time does, so that many timeouts cause only one request.
    pub(super) fn poll_final_attempt(&mut self, position: Position, waker: &Waker) -> bool {
        self.waiters.set_waker(position, waker);
        self.waiters.begin_final_attempt(position)
    }

    /// Removes a task that was served, has given up, or was cancelled.
    pub(super) fn leave(&mut self, position: Position, is_served: bool, now: Instant) {
        self.correct_entry_if_overdue(position);
        self.waiters.leave(position);
        if is_served
            || self
                .stored
                .is_some_and(|stored| stored.arrival == position.arrival)
        {
            // The next task may be younger than another client's.
            self.schedule.end_turn();
        }
        if self.end_attempt(position) {
            self.schedule.ask_by(now);
            self.outsiders.stop_waiting(now);
            if is_served && self.id.kind == Kind::Reader {
                self.waiters
                    .wake_all(Role::InLine, Role::Admitted(position.arrival));
            }
        }
        // Not left to the timer, because the process may be about to exit.
        if self.waiters.head().is_none() {
            self.outsiders.stop_waiting(now);
            self.store(None);
        }
    }

    pub(super) fn begin_search(&mut self, wanted: Option<u16>, random: u16, now: Instant) -> u16 {
        let permit = wanted.unwrap_or_else(|| self.grants.unused(random, self.limit(), now));
        self.grants.begin_search(permit, now + self.id.request_timeout);
        permit
    }

    pub(super) fn end_search(&mut self, permit: u16) {
        self.grants.end_search(permit);
    }

    // Events of holders.

    /// Records the grant of an attempt that carried this `entry`. Returns the holder's number.
    pub(super) fn granted(
        &mut self,
        owner: OwnerToken,
        entry: Option<Entry>,
        location: Option<&'static Location<'static>>,
        round_trip: Duration,
        now: Instant,
    ) -> u64 {
        self.set_round_trip(round_trip);
        self.sweeps.saw_hand_over();
        self.stored.take_if(|stored| Some(*stored) == entry);
        if self.schedule.has_many_contenders() {
            // The rivals count this client until it signs a release.
            self.outsiders.keep_listening(now);
        }
        self.grants.insert(Grant {
            permit: self.permit_of(owner),
            since: now,
            until: now + self.id.ttl,
            location: location.filter(|_| self.id.kind == Kind::Exclusive),
            entry,
            leaves_at: (entry.is_some() && self.has_seen_others()).then(|| now + self.turn()),
        })
    }

    /// Returns what this holder's release does for the lock's waiters.
    pub(super) fn releasing(&mut self, holder: u64, expects_others: bool, now: Instant) -> ReleaseEffects {
        let (since, entry) = self
            .grants
            .get_mut(holder)
            .map_or((now, None), |holder| (holder.since, holder.entry.take()));
        let entry = entry.filter(|entry| !self.stands_for_head(entry));
        self.others = if self.has_seen_others() || now >= since + LONG_HOLD {
            OtherWaiters::Possible
        } else {
            OtherWaiters::Unlikely
        };
        let (notice, mut leaves_gap) = self.outsiders.releasing(now);
        leaves_gap |= self.parking.draws_gap(now - since + self.round_trip);
        let mut gap_end = now + self.turn();
        // A client that asked again at once would always be ahead of the contenders that poll.
        let has_many_contenders = self.schedule.has_many_contenders();
        if has_many_contenders {
            gap_end += self.draw_contention_delay(now);
        }
        let change = match self.waiters.head() {
            _ if leaves_gap || has_many_contenders => {
                self.schedule.pause_until(gap_end);
                self.lingers_until = Some(gap_end + LINGER);
                Some(QueueChange::Gap(entry))
            }
            Some(head) if !matches!(self.head, HeadState::Asking(..)) => {
                self.stored = Some(self.entry(head.arrival));
                self.stored.map(QueueChange::StoreNextHead)
            }
            _ => entry.map(QueueChange::Leave),
        };
        ReleaseEffects {
            queue: change,
            hands_over: self.id.kind == Kind::Exclusive && expects_others,
            ..ReleaseEffects::announcing(notice)
        }
    }

    /// Records that this holder's deletions are on their way, so that the next attempt is executed after them.
    pub(super) fn released(&mut self, holder: u64, now: Instant) {
        let Some(holder) = self.grants.remove(holder) else {
            return;
        };
        self.schedule.released(holder.permit, now);
        // The lease was detached, or stays for its minimum hold, so no release has removed the entry.
        self.remove_entries_of_holders(holder.entry);
    }

    /// Records that this holder's lease is lost, so its permit may be free or another client's (E6).
    pub(super) fn lost(&mut self, holder: u64, now: Instant) {
        if let Some(holder) = self.grants.get_mut(holder) {
            holder.until = now;
            holder.location = None;
            self.schedule.ask_by(now);
        }
    }

    // Events from the nodes.

    /// Records that a release or a message of this queue has left waiters on a node.
    pub(super) fn found_waiters(&mut self, check_after: Option<Duration>, now: Instant) {
        self.others = OtherWaiters::Seen;
        self.check_at = self.check_at.max(check_after.map(|after| now + after + TICK));
        self.lingers_until = self.lingers_until.max(Some(now + LINGER));
    }

    pub(super) fn release_was_heard(&mut self, now: Instant) {
        self.outsiders.release_was_heard();
        self.lingers_until = self.lingers_until.max(Some(now + LINGER));
    }

    pub(super) fn woken(&mut self, node: usize, wake_up: WakeUp, now: Instant) {
        match wake_up {
            _ if self.stored.is_none() => return,
            WakeUp::Turn { permit } => self.schedule.woken(node, permit, now),
            // If the attempt has ended, it has given this grant back, and the lock is free.
            WakeUp::Grant(_) => self.schedule.woken(node, 0, now),
            WakeUp::Backup { after } if after.is_zero() => self.schedule.ask_by(now),
            WakeUp::Backup { after } => self.schedule.ask_by(now + after + TICK),
        }
        self.sweeps.saw_hand_over();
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
            // Not at once: if attempts fail because there are too many, each would cause the next ones.
            Some(_) => self.schedule.ask_after_backoff(now),
            None => {}
        }
    }

    // Output and time.

    /// Returns the tasks to wake, and the messages to send. Call it after each event.
    pub(super) fn take_output(&mut self, now: Instant) -> (Vec<Waker>, Vec<Message>) {
        self.wake_head_if_due(now);
        (self.waiters.take_woken(), take(&mut self.messages))
    }

    /// Returns when [`handle_timeout`](Self::handle_timeout) is due next.
    pub(super) fn next_timeout(&self, now: Instant) -> Option<Instant> {
        let of_head = match self.head {
            HeadState::Asleep if self.is_entry_outdated() => Some(now),
            HeadState::Asleep => self.waiters.head().and_then(|_| self.next_attempt(now)),
            HeadState::Woken(_) | HeadState::Asking(..) => self.head_is_overdue_at(),
        };
        [
            of_head,
            self.check_at,
            self.lingers_until,
            self.grants.next_leave(),
            self.outsiders.next_timeout(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Does the work that needs no task. An early call has no effect.
    pub(super) fn handle_timeout(&mut self, now: Instant) {
        self.outsiders.handle_timeout(now);
        self.lingers_until.take_if(|until| *until <= now);
        if self.check_at.take_if(|at| *at <= now).is_some() {
            self.messages.push(Message::ChangeQueue(QueueChange::Check));
        }
        let entries = Vec::from_iter(self.grants.take_due_entries(now));
        self.remove_entries_of_holders(entries);
        if self.head_is_overdue_at().is_some_and(|at| at <= now) {
            // Other clients would leave gaps that nobody uses. A later refusal brings the subscription back.
            self.outsiders.stop_listening();
            if take(&mut self.parking.has_claim) {
                self.store(None);
            }
            self.pass_over_head(now);
        }
        self.wake_head_if_due(now);
        if matches!(self.head, HeadState::Asleep) && self.is_entry_outdated() {
            self.store(self.waiters.head().map(|head| self.entry(head.arrival)));
        }
    }

    // Questions.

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

    pub(super) fn is_listening(&self) -> bool {
        self.outsiders.is_listening()
    }

    /// Returns where this client's holder has requested the lock.
    pub(super) fn holder_location(&self) -> Option<&'static Location<'static>> {
        self.grants.location()
    }

    fn next_attempt(&self, now: Instant) -> Option<Instant> {
        if matches!(self.head, HeadState::Asking(..)) {
            return None;
        }
        if self.grants.are_full(self.limit(), now) {
            return self.grants.first_expiry(now);
        }
        self.schedule.next(|signal| match signal {
            Signal::Inbox => self.inbox != InboxState::Closed && self.stored.is_some(),
            Signal::Channel => self.outsiders.hears_releases(),
        })
    }

    fn wake_head_if_due(&mut self, now: Instant) {
        let due = self
            .waiters
            .head()
            .filter(|_| self.next_attempt(now).is_some_and(|at| at <= now));
        self.head = match (self.head, due) {
            (HeadState::Asleep, Some(_)) => HeadState::Woken(now),
            (HeadState::Woken(_), None) => HeadState::Asleep,
            (state, _) => state,
        };
        if let Some(head) = due {
            self.waiters.wake(head);
        }
    }

    /// Returns when the head's future counts as not being polled (W1).
    fn head_is_overdue_at(&self) -> Option<Instant> {
        match self.head {
            HeadState::Woken(at) => Some(at + 2 * self.turn()),
            HeadState::Asking(_, at) if self.parking.has_claim => {
                Some(self.parking.unseen_since.unwrap_or(at + self.id.request_timeout) + 2 * self.turn())
            }
            HeadState::Asking(_, at) if self.waiters.len() > 1 || self.is_listening() => {
                Some(at + self.id.request_timeout + 2 * self.turn())
            }
            _ => None,
        }
    }

    /// Wakes all tasks, and keeps those in line that respond. Many may be kept unpolled together, for example in a paused stream.
    fn pass_over_head(&mut self, now: Instant) {
        if let HeadState::Asking(position, _) = self.head {
            if self.waiters.len() == 1 {
                // The attempt may only be slow, and delays no other task.
                return;
            }
            self.waiters.set_role(position, Role::Overdue);
        }
        self.head = HeadState::Asleep;
        self.waiters.wake_all(Role::InLine, Role::Absent);
        self.schedule.ask_by(now);
        self.schedule.pause_until(now + RESPONSE_TIME);
    }

    fn draw_contention_delay(&mut self, now: Instant) -> Duration {
        let delay = self
            .contenders
            .delay(self.outsiders.hears_releases(), self.round_trip, now);
        self.schedule.set_contention_delay(delay);
        delay
    }

    /// Returns whether the queue was waiting for this task's attempt.
    fn end_attempt(&mut self, position: Position) -> bool {
        let was_awaited = matches!(self.head, HeadState::Asking(asking, _) if asking == position);
        if was_awaited {
            self.head = HeadState::Asleep;
        }
        was_awaited
    }

    /// Returns whether a holder's entry stands for the head by now. Tasks with a head start can have equal arrivals (W11).
    fn stands_for_head(&self, entry: &Entry) -> bool {
        Entry::has_head_start(entry.arrival) && self.stored.is_some_and(|own| own.arrival == entry.arrival)
    }

    fn remove_entries_of_holders(&mut self, entries: impl IntoIterator<Item = Entry>) {
        for entry in entries {
            if !self.stands_for_head(&entry) {
                self.messages
                    .push(Message::ChangeQueue(QueueChange::Leave(entry)));
            }
        }
    }

    fn is_entry_outdated(&self) -> bool {
        self.stored.is_some_and(|stored| {
            self.waiters
                .head()
                .is_none_or(|head| head.arrival != stored.arrival)
        })
    }

    /// The attempt of a head that was passed over may have given its entry back (W3), in place of the `stored` one.
    fn correct_entry_if_overdue(&mut self, position: Position) {
        if self.waiters.role(position) == Some(Role::Overdue) {
            let leave = QueueChange::Leave(self.entry(position.arrival));
            let change = self.stored.map_or(leave, QueueChange::Update);
            self.messages.push(Message::ChangeQueue(change));
        }
    }

    /// Replaces or removes this client's entry on the nodes.
    fn store(&mut self, entry: Option<Entry>) {
        let change = entry
            .map(QueueChange::Update)
            .or(self.stored.map(QueueChange::Leave));
        self.messages.extend(change.map(Message::ChangeQueue));
        self.stored = entry;
    }

    fn entry(&self, arrival: u64) -> Entry {
        let until_next_poll = match self.inbox {
            InboxState::Closed => self.schedule.next_backoff(),
            InboxState::Untested | InboxState::Counted => Duration::ZERO,
        };
        let needed = self.turn() + until_next_poll;
        // A changed entry makes each node rewrite its queue.
        let unchanged = self
            .stored
            .filter(|stored| stored.inbox != InboxState::Closed && self.inbox != InboxState::Closed)
            .map(|stored| stored.turn)
            .filter(|turn| *turn >= needed * 2 / 3);
        Entry {
            client: self.id.client,
            number: self.id.number,
            arrival,
            kind: self.id.kind,
            turn: unchanged.unwrap_or(needed),
            inbox: self.inbox,
        }
    }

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
