//! Turns the announcements of other processes' releases into vacancies (W2, W6).

use tokio::time::Instant;

use super::state::Queue;
use super::timing::{ANNOUNCEMENT_DELAY, EARLIER_HAND_OVER};
use super::vacancies::Vacancy;
use crate::node::{ControlMessage, OwnerToken, ReleaseKind, ReleaseNotice, StatusNotice, Turn, WaiterId};

impl Queue {
    pub(super) fn heard_release(
        &mut self,
        node: usize,
        owner: OwnerToken,
        notice: ReleaseNotice,
        now: Instant,
    ) {
        let permit = self.permit_of(owner);
        if !self.has_permit(permit) {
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
                self.answer_if_passed_by(next.id);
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
        if vacancy.nodes.len() == quorum {
            self.relay.heard = Some((node, now));
            self.relay.full_release_at = Some(now);
        }
        if vacancy.nodes.len() >= quorum {
            vacancy.open_by(now);
        } else if is_credible {
            // The other nodes may lack the key, or be out of reach.
            vacancy.open_by(now + ANNOUNCEMENT_DELAY + round_trip);
        }
    }

    /// Opens the vacancy at once, because no other node announces it (W6).
    pub(super) fn heard_relayed_release(
        &mut self,
        node: usize,
        owner: OwnerToken,
        status: StatusNotice,
        now: Instant,
    ) {
        let permit = self.permit_of(owner);
        if !self.has_permit(permit) || self.vacancies.was_released(owner) {
            return;
        }
        // A later release, through other nodes, may have overtaken this one.
        if self.is_own_turn(permit) {
            return self.vacancies.add_past(owner);
        }
        let next = status.oldest_peer.map(|(id, _)| id);
        if let Some(next) = next {
            self.answer_if_passed_by(next);
        }
        self.permit_taken(permit, None, self.ttl, now);
        let vacancy = Vacancy {
            released: Some(owner),
            named: next,
            opens: Some(now),
            is_relayed: true,
            ..Vacancy::default()
        };
        self.vacancies.replace(permit, vacancy);
        self.relay.heard = Some((node, now));
    }

    /// If a release names a younger peer, its sender has missed this process's announcement.
    fn answer_if_passed_by(&mut self, named: WaiterId) {
        if let Some((peer, head)) = self.peers.waiting(named).zip(self.waiters.head()) {
            self.outbox.owes_answer |= self.peers.is_clearly_younger(peer, head.since);
        }
    }

    /// A client with a larger limit has more permits than this one.
    fn has_permit(&self, permit: u16) -> bool {
        permit < self.kind.limit().unwrap_or(1)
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
}
