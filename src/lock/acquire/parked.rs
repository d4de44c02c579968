//! Waits for a release to execute an acquire that the nodes have parked (P8, P9).

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use tokio::time::Instant;

use super::{Acquire, SLOW_REPLIES, split_vote};
use crate::lock::failure::AttemptFailure;
use crate::lock::waiting::{NodeMessage, TICK};
use crate::protocol::quorum::{Verdict, quorum};
use crate::request::Outcome;
use crate::request::claim::PendingClaim;
use crate::request::round::Round;
use crate::sys::metrics::GaugeGuard;

/// Returns whether the attempt lacks a quorum that a release may yet complete.
pub(super) fn is_parked(round: &Round) -> bool {
    round.tally().verdict() != Verdict::Won && round.asked().any(|node| round.nonce(node).is_some())
}

impl Acquire {
    /// Returns the claim once a quorum has granted the lock. Fails if no quorum can, and at the latest `limit` after the attempt began.
    ///
    /// Cancel safe: the claim is given back.
    pub(super) async fn await_release(
        &self,
        pending: PendingClaim,
        limit: Duration,
    ) -> Result<PendingClaim, AttemptFailure> {
        // A task that has been refused before is counted already.
        let _waiter = (!self.retry.is_contended()).then(|| GaugeGuard::waiter(self.settings.label));
        let (entry, PendingClaim { mut round, claim }) = (pending.entry(), pending);
        let mut wait = Wait::new(&round, limit, self.retry.end());
        let parked = self.queues.park(&self.queue_id, entry, &round, claim, wait.end);
        let (mut timer, mut armed_for) = (pin!(None), None);
        poll_fn(|cx| {
            round.take_answers(cx);
            let messages = parked.messages(cx.waker());
            let Some(until) = messages.and_then(|messages| wait.take(&mut round, &messages)) else {
                return Poll::Ready(());
            };
            if armed_for.replace(until) != Some(until) {
                timer.set(Some(round.sleep_until(until)));
            }
            timer
                .as_mut()
                .as_pin_mut()
                .map_or(Poll::Ready(()), |timer| timer.poll(cx))
        })
        .await;
        if let Some(claim) = parked
            .take_claim()
            .filter(|_| round.tally().verdict() == Verdict::Won)
        {
            return Ok(PendingClaim { round, claim });
        }
        let mut failure = self.explain_refusal(&round);
        failure.votes = failure.votes.aged(wait.began.elapsed());
        Err(failure)
    }
}

/// Decides how long a parked attempt waits.
struct Wait {
    /// When a quorum had replied.
    began: Instant,
    /// Until when the replies of the other nodes are awaited.
    replies_until: Instant,
    end: Instant,
    has_seen_holder: bool,
    /// The number of grants that have come through the inbox.
    handed_over: usize,
}

impl Wait {
    fn new(round: &Round, limit: Duration, callers_end: Option<Instant>) -> Wait {
        let (began, end) = (Instant::now(), round.started + limit);
        Wait {
            began,
            replies_until: began + SLOW_REPLIES.max(round.round_trip()),
            end: callers_end.map_or(end, |callers_end| end.min(callers_end)),
            has_seen_holder: false,
            handed_over: 0,
        }
    }

    /// Counts the grants among the nodes' messages. Returns until when to wait for more, or `None` if the attempt is decided.
    fn take(&mut self, round: &mut Round, messages: &[(usize, NodeMessage)]) -> Option<Instant> {
        self.has_seen_holder |= split_vote::shows_holder(round);
        for (_, message) in messages {
            if let NodeMessage::Grant(grant) = message {
                self.handed_over += usize::from(round.accept_parked(*grant));
            }
        }
        if round.tally().verdict() == Verdict::Won {
            return None;
        }
        let mut ends: Vec<Instant> = round
            .asked()
            .filter_map(|node| self.may_count_until(round, node, messages))
            .collect();
        ends.sort_unstable_by(|a, b| b.cmp(a));
        let until = self.end.min(*ends.get(quorum(round.nodes().len()) - 1)?);
        // Contenders that have split the vote may each be parked behind the other's keys.
        let grants = round
            .answers()
            .flatten()
            .flatten()
            .filter(|outcome| outcome.is_grant());
        let may_block_rival = !self.has_seen_holder && grants.count() > self.handed_over;
        let until = if may_block_rival {
            until.min(self.replies_until)
        } else {
            until
        };
        // A timer would round a moment that has passed up to its next tick.
        (until > Instant::now()).then_some(until)
    }

    /// Returns until when this node is expected to be part of a quorum. `None` if it cannot be.
    fn may_count_until(
        &self,
        round: &Round,
        node: usize,
        messages: &[(usize, NodeMessage)],
    ) -> Option<Instant> {
        let refusal = match round.answer(node) {
            None => return Some(self.replies_until),
            Some(Ok(Outcome::Granted { .. })) => return Some(self.end),
            Some(Ok(Outcome::Refused(refusal))) if round.nonce(node).is_some() => refusal,
            Some(_) => return None,
        };
        // No release follows the expiry of the holder's key, or a missed turn.
        let in_time = refusal
            .remaining
            .and_then(|left| self.began.checked_add(left + TICK));
        let told = messages.iter().find_map(|(sender, message)| match message {
            NodeMessage::AskBy(at) if *sender == node => Some(*at),
            _ => None,
        });
        [Some(self.end), in_time, told].into_iter().flatten().min()
    }
}
