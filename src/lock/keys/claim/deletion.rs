//! Deletes the keys of a claim: by a release that is waited for, or when the claim is dropped (A6, L1, L2).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::{Announcing, Claim, Deletion, PossibleKey, ReleaseObserver, late_by};
use crate::error::ReleaseOutcome;
use crate::lock::keys::cleanup::deletion_answer;
use crate::lock::keys::pending_delete::{DeleteHorizon, OnNotified, PendingDelete};
use crate::lock::round::Round;
use crate::node::votes::Votes;
use crate::node::{Action, ReleaseKind, ReleaseNotice, Reply, Request, time_left};
use crate::protocol::quorum::{Standing, quorum};

impl Claim {
    /// Deletes the key on all nodes where it holds this owner token (L1). Returns when the outcome is known. Deletions that are not
    /// confirmed by then go on in the background, also if this future is dropped.
    pub(crate) async fn release(mut self: Box<Self>) -> Deletion {
        self.acquire.abandon();
        self.collecting = None;
        self.move_to_latest_view();
        let mut round = Round::new(&self.nodes, self.release_budget, self.context());
        self.give_up();
        round.send(&self.release_request());
        self.notify_local_waiters();
        let round = self.release.insert(round);
        // Nodes that are joining may never have had the key.
        round
            .settle(|tally| tally.members.standing() != Standing::Pending)
            .await;
        let (outcome, denial) = match round.tally().members.standing() {
            Standing::Confirmed => (ReleaseOutcome::Released, None),
            Standing::Refused => (ReleaseOutcome::AlreadyGone, Some(denial(round).await)),
            Standing::Unclear | Standing::Pending => (ReleaseOutcome::Uncertain(round.votes()), None),
        };
        Deletion { outcome, denial }
    }

    /// Returns where the acquire may have set the key, or may yet set it.
    pub(super) fn possible_keys(&self) -> Vec<PossibleKey> {
        let sent = self.acquire.started;
        let numbered = self.acquire.asked().zip(self.acquire.answers());
        let possible = numbered.filter_map(|(node, answer)| {
            let late = sent + self.acquire.budget + late_by(self.acquire.before[node].late_by);
            let from = match answer {
                Some(_) if self.acquire.was_sent_twice(node) => late,
                Some(Ok(Reply::Granted { .. })) => sent,
                None => late,
                Some(Err(fault)) if fault.may_have_executed() => late,
                Some(_) => return None,
            };
            let horizon = DeleteHorizon {
                from,
                connection: self.acquire.before[node].connection,
                is_sent_twice: self.acquire.was_sent_twice(node),
            };
            Some(PossibleKey { node, horizon })
        });
        possible.collect()
    }

    fn release_request(&self) -> Request {
        self.request(Action::Release {
            counter: None,
            notice: match self.announcement {
                Announcing::Notice(notice) => Some(notice),
                Announcing::Undecided | Announcing::Nothing => None,
            },
            keep_until: self.keep_until,
        })
    }

    /// Decides what the deletion announces. A lost attempt that cannot have had a quorum announces nothing: waiters elsewhere would
    /// ask in vain.
    fn give_up(&mut self) {
        if !matches!(self.announcement, Announcing::Undecided) {
            return;
        }
        let abandoned = Announcing::Notice(ReleaseNotice {
            kind: ReleaseKind::Abandoned,
            turn: None,
        });
        self.announcement = match &self.observer {
            // Waiters ask once, and learn when the keys expire now.
            Some(_) if self.keeps_on() => abandoned,
            Some(observer) => Announcing::Notice(observer.notice()),
            None if self.possible_keys().len() >= quorum(self.nodes.members().len()) => abandoned,
            None => Announcing::Nothing,
        };
    }

    /// Returns whether the keys stay for a while after the release.
    fn keeps_on(&self) -> bool {
        self.keep_until.and_then(time_left).is_some()
    }

    fn notify_local_waiters(&mut self) {
        if let Some(observer) = &self.observer {
            observer.freed();
        }
    }
}

/// Returns the votes of a refused release, once further answers cannot change whether they show a rival (E7).
async fn denial(round: &mut Round) -> Votes {
    loop {
        let votes = round.votes();
        if round.is_over() || !votes.may_yet_show_rival() {
            return votes;
        }
        let pending = round.tally().members.pending();
        round.settle(|tally| tally.members.pending() < pending).await;
    }
}

impl Drop for Claim {
    /// Deletes the keys (A6), ordered after every request under this owner token.
    fn drop(&mut self) {
        self.give_up();
        let left = self.won_on.take().unwrap_or_else(|| self.possible_keys());
        // First, so that no acquire is resent after the deletion.
        self.acquire.abandon();
        self.collecting = None;
        let mut release = self.release.take();
        // A release has woken the next waiter already.
        let observer = self.observer.clone().filter(|_| release.is_none());
        // Wake the next waiter once a quorum of deletions is queued. The +1 prevents that during the loop below.
        let awaited = AtomicUsize::new(left.len().min(quorum(self.nodes.members().len())) + 1);
        let freed = observer.map(|observer| Unsent(Arc::new(Freed { observer, awaited })));
        let sent = release.as_ref().map(|release| release.started);
        let mut in_flight = release.as_mut().map(Round::take_outstanding).unwrap_or_default();
        for PossibleKey { node, horizon } in left {
            let answer = release.as_ref().and_then(|release| release.answer(node));
            let reply = answer.and_then(|answer| deletion_answer(answer.clone()).ok());
            let is_final = |(reply, sent)| horizon.is_final(&reply, &*self.nodes[node], sent);
            if let (Some(observer), Some(Reply::Released { notified: true })) = (&self.observer, reply) {
                observer.notified();
            }
            if reply.zip(sent).is_some_and(is_final) {
                continue;
            }
            let pending = PendingDelete {
                request: Arc::new(self.release_request()),
                in_flight: in_flight
                    .iter()
                    .position(|call| call.number == node)
                    .zip(sent)
                    .map(|(at, sent)| (sent, in_flight.swap_remove(at).call)),
                unsent: freed
                    .as_ref()
                    .map(|freed| -> Box<dyn Send> { Box::new(Unsent(freed.0.clone())) }),
                on_notified: self
                    .observer
                    .clone()
                    .map(|observer| -> OnNotified { Box::new(move || observer.notified()) }),
                // The acquire may act after its budget, by the uncertainty of the node's clock.
                expired_at: self.expired_at.max(horizon.from + self.ttl),
                horizon,
            };
            self.cleanup.delete(&self.nodes, node, pending);
        }
    }
}

/// A deletion that the next acquire of this process must be ordered after. Dropped once it has its place in the pipeline. The last
/// awaited drop wakes the next waiter.
struct Unsent(Arc<Freed>);

struct Freed {
    observer: Arc<dyn ReleaseObserver>,
    awaited: AtomicUsize,
}

impl Drop for Unsent {
    fn drop(&mut self) {
        if self.0.awaited.fetch_sub(1, Relaxed) == 1 {
            self.0.observer.freed();
        }
    }
}
