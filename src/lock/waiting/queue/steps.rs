//! Decides what the head of the queue does next, and when (W1, W2, W5).

use std::task::Waker;
use std::time::Duration;

use tokio::time::Instant;

use super::peers::Peer;
use super::state::Queue;
use super::timing::{self, ANNOUNCEMENT_DELAY, BASE_SLOT, LINGER, STALL, SUBSCRIBE_AFTER};
use super::vacancies::Vacancy;
use super::waiters::{Attempt, InFlight, Position, Role};
use crate::node::{LONGEST_SLOT, StatusEvent};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Ask(Attempt),
    Announce(StatusEvent),
    Subscribe,
}

impl Queue {
    /// Takes this waiter's steps that are due. Returns its attempt, or `None` if `waker` is woken for the next step.
    ///
    /// The head announces itself from its own task, so a task that is no longer polled drops out with the next roll call.
    pub(crate) fn poll(&mut self, position: Position, waker: &Waker, now: Instant) -> Option<Attempt> {
        if self.waiters.role(position) == Some(Role::Admitted) {
            self.waiters.set_role(position, Role::Following);
            return Some(Attempt::Follow);
        }
        while self.waiters.head() == Some(position)
            && let Some((at, step)) = self.next_step(position, now)
            && at <= now
        {
            match step {
                Step::Ask(attempt) => {
                    self.begin_attempt(position, attempt);
                    return Some(attempt);
                }
                // With a later place but no word of the grant, the next waiter would take the permit for vacant.
                Step::Announce(StatusEvent::Update) if !self.outbox.delayed.is_empty() => {
                    self.flush_delayed(now)
                }
                Step::Announce(event) => self.announce(event, now),
                Step::Subscribe => self.subscriptions.keep_until(now + LINGER),
            }
        }
        self.waiters.set_waker(position, waker);
        None
    }

    /// Returns the tasks that have something to do, and when [`handle_timeout`](Self::handle_timeout) is due next. Call it after each
    /// event.
    pub(crate) fn take_wake_ups(&mut self, now: Instant) -> (Vec<Waker>, Option<Instant>) {
        let mut next_step = None;
        if let Some(head) = self.waiters.head()
            && let Some((at, _)) = self.next_step(head, now)
        {
            if at <= now {
                self.waiters.wake(head);
            } else {
                next_step = Some(at);
            }
        }
        let timeouts = [
            next_step,
            self.hand_over_ends(),
            self.next_delayed_announcement(now),
            self.unsubscribes_at(),
        ];
        (self.waiters.take_woken(), timeouts.into_iter().flatten().min())
    }

    /// Does the work that needs no waiter. An early call has no effect.
    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        if self.hand_over_ends().is_some_and(|at| at <= now) {
            self.give_up_hand_overs(now);
        }
        self.announce_delayed(now);
        if self.unsubscribes_at().is_some_and(|at| at <= now) {
            self.subscriptions = Default::default();
            self.forget_peers(now);
        }
    }

    /// Records that the timer is overdue. Announcements may then be waiting to be read, and peers on this host are slow, too. A roll
    /// call would add to the load, and an attempt could pass an older waiter.
    pub(crate) fn timer_is_late(&mut self, due: Instant, now: Instant) {
        if now > due + STALL {
            self.catches_up_at = Some(now + BASE_SLOT);
        }
    }

    pub(crate) fn wants_subscriptions(&self) -> bool {
        self.subscriptions.are_wanted()
    }

    /// Returns whether the queue needs no timer until the next task joins.
    pub(crate) fn is_idle(&self) -> bool {
        self.waiters.is_empty() && self.outbox.delayed.is_empty() && !self.wants_subscriptions()
    }

    /// Returns when a task of this process has missed its slot, for example because it is not polled any more. The peers cannot notice
    /// that, because they have not heard of the vacancy.
    fn hand_over_ends(&self) -> Option<Instant> {
        let handed_over = self
            .vacancies
            .open()
            .filter(|(.., vacancy)| vacancy.is_handed_over());
        let opens = handed_over.map(|(_, opens, _)| opens).min()?;
        Some(opens + timing::slot(self.round_trip))
    }

    fn unsubscribes_at(&self) -> Option<Instant> {
        let until = self.subscriptions.wanted_until()?;
        let will_name_successor = !self.holders.is_empty() && self.peers.oldest().is_some();
        (self.waiters.is_empty() && !will_name_successor).then_some(until)
    }

    /// Returns the head's next step, and its time. Among steps that are due, the first in this list goes first.
    fn next_step(&self, head: Position, now: Instant) -> Option<(Instant, Step)> {
        // An attempt in flight answers for the head, too.
        if self.waiters.in_flight().is_some() {
            return None;
        }
        let is_full = self.is_full(now);
        let steps = [
            self.outbox
                .is_newcomer
                .then_some((now, Step::Announce(StatusEvent::Joined))),
            self.next_for_vacancies(head, now),
            self.roll_call_due
                .map(|at| (self.after_catching_up(at), Step::Announce(StatusEvent::RollCall))),
            self.next_poll(head, is_full, now),
            self.next_update(head, is_full, now)
                .map(|at| (at, Step::Announce(StatusEvent::Update))),
            (is_full && !self.wants_subscriptions()).then(|| (self.subscribes_at(head), Step::Subscribe)),
        ];
        steps.into_iter().flatten().min_by_key(|(at, _)| now.max(*at))
    }

    /// Returns when a head that waits for this process's holders looks for older waiters elsewhere, which gather during a long hold.
    fn subscribes_at(&self, head: Position) -> Instant {
        let grants = self.holders.iter().map(|holder| holder.since);
        grants.fold(head.since, Instant::min) + SUBSCRIBE_AFTER
    }

    fn next_for_vacancies(&self, head: Position, now: Instant) -> Option<(Instant, Step)> {
        self.vacancies
            .open()
            .map(|(permit, opens, vacancy)| self.next_for_vacancy(head, permit, opens, vacancy))
            .min_by_key(|(at, step)| (now.max(*at), !matches!(step, Step::Ask(_))))
    }

    fn next_for_vacancy(
        &self,
        head: Position,
        permit: u16,
        opens: Instant,
        vacancy: &Vacancy,
    ) -> (Instant, Step) {
        let claim = Attempt::Claim(permit);
        if self.is_own_turn(permit) {
            return (opens, Step::Ask(claim));
        }
        let first = self.named_peer(vacancy, head).or_else(|| self.peer_before(head));
        self.in_turn(claim, opens, first)
    }

    /// The order of arrival, for a permit that is free from `opens`. Without a peer that goes `first`, the head asks at once.
    /// Otherwise it waits for that peer's slot, calls the roll, and waits for the slot of the oldest peer that has answered.
    fn in_turn(&self, attempt: Attempt, opens: Instant, first: Option<&Peer>) -> (Instant, Step) {
        let settled = match self.roll_call {
            Some(call) if call.ends > opens => self.after_catching_up(call.ends),
            _ => opens,
        };
        let Some(first) = first else {
            return (settled, Step::Ask(attempt));
        };
        let slot_ends = self.after_catching_up(settled + self.slot_of(first));
        if self.roll_call.is_some_and(|call| call.began > opens) {
            (slot_ends, Step::Ask(attempt))
        } else {
            (slot_ends, Step::Announce(StatusEvent::RollCall))
        }
    }

    /// Postpones the end of a silence until this process has caught up. There is a limit, because an overload may last.
    fn after_catching_up(&self, end: Instant) -> Instant {
        self.catches_up_at
            .map_or(end, |at| at.clamp(end, end + LONGEST_SLOT))
    }

    fn next_poll(&self, head: Position, is_full: bool, now: Instant) -> Option<(Instant, Step)> {
        let poll = Step::Ask(Attempt::Poll);
        if is_full {
            let ends = self.holders.iter().map(|holder| holder.until);
            return Some((ends.filter(|until| *until > now).min()?, poll));
        }
        // A poll could take a vacancy from an older waiter, and each vacancy ends with an attempt anyway.
        if self.vacancies.open().next().is_some() {
            return Some((self.polls.latest(), poll));
        }
        let routine = self.polls.routine();
        let Some(due) = self.polls.due(self.subscriptions.have_quorum()) else {
            return Some((routine, poll));
        };
        let first = self.peer_before(head);
        // The oldest waiter announces whether a lock has expired or was renewed. Permits have too many expiries for that.
        let (at, step) = if self.polls.expiry() == Some(due) && !self.is_semaphore() {
            self.in_turn(Attempt::Poll, due, first)
        } else {
            (
                due + first.map_or(Duration::ZERO, |peer| self.slot_of(peer)),
                poll,
            )
        };
        Some(if at < routine { (at, step) } else { (routine, poll) })
    }

    /// Returns when the head announces its place. Without subscriptions it does not, because it would not hear of its turn.
    fn next_update(&self, head: Position, is_full: bool, now: Instant) -> Option<Instant> {
        let outbox = &self.outbox;
        if !self.subscriptions.have_quorum() {
            return None;
        }
        // While this process holds everything, no peer decides who is next.
        let is_outdated = outbox.announced != Some(head) && !is_full;
        if is_outdated && outbox.announced.is_none() {
            return Some(now);
        }
        let earliest = outbox.announced_at.map_or(now, |at| at + ANNOUNCEMENT_DELAY);
        (is_outdated || outbox.owes_answer).then_some(earliest)
    }

    fn begin_attempt(&mut self, position: Position, attempt: Attempt) {
        let vacancy = match attempt {
            Attempt::Claim(permit) => self.vacancies.remove(permit),
            _ if self.is_semaphore() => None,
            _ => self.vacancies.remove(0),
        };
        if attempt == Attempt::Poll || !self.is_semaphore() {
            self.polls.asked();
        }
        self.waiters.begin_attempt(InFlight {
            position,
            attempt,
            vacancy,
        });
    }
}
