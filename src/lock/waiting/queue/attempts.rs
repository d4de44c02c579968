//! Events of this process's waiters: joining, refusals, time limits and leaving.

use std::task::Waker;

use tokio::time::Instant;

use super::polls::{self, Delays};
use super::state::Queue;
use super::timing::{LINGER, REPEAT_AFTER};
use super::vacancies::Vacancy;
use super::waiters::{Attempt, InFlight, Position, Role};
use crate::lock::failure::AttemptFailure;
use crate::node::{Announcement, ReleaseKind, ReleaseNotice, StatusEvent};
use crate::protocol::group::{Barrier, Kind};

impl Queue {
    /// Adds a task that has been waiting `since` then.
    pub(crate) fn join(&mut self, since: Instant, delays: Delays, now: Instant) -> Position {
        if self.waiters.is_empty() {
            self.polls.set_delays(delays);
            if !self.polls.is_reliable(self.subscriptions.have_quorum()) {
                self.polls.request(now);
            }
        }
        self.waiters.join(since)
    }

    /// Records that this waiter's attempt has failed.
    pub(crate) fn refused(
        &mut self,
        position: Position,
        failure: &AttemptFailure,
        delays: Delays,
        now: Instant,
    ) {
        let Some(InFlight { attempt, vacancy, .. }) = self.waiters.end_attempt(position) else {
            // A reader that has followed keeps its place.
            return self.waiters.set_role(position, Role::InLine);
        };
        let (holder, barrier) = (failure.votes.holder(), failure.votes.barrier());
        if holder.is_none()
            && let Some(owner) = vacancy
                .filter(Vacancy::is_handed_over)
                .and_then(|kept| kept.released)
        {
            // The peers believe that this process has the lock, or would be told so.
            self.retract_grant(self.permit_of(owner));
            let notice = ReleaseNotice::anonymous(ReleaseKind::Abandoned);
            self.outbox.ready.push(Announcement::Release(owner, notice));
        }
        let may_be_free = matches!(barrier, Some(Barrier::Permit { next_free: Some(_) }))
            || holder.is_some_and(|holder| self.vacancies.was_released(holder));
        // After a split vote or an outage, no announcement follows. After a mix of lock and semaphore, the next waiter must fail, too.
        let is_announced = holder.is_some() && !may_be_free && !barrier.is_some_and(Barrier::is_final);
        let was_expiry_due = self.polls.expiry().is_some_and(|expiry| expiry <= now);
        let expiry = polls::expiry(&failure.votes, now);
        self.set_round_trip(failure.round_trip);
        self.relay.heard = None;
        self.polls.holder = holder;
        self.polls.set_delays(delays);
        self.polls.answered(is_announced, expiry, now);
        // The nodes may name different entries of a group.
        if (holder.is_some() || barrier.is_some()) && !self.is_full(now) {
            self.subscriptions.keep_until(now + LINGER);
        }
        if !self.subscriptions.have_quorum() {
            return;
        }
        let is_recent = self.outbox.announced_at.is_none_or(|at| now < at + REPEAT_AFTER);
        let is_awaited = attempt != Attempt::Poll || was_expiry_due && self.peers.oldest().is_some();
        if is_recent && !is_awaited {
            return;
        }
        // The other waiters expect to hear what has become of a vacancy or an expiry, and the holder may not know of this process.
        match holder.zip(expiry) {
            Some((owner, expiry)) if barrier != Some(Barrier::Reservation) => {
                let remaining = expiry - now;
                self.announce(StatusEvent::Held { owner, remaining }, now);
            }
            _ => self.outbox.owes_answer = true,
        }
    }

    /// Removes a waiter that was served, has given up, or was cancelled.
    pub(crate) fn leave(&mut self, position: Position, is_served: bool, now: Instant) {
        let in_flight = self.waiters.end_attempt(position);
        self.waiters.leave(position);
        match in_flight {
            Some(cancelled) if !is_served => self.cancelled(cancelled, now),
            Some(_) if self.kind == Kind::Reader => self.admit_readers(now),
            // The search has stopped at the first free permit, and there may be more.
            Some(served) if served.attempt == Attempt::Poll && self.is_semaphore() => {
                self.polls.answered(false, Some(now), now);
            }
            _ => {}
        }
        self.withdraw_if_empty(now);
    }

    /// Leaves the reason for a cancelled attempt to the next waiter. The attempt may never have been sent.
    fn cancelled(&mut self, in_flight: InFlight, now: Instant) {
        match (in_flight.attempt, in_flight.vacancy) {
            (Attempt::Claim(permit), Some(vacancy)) if self.vacancies.get(permit).is_none() => {
                self.vacancies.replace(permit, vacancy);
            }
            _ => self.polls.request(now),
        }
    }

    /// Lets the other readers of this queue follow the head. The lock stays open to readers, so it is the next process's turn (B8).
    fn admit_readers(&mut self, now: Instant) {
        self.waiters.wake_all(Role::InLine, Role::Admitted);
        self.polls.answered(false, None, now);
        self.open_to_readers(now);
        if self.outbox.announced.is_some() || self.peers.oldest().is_some() {
            self.announce(StatusEvent::ReaderAdmitted, now);
        }
    }

    pub(super) fn open_to_readers(&mut self, now: Instant) {
        let vacancy = Vacancy {
            opens: Some(now),
            ..Vacancy::default()
        };
        self.vacancies.replace(0, vacancy);
    }

    /// Once no waiter is left, tells the peers not to wait for this process, and offers them what was kept for its waiters.
    pub(super) fn withdraw_if_empty(&mut self, now: Instant) {
        if !self.waiters.is_empty() {
            return;
        }
        self.roll_call_due = None;
        self.outbox.owes_answer = false;
        self.give_up_hand_overs(now);
        if self.outbox.announced.is_some() && self.outbox.delayed.is_empty() {
            self.announce(StatusEvent::Update, now);
        }
    }

    /// Announces the permits as free that were kept for tasks of this process.
    pub(super) fn give_up_hand_overs(&mut self, now: Instant) {
        let kept: Vec<_> = self
            .vacancies
            .open()
            .filter(|(.., vacancy)| vacancy.is_handed_over())
            .filter_map(|(permit, _, vacancy)| Some((permit, vacancy.released?)))
            .collect();
        for (permit, owner) in kept {
            let (turn, mut vacancy) = self.pass_on(owner, now);
            vacancy.opens = Some(now);
            self.vacancies.replace(permit, vacancy);
            let notice = ReleaseNotice {
                kind: ReleaseKind::Free,
                turn: Some(turn),
            };
            self.outbox.ready.push(Announcement::Release(owner, notice));
        }
    }

    /// Takes a waiter out of the line because its time is up. Returns whether it was the head, and may find the lock free
    /// without passing an older waiter.
    pub(crate) fn time_out(&mut self, position: Position) -> bool {
        let is_head = self.waiters.head() == Some(position) && self.waiters.in_flight().is_none();
        self.waiters.set_role(position, Role::Late);
        is_head && self.peer_before(position).is_none()
    }

    /// Returns whether this late waiter may ask the nodes. One at a time does, so that many timeouts cause only one request.
    pub(crate) fn poll_final_attempt(&mut self, position: Position, waker: &Waker) -> bool {
        self.waiters.set_waker(position, waker);
        self.waiters.begin_final_attempt(position)
    }

    /// Records that a search asks for the `wanted` permit, or else for one that is probably free (B9). Returns its number.
    pub(crate) fn begin_search(&mut self, wanted: Option<u16>, random: u16, now: Instant) -> u16 {
        let vacant = self.vacancies.open().next().map(|(permit, ..)| permit);
        let permit = wanted
            .or(vacant)
            .unwrap_or_else(|| self.unused_permit(random, now));
        self.vacancies.remove(permit);
        self.searched.push(permit);
        permit
    }

    pub(crate) fn end_search(&mut self, permit: u16) {
        if let Some(index) = self.searched.iter().position(|searched| *searched == permit) {
            self.searched.swap_remove(index);
        }
    }

    /// Returns the first permit from `start` on, in a circle, that this process does not use.
    fn unused_permit(&self, start: u16, now: Instant) -> u16 {
        let limit = self.kind.limit().unwrap_or(1);
        let mut used: Vec<u16> = self.permits_in_use(now).collect();
        used.sort_unstable();
        let mut circle = (0..limit).map(|step| (start % limit + step) % limit);
        let unused = circle.find(|permit| used.binary_search(permit).is_err());
        unused.unwrap_or(start % limit)
    }
}
