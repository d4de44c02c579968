//! Deletes the keys of a claim (A6, L1, L2).
//!
//! A release sends one deletion to every node and waits for a quorum. Whatever is not confirmed by then goes to the clean-up tasks,
//! which retry. A dropped claim skips the first step and hands all its keys to the clean-up tasks.

use std::sync::Arc;

use tokio::time::Instant;

use super::keys::Keys;
use crate::error::ReleaseOutcome;
use crate::lock::keys::cleanup::deletion_answer;
use crate::lock::keys::observer::{FreedLatch, ReleaseObserver};
use crate::lock::keys::pending_delete::{DeleteHorizon, PendingDelete};
use crate::lock::round::Round;
use crate::node::votes::Votes;
use crate::node::{Action, ReleaseKind, ReleaseNotice, Reply, Request};
use crate::protocol::quorum::{HoldVerdict, quorum};

pub(super) const FREE: ReleaseNotice = ReleaseNotice {
    kind: ReleaseKind::Free,
    turn: None,
};
pub(super) const ABANDONED: ReleaseNotice = ReleaseNotice {
    kind: ReleaseKind::Abandoned,
    turn: None,
};

/// A node that has the key, or on which a request in flight may still set it.
#[derive(Clone, Copy)]
pub(super) struct PossibleKey {
    pub(super) node: usize,
    pub(super) horizon: DeleteHorizon,
}

/// The result of a release.
pub(crate) struct ReleaseResult {
    pub(crate) outcome: ReleaseOutcome,
    /// The nodes' replies, if they show that no quorum had the key. They may prove that another client took the lock (E7).
    pub(crate) denial: Option<Votes>,
}

/// The deletion of the keys that one attempt or lease has set. Dropping it hands the keys that are not confirmed as deleted to the
/// clean-up tasks, which makes [`release`](Self::release) cancel safe.
pub(super) struct Deletion<'a> {
    keys: &'a Keys,
    possible_keys: Vec<PossibleKey>,
    /// The pub/sub message that a node publishes when it deletes the key.
    notice: Option<ReleaseNotice>,
    /// Until when the lock must stay held even if it is released (minimum hold). Before that time, a node only shortens the key's
    /// expiry (L4).
    keep_until: Option<Instant>,
    observer: Option<&'a Arc<dyn ReleaseObserver>>,
    /// The requests of `release` and their replies, once they are sent.
    round: Option<Round>,
}

impl<'a> Deletion<'a> {
    pub(super) fn new(
        keys: &'a Keys,
        possible_keys: Vec<PossibleKey>,
        notice: Option<ReleaseNotice>,
        keep_until: Option<Instant>,
        observer: Option<&'a Arc<dyn ReleaseObserver>>,
    ) -> Self {
        debug_assert!(possible_keys.iter().all(|key| key.node < keys.nodes.len()));
        Deletion {
            keys,
            possible_keys,
            notice,
            keep_until,
            observer,
            round: None,
        }
    }

    /// Sends the deletion to all nodes, and waits until the replies decide the outcome (L1).
    pub(super) async fn release(&mut self) -> ReleaseResult {
        let keys = self.keys;
        let round = Round::start(&keys.nodes, &self.request(), keys.release_timeout, &keys.context);
        let round = self.round.insert(round);
        // Every connection has the deletion queued, so the next waiter's acquire is executed after it.
        if let Some(observer) = self.observer {
            observer.freed();
        }
        // Only current members of the node set count: a node that is joining the node set may never have had the key.
        round
            .settle(|tally| tally.members.standing() != HoldVerdict::Pending)
            .await;
        let (outcome, denial) = match round.tally().members.standing() {
            HoldVerdict::Confirmed => (ReleaseOutcome::Released, None),
            HoldVerdict::Refused => (ReleaseOutcome::AlreadyGone, Some(final_denial(round).await)),
            HoldVerdict::Unclear | HoldVerdict::Pending => (ReleaseOutcome::Uncertain(round.votes()), None),
        };
        ReleaseResult { outcome, denial }
    }

    /// Leaves all deletions to the clean-up tasks, without waiting (L2).
    pub(super) fn in_background(self) {
        drop(self);
    }

    /// After a release: passes to the background clean-up each key whose deletion has no final reply yet.
    fn clean_up_unconfirmed(&self, mut round: Round) {
        let mut in_flight = round.take_outstanding();
        for &PossibleKey { node, horizon } in &self.possible_keys {
            if let Some(Ok(reply)) = round.answer(node).cloned().map(deletion_answer) {
                if let (Some(observer), Reply::Released { notified: true }) = (self.observer, reply) {
                    observer.notified();
                }
                if horizon.is_final(&reply, &*self.keys.nodes[node], round.started) {
                    continue;
                }
            }
            let mut pending = self.pending_delete(horizon);
            if let Some(index) = in_flight.iter().position(|request| request.node_number == node) {
                pending.in_flight = Some((round.started, in_flight.swap_remove(index).call));
            }
            self.keys.cleanup.delete(&self.keys.nodes, node, pending);
        }
    }

    /// Without a release: passes all keys to the background clean-up, and wakes the next local waiter once the deletions are queued
    /// for a quorum of nodes.
    fn clean_up_all(&self) {
        let needed = self
            .possible_keys
            .len()
            .min(quorum(self.keys.nodes.members().len()));
        // This function holds one count itself, so that the latch also opens if there is no key to delete.
        let latch = self
            .observer
            .map(|observer| FreedLatch::new(observer.clone(), needed + 1));
        for &PossibleKey { node, horizon } in &self.possible_keys {
            let mut pending = self.pending_delete(horizon);
            pending.latch = latch.clone();
            self.keys.cleanup.delete(&self.keys.nodes, node, pending);
        }
        if let Some(latch) = latch {
            latch.count_down();
        }
    }

    fn pending_delete(&self, horizon: DeleteHorizon) -> PendingDelete {
        PendingDelete {
            request: Arc::new(self.request()),
            in_flight: None,
            latch: None,
            observer: self.observer.cloned(),
            // A node whose clock is inexact may execute the acquire after its timeout, and the key then expires later, too.
            expired_at: self.keys.expired_at.max(horizon.from + self.keys.ttl),
            horizon,
        }
    }

    fn request(&self) -> Request {
        self.keys.request(Action::Release {
            counter: None,
            notice: self.notice,
            keep_until: self.keep_until,
        })
    }
}

impl Drop for Deletion<'_> {
    fn drop(&mut self) {
        match self.round.take() {
            Some(round) => self.clean_up_unconfirmed(round),
            None => self.clean_up_all(),
        }
    }
}

/// Returns the replies to a refused release. Waits for more replies as long as they could still show that another client holds the
/// lock on a quorum (E7).
async fn final_denial(round: &mut Round) -> Votes {
    loop {
        let votes = round.votes();
        if round.is_over() || !votes.may_yet_show_rival() {
            return votes;
        }
        let pending = round.tally().members.pending();
        round.settle(|tally| tally.members.pending() < pending).await;
    }
}
