//! Deletes the keys of a claim (A6, L1, L2).
//!
//! A release sends one deletion to every node and waits for a quorum. Whatever is not confirmed by then goes to the clean-up tasks,
//! which retry. A dropped claim skips the first step and hands all its keys to the clean-up tasks.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use tokio::time::Instant;

use super::keys::Keys;
use crate::error::ReleaseOutcome;
use crate::lock::keys::cleanup::deletion_answer;
use crate::lock::keys::observer::{FreedLatch, ReleaseObserver};
use crate::lock::keys::pending_delete::{DeleteHorizon, PendingDelete};
use crate::lock::round::{Round, common_broadcast};
use crate::node::votes::Votes;
use crate::node::{Action, Answer, Detail, Fault, QueueChange, ReleaseKind, ReleaseNotice, Request};
use crate::protocol::quorum::{HoldVerdict, quorum};

pub(super) const FREE: ReleaseNotice = ReleaseNotice::anonymous(ReleaseKind::Free);
pub(super) const ABANDONED: ReleaseNotice = ReleaseNotice::anonymous(ReleaseKind::Abandoned);

/// The time between the deletions of a release that follows a slot to its new master. Finding that master takes a few round trips.
const REDIRECTION_PAUSE: Duration = Duration::from_millis(50);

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
pub(super) struct Deletion {
    order: Arc<DeletionOrder>,
    possible_keys: Vec<PossibleKey>,
    /// The requests of `release` and their replies, once they are sent.
    round: Option<Round>,
}

/// What to delete on each node, and whom to notify.
struct DeletionOrder {
    keys: Keys,
    /// The pub/sub message that a node publishes when it deletes the key.
    notice: Option<ReleaseNotice>,
    queue: Option<QueueChange>,
    /// Until when the lock must stay held even if it is released (minimum hold). Before that time, a node only shortens the key's
    /// expiry (L4).
    keep_until: Option<Instant>,
    observer: Option<Arc<dyn ReleaseObserver>>,
}

impl Deletion {
    pub(super) fn new(
        keys: &Keys,
        possible_keys: Vec<PossibleKey>,
        notice: Option<ReleaseNotice>,
        queue: Option<QueueChange>,
        keep_until: Option<Instant>,
        observer: Option<Arc<dyn ReleaseObserver>>,
    ) -> Self {
        debug_assert!(possible_keys.iter().all(|key| key.node < keys.nodes.len()));
        Deletion {
            order: Arc::new(DeletionOrder {
                keys: keys.clone(),
                notice,
                queue,
                keep_until,
                observer,
            }),
            possible_keys,
            round: None,
        }
    }

    /// Sends the deletion to all nodes, and waits until the replies decide the outcome (L1).
    pub(super) async fn release(&mut self) -> ReleaseResult {
        let keys = &self.order.keys;
        let round = Round::start(
            &keys.nodes,
            &self.order.request(),
            keys.release_timeout,
            &keys.context,
        );
        let round = self.round.insert(round);
        // Every connection has the deletion queued, so the next waiter's acquire is executed after it.
        if let Some(observer) = &self.order.observer {
            observer.freed();
        }
        // Only current members of the node set count: a node that is joining the node set may never have had the key.
        round
            .settle(|tally| tally.members.standing() != HoldVerdict::Pending)
            .await;
        let (outcome, denial) = match round.tally().members.standing() {
            HoldVerdict::Confirmed => (ReleaseOutcome::Released, None),
            HoldVerdict::Refused => (ReleaseOutcome::AlreadyGone, Some(final_denial(round).await)),
            HoldVerdict::Unclear | HoldVerdict::Pending => {
                // Boxed, so that this rare case does not make every release's future larger.
                (Box::pin(follow_redirection(round, &self.order)).await, None)
            }
        };
        ReleaseResult { outcome, denial }
    }

    /// Leaves all deletions to the clean-up tasks, without waiting (L2).
    pub(super) fn in_background(self) {
        drop(self);
    }

    /// After a release: passes to the background clean-up each key whose deletion has no final reply.
    ///
    /// Most releases return before the slowest nodes have replied. To spare the clean-up tasks, those keys are judged once the replies
    /// have arrived, or one of the nodes has failed.
    fn clean_up_unconfirmed(&self, mut round: Round) {
        let (order, sent) = (&self.order, round.started);
        let mut outstanding = round.take_outstanding();
        let broadcast = common_broadcast(&outstanding);
        let mut unanswered = Vec::with_capacity(outstanding.len());
        for &key in &self.possible_keys {
            if let Some(index) = outstanding
                .iter()
                .position(|request| request.node_number == key.node)
            {
                unanswered.push((key, outstanding.swap_remove(index).into_call()));
            } else if !round
                .answer(key.node)
                .is_some_and(|answer| order.accept(key, answer, round.detail(key.node), sent))
            {
                order.clean_up(key, None, None);
            }
        }
        drop(outstanding);
        let Some(broadcast) = broadcast else {
            for (key, call) in unanswered {
                order.clean_up(key, Some((sent, call.boxed())), None);
            }
            return;
        };
        let unfinished = order
            .keys
            .cleanup
            .postpone_finish(order.keys.expired_at.max(sent));
        let order = order.clone();
        broadcast.on_end(move || {
            for (key, mut call) in unanswered {
                match (&mut call).now_or_never() {
                    Some(answer) if order.accept(key, &answer, None, sent) => {}
                    // The clean-up task must see a fault, because it then backs off.
                    Some(answer) => order.clean_up(key, Some((sent, ready(answer).boxed())), None),
                    None => order.clean_up(key, Some((sent, call.boxed())), None),
                }
            }
            drop(unfinished);
        });
    }

    /// Without a release: passes all keys to the background clean-up, and wakes the next local waiter once the deletions are queued
    /// for a quorum of nodes.
    fn clean_up_all(&self) {
        let DeletionOrder { keys, observer, .. } = &*self.order;
        let needed = self.possible_keys.len().min(quorum(keys.nodes.members().len()));
        // This function holds one count itself, so that the latch also opens if there is no key to delete.
        let latch = observer
            .clone()
            .map(|observer| FreedLatch::new(observer, needed + 1));
        for &key in &self.possible_keys {
            self.order.clean_up(key, None, latch.clone());
        }
        if let Some(latch) = latch {
            latch.count_down();
        }
    }
}

impl Drop for Deletion {
    fn drop(&mut self) {
        match self.round.take() {
            Some(round) => self.clean_up_unconfirmed(round),
            None => self.clean_up_all(),
        }
    }
}

impl DeletionOrder {
    /// Takes a node's answer to the deletion that was `sent`. Returns whether the key is gone for good.
    ///
    /// `detail` is what a round has already split off the answer.
    fn accept(&self, key: PossibleKey, answer: &Answer, detail: Option<Detail>, sent: Instant) -> bool {
        let Ok(reply) = deletion_answer(answer.clone()) else {
            return false;
        };
        let (reply, own_detail) = reply.normalize();
        if let Some(observer) = &self.observer {
            observer.answered(reply, detail.or(own_detail));
        }
        key.horizon.is_final(&reply, &*self.keys.nodes[key.node], sent)
    }

    /// Passes a key to its node's clean-up task, with the deletion that is in flight, if any.
    fn clean_up(
        &self,
        PossibleKey { node, horizon }: PossibleKey,
        in_flight: Option<(Instant, BoxFuture<'static, Answer>)>,
        latch: Option<Arc<FreedLatch>>,
    ) {
        let pending = PendingDelete {
            request: Arc::new(self.request()),
            in_flight,
            latch,
            observer: self.observer.clone(),
            // A node whose clock is inexact may execute the acquire after its timeout, and the key then expires later, too.
            expired_at: self.keys.expired_at.max(horizon.from + self.keys.ttl),
            horizon,
        };
        self.keys.cleanup.delete(&self.keys.nodes, node, pending);
    }

    fn request(&self) -> Request {
        let action = Action::Release {
            counter: None,
            notice: self.notice,
            keep_until: self.keep_until,
        };
        Request {
            queue: self.queue,
            ..self.keys.request(action)
        }
    }
}

/// Returns the outcome of a release that no quorum has confirmed. If a slot has just changed its master, first repeats the failed
/// deletions until the round's timeout.
async fn follow_redirection(round: &mut Round, order: &DeletionOrder) -> ReleaseOutcome {
    let votes = round.votes();
    let is_redirected = votes.any_fault(|fault| *fault == Fault::slot_moving());
    while is_redirected
        && round
            .repeat_after(REDIRECTION_PAUSE, &order.request(), Result::is_err)
            .await
    {
        round
            .settle(|tally| tally.members.standing() != HoldVerdict::Pending)
            .await;
        match round.tally().members.standing() {
            HoldVerdict::Confirmed => return ReleaseOutcome::Released,
            // That shows no loss of the lease: an earlier deletion may have been executed without a reply.
            HoldVerdict::Refused => break,
            HoldVerdict::Unclear | HoldVerdict::Pending => {}
        }
    }
    ReleaseOutcome::Uncertain(votes)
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
