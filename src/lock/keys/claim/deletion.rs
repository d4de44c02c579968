//! Deletes the keys of a claim (A6, L1, L2).
//!
//! A release sends one deletion to every node and waits for a quorum. Whatever is not confirmed by then goes to the clean-up tasks,
//! which retry. A dropped claim skips the first step and hands all its keys to the clean-up tasks.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::keys::Keys;
use crate::error::ReleaseOutcome;
use crate::lock::keys::cleanup::{Leftover, deletion_answered};
use crate::lock::keys::observer::{FreedLatch, ReleaseObserver};
use crate::lock::round::Round;
use crate::node::keys::{NextStep, NodeId};
use crate::node::votes::Votes;
use crate::node::{Answer, Detail, Fault, Outstanding, Request};
use crate::protocol::quorum::{HoldVerdict, Tallies, quorum};

/// The time between the deletions of a release that follows a slot to its new master. Finding that master takes a few round trips.
const REDIRECTION_PAUSE: Duration = Duration::from_millis(50);

/// The result of a release.
pub(crate) struct ReleaseResult {
    pub(crate) outcome: ReleaseOutcome,
    /// The nodes' replies, if they show that no quorum had the key. They may prove that another client took the lock (E7).
    pub(crate) denial: Option<Votes>,
}

/// What to delete on each node, and whom to notify.
pub(super) struct Deletion {
    pub(super) keys: Keys,
    pub(super) request: Request,
    pub(super) observer: Option<Arc<dyn ReleaseObserver>>,
}

/// A release in flight. Dropping it hands the unconfirmed keys to the clean-up, which makes the release cancel safe.
struct Release {
    round: Round,
    deletion: Option<Box<Deletion>>,
}

impl Drop for Release {
    fn drop(&mut self) {
        if let Some(deletion) = self.deletion.take() {
            deletion.clean_up_unconfirmed(&mut self.round);
        }
    }
}

impl Deletion {
    /// Sends the deletion to all nodes, and waits until the replies decide the outcome (L1).
    pub(super) async fn release(self: Box<Self>) -> ReleaseResult {
        let (keys, observer) = (&self.keys, self.observer.clone());
        let mut release = Release {
            round: keys.round(self.request.clone(), keys.release_timeout),
            deletion: Some(self),
        };
        let round = &mut release.round;
        round.send_to(round.asked());
        // Every connection has the deletion queued, so the next waiter's acquire is executed after it.
        if let Some(observer) = observer {
            observer.freed();
        }
        let (outcome, denial) = match standing(round).await {
            HoldVerdict::Confirmed => (ReleaseOutcome::Released, None),
            HoldVerdict::Refused => (ReleaseOutcome::AlreadyGone, Some(final_denial(round).await)),
            HoldVerdict::Unclear | HoldVerdict::Pending => {
                // Boxed, so that this rare case does not make every release's future larger.
                (Box::pin(follow_redirection(round)).await, None)
            }
        };
        ReleaseResult { outcome, denial }
    }

    /// After a release: passes to the background clean-up each key whose deletion has no final reply.
    ///
    /// Most releases return before the slowest nodes have replied. To spare the clean-up tasks, those keys are judged once the replies
    /// have arrived, or one of the nodes has failed.
    fn clean_up_unconfirmed(self: Box<Self>, round: &mut Round) {
        let (numbers, sent) = (self.keys.to_delete(), round.started);
        let unanswered = round.outstanding.split_off(|number| numbers.contains(&number));
        round.abandon();
        for number in numbers {
            match round.answer(number) {
                _ if unanswered.numbers().contains(&number) => {}
                Some(answer) => self.accept(number, answer, round.detail(number), sent),
                None => self.clean_up(number, None, None),
            }
        }
        if unanswered.numbers().is_empty() {
            return;
        }
        let expired_at = self.keys.row.lock().expired_at;
        let unfinished = self
            .keys
            .cleanup
            .postpone_finish(expired_at.max(sent) + round.timeout);
        unanswered.when_answered(move |mut unanswered| {
            while let Some((number, answer)) = unanswered.take(0, None) {
                self.accept(number, &answer, None, sent);
            }
            while let Some(&number) = unanswered.numbers().first() {
                let in_flight = unanswered.split_off(|other| other == number);
                self.clean_up(number, Some((sent, in_flight)), None);
            }
            drop(unfinished);
        });
    }

    /// Passes all keys to the clean-up (L2), and wakes the next local waiter once the deletions are queued for a quorum of nodes.
    pub(super) fn in_background(&self) {
        let numbers = self.keys.to_delete();
        let needed = numbers.len().min(quorum(self.keys.nodes.members().len()));
        // This function holds one count itself, so that the latch also opens if there is no key to delete.
        let latch = self
            .observer
            .clone()
            .map(|observer| FreedLatch::new(observer, needed + 1));
        for number in numbers {
            self.clean_up(number, None, latch.clone());
        }
        if let Some(latch) = latch {
            latch.count_down();
        }
    }

    /// Takes a node's answer to the deletion that was `sent`. `detail` is what a round has already split off the answer.
    fn accept(&self, number: usize, answer: &Answer, detail: Option<Detail>, sent: Instant) {
        if let (Some(observer), Ok(reply)) = (&self.observer, answer) {
            let (reply, own_detail) = reply.normalize();
            observer.answered(reply, detail.or(own_detail));
        }
        if deletion_answered(&self.keys.row, &self.keys.nodes[number], answer, sent) != NextStep::Done {
            self.clean_up(number, None, None);
        }
    }

    /// Passes a key to its node's clean-up task, with the deletion that is in flight, if any.
    fn clean_up(
        &self,
        number: usize,
        in_flight: Option<(Instant, Outstanding)>,
        latch: Option<Arc<FreedLatch>>,
    ) {
        let (keys, node) = (&self.keys, &self.keys.nodes[number]);
        let mut leftover = Leftover::new(
            &keys.row,
            NodeId::of(node),
            &self.request,
            keys.ttl,
            keys.release_timeout,
        );
        leftover.in_flight = in_flight.map(Box::new);
        leftover.latch = latch;
        leftover.observer = self.observer.clone();
        keys.cleanup.delete(node, leftover);
    }
}

/// Waits for the verdict of the members. A node that is joining the node set may never have had the key.
async fn standing(round: &mut Round) -> HoldVerdict {
    let is_decided = |tally: &Tallies| tally.members.standing() != HoldVerdict::Pending;
    round.settle(is_decided).await;
    round.tally().members.standing()
}

/// Returns the outcome of a release that no quorum has confirmed. If a slot has just changed its master, first repeats the failed
/// deletions until the round's timeout.
async fn follow_redirection(round: &mut Round) -> ReleaseOutcome {
    let votes = round.votes();
    let is_redirected = votes.any_fault(Fault::is_slot_moving);
    while is_redirected && round.repeat_after(REDIRECTION_PAUSE, Result::is_err).await {
        match standing(round).await {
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
