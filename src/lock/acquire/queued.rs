//! Waits for a lock in this process's queue, which says when to make an attempt (W1).

use std::time::Duration;

use tokio::time::Instant;

use super::AcquireCall;
use crate::error::AcquireError;
use crate::lock::failure::{AttemptFailure, FailureKind};
use crate::lock::lease::Lease;
use crate::lock::waiting::{AttemptPlan, RefusedAttempt, Ticket};
use crate::node::votes::{NodeVote, Votes};
use crate::node::{QueueChange, Reply};
use crate::protocol::group::{Kind, RefusalReason};
use crate::protocol::quorum::Vote;
use crate::request::reservation::Reservation;
use crate::sys::metrics::GaugeGuard;

/// A call's next step.
pub(super) enum Next {
    Attempt(AttemptPlan),
    /// The attempt that decides the answer. It bypasses the nodes' queue.
    LastAttempt,
    Wait,
    GiveUp(Box<AttemptFailure>),
}

/// What a call holds while it waits. A single attempt holds none of it.
#[derive(Default)]
pub(super) struct WaitState {
    gauge: Option<GaugeGuard>,
    ticket: Option<Ticket>,
}

impl WaitState {
    /// Leaves the queue with the lock.
    pub(super) fn leave_with(self, lease: &Lease, was_last_attempt: bool) {
        if let Some(ticket) = self.ticket {
            if was_last_attempt {
                ticket.share_win(held_by(lease));
            }
            ticket.served();
        }
    }
}

impl AcquireCall {
    /// Returns whether the call must first wait for this client's holder or waiters.
    pub(crate) fn is_behind_own_tasks(&self) -> bool {
        !self.retry.deadline.is_single_attempt() && self.queues.is_busy(&self.queue_id)
    }

    pub(super) fn first_step(&mut self, waiter: &mut WaitState) -> Next {
        if self.retry.deadline.is_single_attempt() {
            self.retry.deadline.end_wait_if_due();
            return Next::LastAttempt;
        }
        // Readers and permits can be granted concurrently, so they skip the queue unless somebody is known to be waiting.
        if self.settings.kind != Kind::Exclusive && !self.is_behind_own_tasks() {
            return self.fit_to_settings(self.queues.attempt_without_place(&self.queue_id, &self.retry));
        }
        self.join_queue(waiter)
    }

    fn join_queue(&mut self, waiter: &mut WaitState) -> Next {
        let (ticket, plan) = self.queues.join(&self.queue_id, &self.retry);
        waiter.ticket = Some(ticket);
        let Some(plan) = plan else {
            self.contended();
            return Next::Wait;
        };
        self.fit_to_settings(plan)
    }

    /// Waits until the queue allows an attempt, the time is up, or the caller no longer needs the lock.
    pub(super) async fn wait_in_queue(&mut self, waiter: &mut WaitState) -> Next {
        let Some(ticket) = &waiter.ticket else {
            return self.join_queue(waiter);
        };
        waiter
            .gauge
            .get_or_insert_with(|| GaugeGuard::waiter(self.settings.label));
        let until_due = || ticket.wait_until_due(self.retry.deadline.limit());
        let plan = match &self.retry.early_exit {
            None => until_due().await,
            // Boxed, so that the futures of other waiters are small.
            Some(early_exit) => match Box::pin(early_exit.requested.run_until_cancelled(until_due())).await {
                Some(plan) => plan,
                None => return Next::GiveUp(Box::new(self.held_without_asking())),
            },
        };
        let Some(plan) = plan else {
            // Boxed, so that a waiter's future is small.
            return Box::pin(self.end_wait(ticket)).await;
        };
        if let Some(shared) = ticket.failure_since(self.retry.deadline.started()) {
            self.retry.learn(shared.unreachable_since);
        }
        if plan.permit.is_some() {
            self.retry.reset_backoff();
        }
        self.fit_to_settings(plan)
    }

    fn held_without_asking(&self) -> AttemptFailure {
        let nodes = self.context.nodes();
        let votes = nodes.iter().map(|node| NodeVote {
            node: node.name().clone(),
            answer: None,
        });
        AttemptFailure::after(FailureKind::Held, Votes::of_lists(votes.collect(), nodes.lists()))
    }

    /// Ends a wait whose time is up, with a recent failure of the queue or with an attempt of its own.
    async fn end_wait(&mut self, ticket: &Ticket) -> Next {
        self.retry.deadline.end_wait_if_due();
        let began = Instant::now();
        let extra_time = self
            .retry
            .deadline
            .extra_time_left(began, self.round_trip(Duration::ZERO));
        if let Some(shared) = ticket.time_out(&self.retry, extra_time).await {
            return Next::GiveUp(Box::new(shared.failure_now()));
        }
        if began.elapsed() >= extra_time {
            // The other task's split vote was this task's, too.
            self.retry.deadline.begin_extra_time(began);
        }
        Next::LastAttempt
    }

    fn fit_to_settings(&self, mut plan: AttemptPlan) -> Next {
        // A writer in the nodes' queue may be waiting for the reader in which this one is nested.
        plan.queue.take_if(|_| self.settings.overtakes);
        if let Some(QueueChange::Wait { parks_for, .. }) = &mut plan.queue {
            parks_for.take_if(|_| !self.settings.may_park());
        }
        Next::Attempt(plan)
    }

    /// Records a failed attempt, and decides whether the call goes on.
    pub(super) fn after_failure(&mut self, waiter: &mut WaitState, failure: AttemptFailure) -> Next {
        if failure.kind == FailureKind::Shed {
            return Next::GiveUp(Box::new(failure));
        }
        let Some(ticket) = &waiter.ticket else {
            if failure.is_inconclusive() {
                self.contended();
            } else if self.count_failure(&failure).is_none() {
                return Next::GiveUp(Box::new(failure));
            }
            return Next::Wait;
        };
        let gives_up = self.count_failure(&failure).is_none();
        ticket.share(&failure, &self.retry);
        // If the time is up and the lock may be free, a last attempt follows.
        if gives_up && !(self.retry.deadline.has_reached_limit() && failure.is_inconclusive()) {
            self.reserve_for_other_writers(ticket, &failure);
            return Next::GiveUp(Box::new(failure));
        }
        let refusal = RefusedAttempt::of(&failure);
        if refusal.must_reserve {
            self.reserve(ticket);
        }
        ticket.refused(&failure, &refusal, &self.retry);
        Next::Wait
    }

    /// Counts the last attempt, and passes its failure to the other waiters whose time is up.
    pub(super) fn after_last_failure(&mut self, waiter: &WaitState, failure: AttemptFailure) -> Next {
        if failure.kind != FailureKind::Shed {
            self.retry.record_failure(failure.quorum_reachable(), 0);
        }
        match &waiter.ticket {
            Some(ticket) => {
                ticket.share(&failure, &self.retry);
                self.reserve_for_other_writers(ticket, &failure);
            }
            None if failure.is_held() => self.contended(),
            None => {}
        }
        Next::GiveUp(Box::new(failure))
    }

    /// Leaves the queue without the lock, and returns the caller's error.
    pub(super) fn give_up(&self, waiter: WaitState, failure: AttemptFailure) -> AcquireError {
        let error = self.error(failure, waiter.ticket.as_ref());
        if let Some(ticket) = waiter.ticket {
            ticket.give_up();
        }
        error
    }

    /// Keeps new readers out, so that they cannot starve the writers (B7).
    fn reserve(&self, ticket: &Ticket) {
        ticket.reserve(|| Reservation::new(&self.context, &self.cleanup, self.key.clone(), &self.settings));
    }

    /// Under overload, each writer may reach its limit before it can reserve the lock for itself.
    fn reserve_for_other_writers(&self, ticket: &Ticket, failure: &AttemptFailure) {
        if failure.votes.refusal_reason() == Some(RefusalReason::Readers) && ticket.has_other_waiters() {
            self.reserve(ticket);
        }
    }
}

/// Returns the failure of an attempt that meets this lease.
fn held_by(lease: &Lease) -> AttemptFailure {
    let mut failure = AttemptFailure::after(FailureKind::Held, lease.votes().clone());
    for (node, vote) in lease.votes().iter().enumerate() {
        if vote.vote() == Some(Vote::Yes) {
            let refusal = Reply::Held {
                remaining: Some(lease.remaining()),
                holder: Some(lease.owner()),
            };
            failure.votes.replace_answer(node, Ok(refusal));
        }
    }
    failure
}
