//! Events from the nodes: the state of the subscriptions, and other processes' statuses (W5).
//!
//! An announcement may arrive from several nodes, and may be late, lost or forged.

use std::time::Duration;

use tokio::time::Instant;

use super::state::Queue;
use super::timing::TICK;
use crate::node::{Announcement, OwnerToken, Place, Sender, StatusEvent, StatusNotice, WaitNotice, WaiterId};
use crate::options::MAX_TTL;

impl Queue {
    /// Records that the subscriptions to this many nodes are being opened, in place of any earlier ones.
    pub(crate) fn subscribing(&mut self, nodes: usize, now: Instant) {
        self.subscriptions.open(nodes);
        self.forget_peers(now);
    }

    pub(crate) fn set_subscribed(&mut self, node: usize, is_subscribed: bool, now: Instant) {
        let had_quorum = self.subscriptions.have_quorum();
        self.relay.heard.take_if(|(relay, _)| *relay == node);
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
            Announcement::Status(status) => {
                // The release counts even if a later status has overtaken it through another node.
                if let StatusEvent::Released { owner } = status.event {
                    self.heard_relayed_release(node, owner, status, now);
                }
                self.heard_status(status, now);
            }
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
        if !self.peers.is_new_status(from) {
            return;
        }
        // Both depend on the place that the sender has had so far.
        if self.is_ahead(from.id) {
            self.roll_call_due = None;
        }
        if let StatusEvent::Held { owner, remaining } = status.event {
            self.heard_held(owner, remaining, now);
        }
        self.peers.heard_status(from, status.own, now);
        if let Some((id, place)) = status.oldest_peer
            && id != self.own_id()
        {
            self.peers.heard_of(id, place, now);
        }
        match status.event {
            StatusEvent::Update if status.own.is_none() => self.vacancies.restart(now),
            StatusEvent::Update => self.extend_roll_call(now),
            StatusEvent::Held { .. } | StatusEvent::Released { .. } => {}
            StatusEvent::Joined => {
                // Until it has heard a release, the newcomer is timing no slot, and would not notice a lost status.
                self.relay.full_release_at = None;
                self.greet(from.id, now);
            }
            StatusEvent::RollCall => {
                self.begin_roll_call(now);
                self.outbox.owes_answer = true;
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

    /// Makes sure that a process which has just subscribed learns of the oldest waiter. Only that waiter answers, and those of about
    /// the newcomer's age, so that an arrival costs few announcements however many processes wait.
    pub(super) fn greet(&mut self, newcomer: WaiterId, now: Instant) {
        let Some(head) = self.waiters.head() else {
            return;
        };
        let oldest = self.peers.oldest_to_answer(newcomer);
        // A newcomer that may be served before this process must know of it, to name it then.
        let may_be_ahead = self
            .peers
            .waiting(newcomer)
            .is_some_and(|peer| !self.peers.is_clearly_younger(peer, head.since));
        match oldest.filter(|peer| self.peers.is_older(peer, head.since)) {
            Some(peer) if !may_be_ahead => {
                self.roll_call_due = self.roll_call_due.or(Some(now + self.slot_of(peer)));
            }
            _ => self.outbox.owes_answer = true,
        }
    }

    pub(super) fn heard_held(&mut self, owner: OwnerToken, remaining: Duration, now: Instant) {
        let permit = self.permit_of(owner);
        let is_own_turn = self.is_own_turn(permit);
        if is_own_turn || self.permits_in_use(now).any(|used| used == permit) {
            // A refused peer may have announced this process's grant, so the others have stopped timing its slot.
            self.relay.heard = None;
        }
        // The notice may be older than the vacancy. An attempt in vain costs less than a lock that stays idle.
        if !is_own_turn && !self.vacancies.was_released(owner) {
            self.permit_taken(permit, Some(owner), remaining.min(MAX_TTL) + TICK, now);
        }
        self.vacancies.restart(now);
    }

    pub(super) fn permit_taken(
        &mut self,
        permit: u16,
        holder: Option<OwnerToken>,
        remaining: Duration,
        now: Instant,
    ) {
        self.vacancies.remove(permit);
        if self.is_semaphore() {
            self.polls.permit_taken(now + remaining);
        } else {
            self.polls.lock_taken(holder, now + remaining);
        }
    }

    /// Returns whether this peer waits, and is older than the head.
    pub(super) fn is_ahead(&self, id: WaiterId) -> bool {
        let pair = self.peers.waiting(id).zip(self.waiters.head());
        pair.is_some_and(|(peer, head)| self.peers.is_older(peer, head.since))
    }

    /// Takes a new ID if another sender uses this one with larger counts. The peers would ignore this process's announcements as
    /// outdated.
    pub(super) fn change_id_if_forged(&mut self, from: Sender) {
        if from.count > self.outbox.sender.count {
            self.outbox.change_id();
        }
    }
}
