//! Composes the announcements in which this process tells its place in the line.

use tokio::time::Instant;

use super::state::{Queue, RollCall};
use super::timing::{self, BASE_SLOT, LINGER};
use crate::node::{Announcement, LONGEST_SLOT, Place, StatusEvent, StatusNotice, WaitNotice};

impl Queue {
    /// Returns the announcements to publish.
    pub(crate) fn take_announcements(&mut self) -> Vec<Announcement> {
        std::mem::take(&mut self.outbox.ready)
    }

    /// Announces `event`, the place of this process's head, and the oldest peer. So every waiter learns who is next.
    pub(super) fn announce(&mut self, event: StatusEvent, now: Instant) {
        if event == StatusEvent::RollCall {
            self.begin_roll_call(now);
        }
        // Without subscriptions, this process would not hear of its turn, and its slot would pass unused.
        let head = self.waiters.head().filter(|_| self.subscriptions.have_quorum());
        let slot = timing::slot(self.round_trip);
        let own = head.map(|head| Place {
            waited: now.saturating_duration_since(head.since),
            slot,
        });
        let oldest_peer = self
            .peers
            .oldest()
            .and_then(|peer| Some((peer.id, self.peers.place(peer, now)?)));
        let outbox = &mut self.outbox;
        let from = outbox.next_sender();
        outbox.ready.push(Announcement::Status(StatusNotice {
            from,
            event,
            own,
            oldest_peer,
        }));
        if own.is_some() && self.peers.has_earlier_version() {
            outbox.ready.push(Announcement::Wait(WaitNotice { from, slot }));
        }
        outbox.announced = head;
        outbox.announced_at = Some(now);
        outbox.owes_answer = false;
        outbox.is_newcomer &= event != StatusEvent::Joined;
        if head.is_some() {
            self.subscriptions.keep_until(now + LINGER);
        }
    }

    /// Takes all peers out of the line until they answer. Peers that have just been heard are alive, and may have answered
    /// another process's call already.
    pub(super) fn begin_roll_call(&mut self, now: Instant) {
        self.roll_call_due = None;
        // A named peer may have had its turn unheard, and would answer with a later place.
        let vacant = self.vacancies.open().map(|(permit, ..)| permit);
        let of_peers: Vec<u16> = vacant.filter(|permit| !self.is_own_turn(*permit)).collect();
        for permit in of_peers {
            self.vacancies.get_or_insert(permit).named = None;
        }
        self.roll_call = Some(RollCall {
            began: now,
            ends: now + BASE_SLOT + self.round_trip,
        });
        if let Some(recently) = now.checked_sub(BASE_SLOT / 2) {
            self.peers.mark_absent(recently);
        }
    }

    /// Keeps a roll call open while answers arrive. Many answers at once slow all processes down, the oldest one included.
    pub(super) fn extend_roll_call(&mut self, now: Instant) {
        if let Some(call) = self.roll_call.as_mut().filter(|call| now < call.ends) {
            let extended = (now + BASE_SLOT).min(call.began + LONGEST_SLOT);
            call.ends = call.ends.max(extended);
        }
    }

    pub(super) fn next_delayed_announcement(&self, now: Instant) -> Option<Instant> {
        let due = self.outbox.delayed.iter().map(|(at, _)| *at).min()?;
        // Peers may be leaving a vacancy to a waiter of this process that has been served already.
        let is_urgent = self
            .vacancies
            .open()
            .any(|(.., vacancy)| !vacancy.is_handed_over());
        Some(if is_urgent { now } else { due })
    }

    pub(crate) fn announce_delayed(&mut self, now: Instant) {
        if self.next_delayed_announcement(now).is_some_and(|at| at <= now) {
            self.flush_delayed(now);
        }
    }

    pub(super) fn flush_delayed(&mut self, now: Instant) {
        for (_, event) in std::mem::take(&mut self.outbox.delayed) {
            self.announce(event, now);
        }
    }

    /// Replaces the pending announcement of this permit's grant with one of this process's place.
    pub(super) fn retract_grant(&mut self, permit: u16) {
        for index in 0..self.outbox.delayed.len() {
            if self.is_grant_of(permit, &self.outbox.delayed[index].1) {
                self.outbox.delayed[index].1 = StatusEvent::Update;
            }
        }
    }

    /// Forgets all peers, because this process does not hear them any more.
    pub(super) fn forget_peers(&mut self, now: Instant) {
        self.peers.mark_absent(now);
        self.relay.heard = None;
        self.roll_call_due = None;
        self.outbox.is_newcomer = false;
    }
}
