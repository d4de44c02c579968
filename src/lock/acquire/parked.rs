//! Waits for a release to execute an acquire that the nodes have parked (P8, P9).
//!
//! A node *parks* the next waiter's refused acquire: it stores the request, and the holder's release executes it. The node then sends the
//! grant by pub/sub, which saves a round trip in each handover.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use tokio::time::Instant;

use super::{AcquireCall, SLOW_REPLIES, split_vote};
use crate::lock::failure::{AttemptFailure, FailureKind};
use crate::lock::waiting::{NodeMessage, TICK};
use crate::protocol::quorum::{Verdict, quorum};
use crate::request::Outcome;
use crate::request::claim::PendingClaim;
use crate::request::round::Round;
use crate::sys::metrics::GaugeGuard;

impl AcquireCall {
    /// Waits until a quorum has granted the lock, or no release can bring that about.
    ///
    /// Meanwhile, the client's local queue of waiting tasks keeps the claim, the guard whose drop deletes the attempt's keys. Fails only if
    /// that queue has dropped the claim, as it does if this future is not polled for too long (P10).
    pub(super) async fn await_release(
        &self,
        pending: PendingClaim,
        limit: Duration,
    ) -> Result<PendingClaim, AttemptFailure> {
        let (entry, PendingClaim { mut round, claim }) = (pending.entry(), pending);
        let end = (round.started + limit).min(self.retry.deadline.limit().unwrap_or(round.ends));
        // Pass the claim to the queue before the first await, because the nodes may park and grant the request while this future is not
        // polled.
        let parked = self.queues.park(&self.queue_id, entry, claim);
        let (mut wait, mut timer) = (None, pin!(round.sleep_until(round.ends)));
        poll_fn(|cx| {
            round.take_late_answers(cx);
            let Some(messages) = parked.messages(cx.waker()) else {
                return Poll::Ready(());
            };
            if round.tally().responsive().is_some() {
                if round.tally().verdict() == Verdict::Won
                    || round.asked().all(|node| round.nonce(node).is_none())
                {
                    return Poll::Ready(());
                }
                let wait = wait.get_or_insert_with(|| ParkedWait::new(self, end));
                match wait.process_messages(&mut round, &messages) {
                    Some(until) if !parked.is_overtaken() => timer.set(round.sleep_until(until)),
                    _ => return Poll::Ready(()),
                }
            }
            timer.as_mut().poll(cx)
        })
        .await;
        round.parked_for = wait.as_ref().map(|wait| wait.began.elapsed());
        match parked.finish(wait.as_ref().map(|_| &round)) {
            Some(claim) => Ok(PendingClaim { round, claim }),
            None => Err(AttemptFailure::new(FailureKind::Split, round.votes(), &round)),
        }
    }
}

/// Decides how long a parked attempt waits.
struct ParkedWait {
    /// When a quorum had replied.
    began: Instant,
    end: Instant,
    _waiter: Option<GaugeGuard>,
}

impl ParkedWait {
    fn new(acquire: &AcquireCall, end: Instant) -> ParkedWait {
        // The gauge of waiters already counts a task that has waited before this attempt.
        let is_first = acquire.retry.attempts() == 0 && !acquire.retry.is_contended();
        let _waiter = is_first.then(|| GaugeGuard::waiter(acquire.settings.label));
        ParkedWait {
            began: Instant::now(),
            end,
            _waiter,
        }
    }

    /// Counts the grants among the nodes' messages. Returns until when to wait for more, or `None` if the attempt is decided.
    fn process_messages(&mut self, round: &mut Round, messages: &[(usize, NodeMessage)]) -> Option<Instant> {
        for (_, message) in messages {
            if let NodeMessage::Grant(grant) = message {
                round.accept_parked(*grant);
            }
        }
        let now = Instant::now();
        let has_grant = round.answers().flatten().flatten().any(Outcome::is_grant);
        if has_grant && !split_vote::shows_holder(round) {
            // Either the release is about to reach the other nodes, or contenders are parked behind each other's keys. The second case is a
            // deadlock, so wait only briefly.
            self.end = self.end.min(now + SLOW_REPLIES + 2 * round.round_trip());
        }
        let until = |node| self.may_count_until(round, node, messages);
        let mut ends: Vec<Instant> = round.asked().filter_map(until).collect();
        ends.sort_unstable();
        let until = self
            .end
            .min(*ends.iter().nth_back(quorum(round.nodes().len()) - 1)?);
        (round.tally().verdict() != Verdict::Won && until > now).then_some(until)
    }

    /// Returns until when to wait for this node as part of a quorum of grants. `None` if the node cannot be part of one.
    fn may_count_until(
        &self,
        round: &Round,
        node: usize,
        messages: &[(usize, NodeMessage)],
    ) -> Option<Instant> {
        let refusal = match round.answer(node) {
            None => return Some(self.began + SLOW_REPLIES.max(round.round_trip())),
            Some(Ok(Outcome::Granted { .. })) => return Some(self.end),
            Some(Ok(Outcome::Refused(refusal))) if round.nonce(node).is_some() => refusal,
            Some(_) => return None,
        };
        // Only a release executes a parked request. None comes if the holder's key expires, or if the woken waiter ahead misses its turn to
        // take the lock. So stop waiting at that expiry, or when the node has told this client to ask again.
        let expires_at = refusal
            .remaining
            .and_then(|left| self.began.checked_add(left + TICK));
        let ask_by = messages.iter().find_map(|(sender, message)| match message {
            NodeMessage::AskBy(at) if *sender == node => Some(*at),
            _ => None,
        });
        [Some(self.end), expires_at, ask_by].into_iter().flatten().min()
    }
}
