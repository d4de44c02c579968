//! Events from the nodes: announcements, and the state of the subscriptions (W2, W5).
//!
//! Each announcement arrives once from every node, and may be late, lost or forged.

use std::time::Duration;

use tokio::time::Instant;

use super::state::Queue;
use super::timing::{ANNOUNCEMENT_DELAY, EARLIER_HAND_OVER, TICK};
use super::vacancies::Vacancy;
use crate::node::{
    Announcement, ControlMessage, OwnerToken, Place, ReleaseKind, ReleaseNotice, Sender, StatusEvent,
    StatusNotice, Turn, WaitNotice, WaiterId,
};
use crate::options::MAX_TTL;

impl Queue {
    /// Records that the subscriptions to this many nodes are being opened, in place of any earlier ones.
    pub(crate) fn subscribing(&mut self, nodes: usize, now: Instant) {
        self.subscriptions.open(nodes);
        self.forget_peers(now);
    }

    pub(crate) fn set_subscribed(&mut self, node: usize, is_subscribed: bool, now: Instant) {
        let had_quorum = self.subscriptions.have_quorum();
        let is_restored = self.subscriptions.set(node, is_subscribed);
        if !self.subscriptions.have_quorum() {
            return self.forget_peers(now);
        }
        self.outbox.is_newcomer |= !had_quorum;
        if !had_quorum || is_restored {
            // A release may have been missed.
            self.polls.request(now);
        }
    }

    pub(crate) fn heard(&mut self, node: usize, announcement: Announcement, now: Instant) {
        if !self.wants_subscriptions() {
            return;
        }
        let knew_earlier_version = self.peers.has_earlier_version();
        match announcement {
            Announcement::Release(owner, notice) => self.heard_release(node, owner, notice, now),
            Announcement::Status(status) => self.heard_status(status, now),
            Announcement::Wait(notice) => self.heard_earlier_version(notice, now),
            Announcement::Term => {}
        }
        // That process could not read this one's announcements so far.
        self.outbox.owes_answer |= self.peers.has_earlier_version() && !knew_earlier_version;
    }

    fn heard_status(&mut self, status: StatusNotice, now: Instant) {
        let from = status.from;
        if from.id == self.own_id() {
            return self.change_id_if_forged(from);
        }
        let was_ahead = self.is_ahead(from.id);
        if !self.peers.heard_status(from, status.own, now) {
            return;
        }
        if let Some((id, place)) = status.oldest_peer
            && id != self.own_id()
        {
            self.peers.heard_of(id, place, now);
        }
        if was_ahead {
            self.roll_call_due = None;
        }
        match status.event {
            StatusEvent::Update if status.own.is_none() => self.vacancies.restart(now),
            StatusEvent::Update => self.extend_roll_call(now),
            StatusEvent::Joined => self.greet(from.id, now),
            StatusEvent::RollCall => {
                self.begin_roll_call(now);
                self.outbox.owes_answer = true;
            }
            StatusEvent::Held { owner, remaining } => {
                self.vacancies.served(from.id);
                self.heard_held(owner, remaining, now);
            }
            StatusEvent::ReaderAdmitted if self.is_semaphore() => {}
            StatusEvent::ReaderAdmitted => self.open_to_readers(now),
        }
    }

    /// Lists a waiter of an earlier version. Later versions send the same notice beside their status, for such processes only.
    fn heard_earlier_version(&mut self, WaitNotice { from, slot }: WaitNotice, now: Instant) {
        if from.id.announces_age() {
            return;
        }
        let status = StatusNotice {
            from,
            event: StatusEvent::Update,
            own: Some(Place {
                waited: Duration::ZERO,
                slot,
            }),
            oldest_peer: None,
        };
        self.heard_status(status, now);
    }

    /// Makes sure that a process which has just subscribed learns of the oldest waiter. Only that waiter answers, so that an arrival
    /// costs two announcements however many processes wait.
    fn greet(&mut self, newcomer: WaiterId, now: Instant) {
        let Some(head) = self.waiters.head() else {
            return;
        };
        let oldest = self.peers.oldest_to_answer(newcomer);
        match oldest.filter(|peer| self.peers.is_older(peer, head.since)) {
            // A newcomer that is older than this process must know of it, to name it later.
            Some(peer) if !self.is_ahead(newcomer) => {
                self.roll_call_due = self.roll_call_due.or(Some(now + self.slot_of(peer)));
            }
            _ => self.outbox.owes_answer = true,
        }
    }

    fn heard_held(&mut self, owner: OwnerToken, remaining: Duration, now: Instant) {
        let permit = self.permit_of(owner);
        let vacancy = self.vacancies.get(permit);
        // The notice may be older than the vacancy. An attempt in vain costs less than a lock that stays idle.
        let is_own_turn = vacancy.is_some_and(|vacancy| vacancy.named == Some(self.own_id()));
        if !is_own_turn && !self.vacancies.was_released(owner) {
            self.permit_taken(permit, Some(owner), remaining.min(MAX_TTL) + TICK, now);
        }
        self.vacancies.restart(now);
    }

    fn permit_taken(&mut self, permit: u16, holder: Option<OwnerToken>, remaining: Duration, now: Instant) {
        self.vacancies.remove(permit);
        if self.is_semaphore() {
            self.polls.permit_taken(now + remaining);
        } else {
            self.polls.lock_taken(holder, now + remaining);
        }
    }

    fn heard_release(&mut self, node: usize, owner: OwnerToken, notice: ReleaseNotice, now: Instant) {
        let permit = self.permit_of(owner);
        // A client with a larger limit has more permits.
        if permit >= self.kind.limit().unwrap_or(1) {
            return;
        }
        if notice.kind == ReleaseKind::Abandoned {
            return self.heard_abandoned(owner, notice, now);
        }
        let mut new_turn = None;
        if let Some(turn) = notice.turn {
            if turn.from.id == self.own_id() {
                return self.change_id_if_forged(turn.from);
            }
            new_turn = self.peers.heard_release(turn.from, now).then_some(turn);
        }
        // A notice without a sender may be about a leftover key, unless it names the known holder.
        let is_credible = new_turn.is_some() || self.polls.holder == Some(owner);
        if let Some(turn) = new_turn {
            self.heard_turn(permit, notice.kind, turn, now);
        }
        if notice.kind == ReleaseKind::Free {
            self.heard_free(node, owner, new_turn, is_credible, now);
            // Until this process announces its last grant, releases of other permits name it for the waiter that has been served.
            if !self.outbox.delayed.is_empty() {
                self.vacancies.served(self.own_id());
            }
        } else if is_credible && !notice.turn.is_some_and(|turn| turn.from.id.announces_age()) {
            self.polls.request(now + EARLIER_HAND_OVER);
        }
    }

    /// Handles the first copy of a release that names its sender.
    fn heard_turn(&mut self, permit: u16, kind: ReleaseKind, Turn { from, next }: Turn, now: Instant) {
        let is_own_handed_over = self.vacancies.get(permit).is_some_and(Vacancy::is_handed_over);
        // The sender has had the permit, whether or not it has announced that.
        if !is_own_handed_over {
            self.permit_taken(permit, None, self.ttl, now);
        }
        if self.is_ahead(from.id) {
            self.roll_call_due = None;
        }
        if kind == ReleaseKind::Free && !self.is_semaphore() {
            self.peers.end_turn(from);
        }
        match next {
            Some(next) if next.id == self.own_id() => {}
            Some(next) => {
                self.peers.heard_of_successor(next, now);
                // If a younger peer is named, the sender has missed this process's announcement.
                self.outbox.owes_answer |= !self.is_ahead(next.id) && self.peers.waiting(next.id).is_some();
            }
            // An earlier version learns of waiters only from their answers to such a release.
            None if !from.id.announces_age() => self.outbox.owes_answer = true,
            None if kind == ReleaseKind::HandedOver => self.greet(from.id, now),
            None => {}
        }
    }

    /// Counts one node's announcement that the permit of `owner` is free.
    fn heard_free(
        &mut self,
        node: usize,
        owner: OwnerToken,
        turn: Option<Turn>,
        is_credible: bool,
        now: Instant,
    ) {
        if self.vacancies.is_past(owner) {
            return;
        }
        let (quorum, round_trip) = (self.subscriptions.quorum(), self.round_trip);
        let vacancy = self.vacancies.get_or_insert(self.permit_of(owner));
        if vacancy.opens.is_some() && vacancy.released != Some(owner) {
            return;
        }
        // The nodes may name different owners, such as the last reader of each.
        vacancy.released = Some(owner);
        if !vacancy.nodes.contains(&node) {
            vacancy.nodes.push(node);
        }
        if let Some(turn) = turn {
            vacancy.named = turn.next.map(|next| next.id);
        }
        if vacancy.nodes.len() >= quorum {
            vacancy.open_by(now);
        } else if is_credible {
            // The other nodes may lack the key, or be out of reach.
            vacancy.open_by(now + ANNOUNCEMENT_DELAY + round_trip);
        }
    }

    fn heard_abandoned(&mut self, owner: OwnerToken, notice: ReleaseNotice, now: Instant) {
        if notice.turn.is_none() {
            // Not at once: if attempts fail because there are too many, each would cause the next ones.
            self.polls.request_after_backoff(now);
        } else if notice == ControlMessage::Taken.notice() && self.is_semaphore() {
            // This is how an earlier version tells that it has taken the permit that it was named for.
            let named = self
                .vacancies
                .get(owner.permit())
                .and_then(|vacancy| vacancy.named);
            if let Some(id) = named.filter(|id| !id.announces_age())
                && !self.vacancies.was_released(owner)
            {
                self.peers.served(id);
                self.heard_held(owner, self.ttl, now);
            }
        }
    }

    /// Returns whether this peer waits, and is older than the head.
    fn is_ahead(&self, id: WaiterId) -> bool {
        let pair = self.peers.waiting(id).zip(self.waiters.head());
        pair.is_some_and(|(peer, head)| self.peers.is_older(peer, head.since))
    }

    /// Takes a new ID if another sender uses this one with larger counts. The peers would ignore this process's announcements as
    /// outdated.
    fn change_id_if_forged(&mut self, from: Sender) {
        if from.count > self.outbox.sender.count {
            self.outbox.change_id();
        }
    }
}
