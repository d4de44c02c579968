//! Events of this process's holders. A release decides who is next: a task of this process, or the oldest peer (W5).

use std::panic::Location;
use std::time::Duration;

use tokio::time::Instant;

use super::state::{Holder, Queue};
use super::timing::{self, BASE_RUN, LINGER, LISTENER_CHECK};
use super::vacancies::Vacancy;
use super::waiters::Attempt;
use crate::node::{OwnerToken, ReleaseKind, ReleaseNotice, StatusEvent, Successor, Turn};

const UNANNOUNCED: ReleaseNotice = ReleaseNotice::anonymous(ReleaseKind::Unannounced);

impl Queue {
    /// Records that a task of this process has acquired the lock or a permit. Returns the holder's number.
    pub(crate) fn granted(
        &mut self,
        owner: OwnerToken,
        location: Option<&'static Location<'static>>,
        round_trip: Duration,
        now: Instant,
    ) -> u64 {
        let (permit, until) = (self.permit_of(owner), now + self.ttl);
        let claim = self
            .waiters
            .in_flight()
            .filter(|asked| asked.attempt == Attempt::Claim(permit));
        let run_began = claim.and_then(|claim| claim.vacancy.as_ref()?.run_began);
        self.set_round_trip(round_trip);
        self.vacancies.remove(permit);
        if self.is_semaphore() {
            self.polls.permit_taken(until);
        } else {
            self.polls.answered(true, Some(until), now);
        }
        // The peers never saw a vacancy that was handed over within this process.
        if run_began.is_none() && (self.outbox.announced.is_some() || self.peers.oldest().is_some()) {
            let remaining = self.ttl;
            let held = StatusEvent::Held { owner, remaining };
            self.outbox.delayed.push((now + BASE_RUN, held));
        }
        self.grants += 1;
        // A lock hardly ever has a second holder.
        self.holders.reserve_exact(1);
        self.holders.push(Holder {
            number: self.grants,
            owner,
            since: now,
            until,
            run_began: run_began.unwrap_or(now),
            location,
            vacancy: None,
            is_release_relayed: false,
        });
        self.grants
    }

    /// Decides who follows this holder. Returns the announcement that its release carries.
    pub(crate) fn release_notice(&mut self, holder: u64, now: Instant) -> ReleaseNotice {
        let Some(index) = self.holder_index(holder) else {
            return ReleaseNotice::anonymous(ReleaseKind::Free);
        };
        let (owner, run_began) = (self.holders[index].owner, self.holders[index].run_began);
        if !self.is_own_waiter_next(run_began, now) {
            let may_relay = self.may_relay_release(self.permit_of(owner), now);
            let (turn, vacancy) = self.pass_on(owner, now);
            self.holders[index].vacancy = Some(vacancy);
            if may_relay && turn.next.is_some() {
                self.holders[index].is_release_relayed = true;
                return UNANNOUNCED;
            }
            self.relay.full_release_at = Some(now);
            return ReleaseNotice {
                kind: ReleaseKind::Free,
                turn: Some(turn),
            };
        }
        self.holders[index].vacancy = Some(Vacancy {
            released: Some(owner),
            named: Some(self.own_id()),
            run_began: Some(run_began),
            ..Vacancy::default()
        });
        self.hand_over_notice(run_began, now)
    }

    /// Returns whether the head is the oldest waiter, or belongs to the current run: the tasks that were waiting when this process
    /// got the permit. A run is short, so it matters only where holds are short enough for hand-overs to count.
    fn is_own_waiter_next(&self, run_began: Instant, now: Instant) -> bool {
        let Some(head) = self.waiters.head() else {
            return false;
        };
        let is_in_run = head.since < run_began && now < run_began + timing::run(self.round_trip);
        is_in_run || self.peer_before(head).is_none()
    }

    /// Announces a hand-over within this process only now and then, because each announcement wakes all subscribers. Some are
    /// needed: they show whether anybody listens, and an operator may be waiting for the end of a long hold (H5).
    fn hand_over_notice(&mut self, run_began: Instant, now: Instant) -> ReleaseNotice {
        let last = self.outbox.hand_over_announced_at;
        let interval = if self.wants_subscriptions() {
            BASE_RUN
        } else {
            LISTENER_CHECK
        };
        if now < last.map_or(run_began, |last| last.max(run_began)) + interval {
            return UNANNOUNCED;
        }
        self.outbox.hand_over_announced_at = Some(now);
        let turn = Turn {
            from: self.outbox.next_sender(),
            next: self.successor(now),
        };
        ReleaseNotice {
            kind: ReleaseKind::HandedOver,
            turn: Some(turn),
        }
    }

    /// Leaves the permit of `owner` to the oldest peer. Returns what to announce, and the vacancy as this process sees it.
    pub(super) fn pass_on(&mut self, owner: OwnerToken, now: Instant) -> (Turn, Vacancy) {
        let next = self.successor(now);
        if let Some(next) = next {
            self.subscriptions.keep_until(now + next.slot + LINGER);
        }
        // The release makes the announcement of this permit's grant obsolete.
        let mut delayed = std::mem::take(&mut self.outbox.delayed);
        delayed.retain(|(_, event)| self.is_semaphore() && !self.is_grant_of(self.permit_of(owner), event));
        self.outbox.delayed = delayed;
        if !self.is_semaphore() {
            // The release of a lock takes its sender out of the line, which spares short holds an announcement.
            self.outbox.announced = None;
        }
        let turn = Turn {
            from: self.outbox.next_sender(),
            next,
        };
        let vacancy = Vacancy {
            released: Some(owner),
            named: next.map(|next| next.id),
            ..Vacancy::default()
        };
        (turn, vacancy)
    }

    /// Returns the oldest peer. `None` also during a roll call, when an older one may not have answered yet.
    fn successor(&self, now: Instant) -> Option<Successor> {
        if self.roll_call.is_some_and(|call| now < call.ends) {
            return None;
        }
        self.peers.oldest().map(|peer| Successor {
            id: peer.id,
            slot: peer.slot,
        })
    }

    /// Records that this holder's deletions are on their way, so that the next attempt is executed after them.
    pub(crate) fn released(&mut self, holder: u64, now: Instant) {
        let Some(index) = self.holder_index(holder) else {
            return;
        };
        // No waiter has polled during this hold. An overdue poll would follow the release, and take the lock back.
        if self.is_full(now) || self.waiters.is_empty() {
            self.polls.restart_routine(now);
        }
        let holder = self.holders.swap_remove(index);
        // A lease that is detached, or kept for its minimum hold, names no successor. The next attempt finds out what is left, so the
        // peers must not be told of a whole TTL.
        if holder.vacancy.is_none() {
            self.retract_grant(self.permit_of(holder.owner));
        }
        if holder.is_release_relayed {
            self.announce(StatusEvent::Released { owner: holder.owner }, now);
        }
        let mut vacancy = holder.vacancy.unwrap_or_default();
        if self.is_idle() && !vacancy.is_handed_over() {
            return;
        }
        vacancy.opens = Some(now);
        self.vacancies.replace(self.permit_of(holder.owner), vacancy);
        self.withdraw_if_empty(now);
    }

    /// Records that this holder's lease is lost, so its permit may be free or another process's (E6).
    pub(crate) fn lost(&mut self, holder: u64, now: Instant) {
        if let Some(index) = self.holder_index(holder) {
            self.holders[index].until = now;
            self.holders[index].location = None;
            self.polls.request(now);
        }
    }

    /// Records that a release of this process had subscribers, which may be waiting.
    pub(crate) fn release_was_heard(&mut self, now: Instant) {
        if !self.wants_subscriptions() {
            self.subscriptions.keep_until(now + LINGER);
            // A task that asks again at once would race with waiters of which this process knows nothing yet.
            if self.waiters.is_empty() {
                self.polls.not_before = now + 2 * self.round_trip;
            }
        }
    }

    /// Returns where a holder in this process has requested its lease.
    pub(crate) fn holder_location(&self) -> Option<&'static Location<'static>> {
        if self.is_semaphore() {
            return None;
        }
        self.holders.iter().find_map(|holder| holder.location)
    }

    fn holder_index(&self, number: u64) -> Option<usize> {
        self.holders.iter().position(|holder| holder.number == number)
    }
}
