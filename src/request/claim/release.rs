//! Deletes the key of a claim on all nodes (A6, L1, L2).
//!
//! A release sends one deletion to every node, and waits for a quorum. Deletions that are not confirmed by then go to the background
//! cleanup, which retries them. The deletions of a dropped claim go to the cleanup at once.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::requester::Requester;
use crate::error::ReleaseOutcome;
use crate::node::votes::Votes;
use crate::protocol::node::fault::reason::Cause;
use crate::protocol::quorum::{HoldVerdict, Tallies, quorum};
use crate::request::cleanup::{DeletionListener, Leftover, SentLatch, deletion_answered};
use crate::request::key::{NextStep, NodeId, PerNode};
use crate::request::operation::Request;
use crate::request::outcome::Answer;
use crate::request::outstanding::Outstanding;
use crate::request::round::Round;

/// The pause between a release's retries while a cluster's hash slot moves to a new master. Finding that master takes a few round trips.
const REDIRECTION_PAUSE: Duration = Duration::from_millis(50);

pub(crate) struct ReleaseResult {
    pub(crate) outcome: ReleaseOutcome,
    /// The nodes' replies, if they show that no quorum had the key. They may prove that another client took the lock (E7).
    pub(crate) denial: Option<Votes>,
}

/// A key that is given up, and the request that deletes it.
pub(super) struct GivenUpKey {
    pub(super) requester: Requester,
    pub(super) request: Request,
    pub(super) listener: Option<Arc<dyn DeletionListener>>,
}

/// A release that is queued on every connection, so that this client's next acquire is executed after the release.
pub(crate) struct Release {
    round: Round,
    /// `None` once the remaining work has been passed to the cleanup.
    key: Option<Box<GivenUpKey>>,
}

impl Release {
    #[inline(always)]
    pub(super) fn send(key: Box<GivenUpKey>) -> Release {
        let round = key
            .requester
            .round(key.request.clone(), key.requester.release_timeout);
        // The release exists before anything is sent, so that it cleans up if a user's node panics.
        let mut release = Release {
            round,
            key: Some(key),
        };
        release.round.send_to(release.round.asked());
        release
    }

    /// Waits until the replies decide the outcome, and leaves the rest to the cleanup (L1). Cancel safe.
    pub(crate) async fn outcome(&mut self) -> ReleaseResult {
        let verdict = hold_verdict(&mut self.round).await;
        let round = &mut self.round;
        let (outcome, denial) = match verdict {
            HoldVerdict::Confirmed => (ReleaseOutcome::Released, None),
            // Boxed, so that these rare cases do not make every release's future larger.
            HoldVerdict::Refused => (
                ReleaseOutcome::AlreadyGone,
                Some(Box::pin(final_denial(round)).await),
            ),
            HoldVerdict::Unclear | HoldVerdict::Pending => (Box::pin(follow_redirection(round)).await, None),
        };
        self.finish();
        ReleaseResult { outcome, denial }
    }

    /// Processes the answers that have arrived, and arranges for the other answers to be processed when they arrive.
    fn finish(&mut self) {
        if let Some(key) = self.key.take() {
            let unanswered = key.take_answers(&mut self.round);
            key.await_slow_nodes(unanswered, &self.round);
        }
    }
}

impl Drop for Release {
    /// Does something only if the release was cancelled.
    fn drop(&mut self) {
        self.finish();
    }
}

impl GivenUpKey {
    /// Ends the round, and processes the answer of each node that may have the key. Returns the requests that are still unanswered.
    fn take_answers(&self, round: &mut Round) -> Outstanding {
        let numbers = self.requester.to_delete();
        let unanswered = round.outstanding.split_off(|number| numbers.contains(&number));
        round.abandon();
        for number in numbers {
            match round.answer(number) {
                _ if unanswered.numbers().contains(&number) => {}
                Some(answer) => self.accept(number, answer, round.started),
                None => self.clean_up(number, None, None),
            }
        }
        unanswered
    }

    /// Most releases return before the slowest nodes have replied. To avoid waking the cleanup tasks, a callback processes those replies
    /// once the last node has answered, or any node has failed.
    fn await_slow_nodes(self: Box<Self>, unanswered: Outstanding, round: &Round) {
        if unanswered.numbers().is_empty() {
            return;
        }
        let sent = round.started;
        // A drain (a graceful shutdown) waits for a quorum of confirmations. Until there is a quorum, the drain must see each confirmation
        // as it arrives, and the callback would run too late (L3).
        if !self.is_confirmed(round) {
            return self.clean_up_unanswered(unanswered, sent);
        }
        let Requester { tracked, cleanup, .. } = &self.requester;
        let expired_at = tracked.lock().expired_at;
        let unfinished = cleanup.postpone_finish(&[], expired_at.max(sent) + round.timeout);
        unanswered.when_answered(move |unanswered| {
            self.clean_up_unanswered(unanswered, sent);
            drop(unfinished);
        });
    }

    /// Returns whether a quorum has answered the deletion, and needs no further deletion.
    fn is_confirmed(&self, round: &Round) -> bool {
        let nodes = round.nodes();
        let mut tracked = self.requester.tracked.lock();
        let is_leftover: PerNode<bool> = nodes
            .iter()
            .map(|node| tracked.on(NodeId::of(node)).is_leftover)
            .collect();
        nodes
            .lists()
            .have_quorum(|number| round.outcome(number).is_some() && !is_leftover[number])
    }

    /// Processes the answers that have arrived meanwhile, and lets the cleanup await the other answers.
    fn clean_up_unanswered(&self, mut unanswered: Outstanding, sent: Instant) {
        while let Some((number, answer)) = unanswered.take(0, None) {
            self.accept(number, &answer, sent);
        }
        while let Some(&number) = unanswered.numbers().first() {
            let in_flight = unanswered.split_off(|other| other == number);
            self.clean_up(number, Some((sent, in_flight)), None);
        }
    }

    /// Leaves the deletion to the cleanup (L2). The listener is told once a quorum of connections has the deletion.
    pub(super) fn delete_in_background(&self) {
        let numbers = self.requester.to_delete();
        let needed = numbers.len().min(quorum(self.requester.nodes.members().len()));
        // This function holds one count itself, so that the latch also opens if there is no key to delete.
        let latch = self
            .listener
            .clone()
            .map(|listener| SentLatch::new(listener, needed + 1));
        for number in numbers {
            self.clean_up(number, None, latch.clone());
        }
        if let Some(latch) = latch {
            latch.count_down();
        }
    }

    /// Processes a node's answer to the deletion that was sent at `sent`. Unless the answer is final, the cleanup repeats the deletion.
    fn accept(&self, number: usize, answer: &Answer, sent: Instant) {
        if let (Some(listener), Ok(outcome)) = (&self.listener, answer) {
            listener.answered(outcome);
        }
        let Requester { tracked, nodes, .. } = &self.requester;
        if deletion_answered(tracked, &nodes[number], answer, sent) != NextStep::Done {
            self.clean_up(number, None, None);
        }
    }

    /// Passes the key to a node's cleanup task, with the deletion that is in flight, if any.
    fn clean_up(
        &self,
        number: usize,
        in_flight: Option<(Instant, Outstanding)>,
        latch: Option<Arc<SentLatch>>,
    ) {
        let Requester {
            tracked,
            nodes,
            cleanup,
            key_ttl,
            release_timeout,
            ..
        } = &self.requester;
        let node = &nodes[number];
        let mut leftover = Leftover::new(
            tracked,
            NodeId::of(node),
            &self.request,
            *key_ttl,
            *release_timeout,
        );
        leftover.in_flight = in_flight.map(Box::new);
        leftover.latch = latch;
        leftover.listener = self.listener.clone();
        cleanup.delete(node, leftover);
    }
}

/// Waits until the replies of the current members decide the release. A node that is still joining the node set does not count, because it
/// may never have had the key.
async fn hold_verdict(round: &mut Round) -> HoldVerdict {
    let is_decided = |tally: &Tallies| tally.members.hold_verdict() != HoldVerdict::Pending;
    round.settle(is_decided).await;
    round.tally().members.hold_verdict()
}

/// Returns the outcome of a release that no quorum has confirmed. If a cluster's hash slot is moving to a new master, first retries the
/// failed deletions until the round's timeout.
async fn follow_redirection(round: &mut Round) -> ReleaseOutcome {
    let votes = round.votes();
    let is_redirected = votes.any_fault(|fault| fault.has_cause(Cause::SlotMoving));
    while is_redirected && round.repeat_after(REDIRECTION_PAUSE, Result::is_err).await {
        match hold_verdict(round).await {
            HoldVerdict::Confirmed => return ReleaseOutcome::Released,
            // A missing key does not prove that the lease was lost: an earlier deletion may have been executed without a reply.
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
        if round.is_over() || !votes.may_yet_show_other_holder() {
            return votes;
        }
        let pending = round.tally().members.pending();
        round.settle(|tally| tally.members.pending() < pending).await;
    }
}
