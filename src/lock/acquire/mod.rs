//! Acquires locks: makes attempts (A1 to A6), and waits between them (W1, W2).
//!
//! Entry point: [`Acquire::run`]. `attempt.rs` is one attempt, `split_vote.rs` its verdict, `certify.rs` its fencing token, and
//! `failure.rs` why it was lost. `permit.rs` acquires a permit of a semaphore,
//! `several.rs` acquires a set of resources, `reentry.rs` acquires through a scope, and
//! `attach.rs` takes over a detached lease. This folder joins `keys/` and `lease/` with `waiting/`.

pub(crate) mod attach;
mod attempt;
mod certify;
mod failure;
mod permit;
pub(crate) mod reentry;
pub(crate) mod several;
mod split_vote;

use std::ops::ControlFlow;
use std::pin::{Pin, pin};
use std::sync::Arc;

use futures_util::future::{BoxFuture, FutureExt};
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::{Instrument, Span};

use crate::error::AcquireError;
use crate::lock::context::Context;
use crate::lock::holders::Clients;
use crate::lock::keys::cleanup::Cleanup;
use crate::lock::keys::reservation::Reservation;
use crate::lock::lease::Lease;
use crate::lock::waiting::{FrontWaiter, QueueId, Queues, Retry, Ticket};
use crate::node::{Holder, OwnerToken};
use crate::options::LockSettings;
use crate::protocol::group::{Barrier, Kind};
use crate::sys::metrics::{self, GaugeGuard, Label, OutcomeGuard};
use crate::sys::{millis, spans};
pub(crate) use failure::SharedFailure;
use failure::{AttemptFailure, FailureKind};

const LOG_TARGET: &str = "quorlock::acquire";

/// One acquire.
#[derive(Clone)]
pub(crate) struct Acquire {
    pub(crate) context: Context,
    pub(crate) cleanup: Cleanup,
    pub(crate) queues: Queues<Arc<SharedFailure>>,
    pub(crate) clients: Clients,
    pub(crate) resource: Arc<str>,
    pub(crate) key: Arc<str>,
    pub(crate) settings: LockSettings,
    pub(crate) retry: Retry,
    /// The span of the caller, to which the lease belongs.
    pub(crate) caller: Span,
}

impl Acquire {
    /// Acquires the lock, or waits for it as long as its settings say, and logs the outcome.
    pub(crate) fn run(mut self, is_queued: bool) -> BoxFuture<'static, Result<Lease, AcquireError>> {
        let label = self.settings.label;
        let span = spans::acquire(&self.resource, label);
        match is_queued {
            true => reported(async move { self.queued().await }, log_acquired, label, span),
            // A single attempt does not queue.
            false => reported(self.once(), log_acquired, label, span),
        }
    }

    /// Acquires in a single attempt.
    async fn once(mut self) -> Result<Lease, AcquireError> {
        let failure = match self.attempt().await {
            Ok(lease) => return Ok(lease),
            Err(failure) => failure,
        };
        if failure.is_held() {
            self.contended();
        }
        let _ = self.retry.next_attempt(failure.quorum_reachable(), 0);
        Err(self.failed(failure))
    }

    /// Waits for the lock. Only the first waiter of this process asks the nodes (W1).
    async fn queued(&mut self) -> Result<Lease, AcquireError> {
        // Readers and permits need not wait for each other's round trips.
        if self.settings.kind != Kind::Exclusive && !self.queues.is_busy(&self.queue_id()) {
            match Box::pin(self.attempt()).await {
                Ok(lease) => return Ok(lease),
                Err(failure) => drop(self.record_failure(failure)?),
            }
        }
        let mut ticket = self.queues.enter(self.queue_id());
        let entered = ticket.entered();
        let mut waits = None;
        let in_front = {
            let runtime = self.context.runtime.clone();
            let mut turn = pin!(ticket.wait_for_front(self.retry.end(), &runtime));
            match turn.as_mut().now_or_never() {
                Some(in_front) => in_front,
                None => {
                    self.contended();
                    waits = Some(GaugeGuard::waiter(self.settings.label));
                    match &entered {
                        None => turn.await,
                        Some(entered) => match Box::pin(self.follow(entered, turn)).await {
                            ControlFlow::Break(lease) => return Ok(lease),
                            ControlFlow::Continue(in_front) => in_front,
                        },
                    }
                }
            }
        };
        // Boxed, so that the waiters behind the first one are small.
        match in_front {
            true => Box::pin(self.ask_until_won(&ticket, waits)).await,
            false => Box::pin(self.final_attempt(&ticket)).await,
        }
    }

    /// Waits for a reader's `turn` in its queue, and keeps its place while it asks whenever the first reader has entered (B8).
    async fn follow(
        &self,
        entered: &Notify,
        mut turn: Pin<&mut impl Future<Output = bool>>,
    ) -> ControlFlow<Lease, bool> {
        loop {
            tokio::select! {
                biased;
                in_front = &mut turn => return ControlFlow::Continue(in_front),
                () = entered.notified() => if let Ok(lease) = self.attempt().await {
                    return ControlFlow::Break(lease);
                },
            }
        }
    }

    /// Makes attempts as the first waiter of the queue. `waits` counts it as a waiter, if it has waited already.
    async fn ask_until_won(
        &mut self,
        ticket: &Ticket<Arc<SharedFailure>>,
        mut waits: Option<GaugeGuard>,
    ) -> Result<Lease, AcquireError> {
        let context = self.context.clone();
        if let Some(shared) = self.recent_failure(ticket) {
            // The last attempt was made for every waiter whose time is up.
            if self.retry.is_over() {
                return Err(self.failed(shared.failure_now()));
            }
            self.retry.learn(shared.out_of_reach_since);
        }
        if self.settings.kind.limit().is_some() {
            waits.get_or_insert_with(|| GaugeGuard::waiter(self.settings.label));
            return Box::pin(self.wait_for_permit(ticket)).await;
        }
        let (mut front, mut reservation) = (FrontWaiter::new(ticket, &context), None);
        let has_answer = ticket.shared_failure().is_some();
        if let Some(wait) = front.wait_to_begin(has_answer, &mut self.retry) {
            waits.get_or_insert_with(|| GaugeGuard::waiter(self.settings.label));
            wait.await;
        }
        loop {
            front.attempt_starts();
            let failure = match self.attempt().await {
                Ok(lease) => {
                    forget_outage(ticket);
                    ticket.entered().inspect(|entered| entered.notify_waiters());
                    return Ok(lease);
                }
                Err(failure) => failure,
            };
            let moment = self.next_attempt(&failure);
            self.share(ticket, &failure);
            if failure.is_held() {
                self.contended();
            }
            let Some(moment) = moment else {
                return Err(self.failed(failure));
            };
            waits.get_or_insert_with(|| GaugeGuard::waiter(self.settings.label));
            if failure.votes.barrier() == Some(Barrier::Readers) {
                let new = || {
                    Box::new(Reservation::new(
                        &context,
                        &self.cleanup,
                        self.key.clone(),
                        &self.settings,
                    ))
                };
                reservation.get_or_insert_with(new).renew();
            }
            front.refused(&failure.votes, failure.round_trip);
            front.wait(moment, &mut self.retry).await;
        }
    }

    /// Makes one last attempt for all waiters of this queue whose time is up. Reuses another waiter's failure instead if that is
    /// newer than this acquire, or the lock is still held here.
    async fn final_attempt(&mut self, ticket: &Ticket<Arc<SharedFailure>>) -> Result<Lease, AcquireError> {
        let answer = |acquire: &Self| {
            let still_held = || {
                ticket
                    .shared_failure()
                    .filter(|shared| shared.failure.is_held() && ticket.held_here().is_some())
            };
            acquire.recent_failure(ticket).or_else(still_held)
        };
        if let Some(shared) = answer(self) {
            return Err(self.failed(shared.failure_now()));
        }
        let _alone = ticket
            .final_attempt(self.settings.node_budget, &self.context.runtime)
            .await;
        if let Some(shared) = answer(self) {
            return Err(self.failed(shared.failure_now()));
        }
        let failure = match self.attempt().await {
            Ok(lease) => {
                forget_outage(ticket);
                return Ok(lease);
            }
            Err(failure) => failure,
        };
        let _ = self.retry.next_attempt(failure.quorum_reachable(), 0);
        self.share(ticket, &failure);
        Err(self.failed(failure))
    }

    /// Returns the last failure of a waiter of this queue. `None` if there was none since this acquire began.
    fn recent_failure(&self, ticket: &Ticket<Arc<SharedFailure>>) -> Option<Arc<SharedFailure>> {
        ticket
            .shared_failure()
            .filter(|shared| shared.at >= self.retry.started())
    }

    fn share(&self, ticket: &Ticket<Arc<SharedFailure>>, failure: &AttemptFailure) {
        ticket.share(Some(Arc::new(SharedFailure {
            at: Instant::now(),
            failure: failure.clone(),
            out_of_reach_since: self.retry.out_of_reach_since(),
        })));
    }

    /// Counts a failed attempt outside of a queue. Returns when to make the next one; the error if waiting ends.
    fn record_failure(&mut self, failure: AttemptFailure) -> Result<Instant, AcquireError> {
        if failure.is_held() {
            self.contended();
        }
        self.next_attempt(&failure).ok_or_else(|| self.failed(failure))
    }

    /// Counts a failed attempt. Returns when to make the next one; `None` if waiting ends.
    fn next_attempt(&mut self, failure: &AttemptFailure) -> Option<Instant> {
        let again = self
            .retry
            .next_attempt(failure.quorum_reachable(), fastrand::u32(..));
        again.filter(|_| !failure.votes.barrier().is_some_and(Barrier::is_final))
    }

    /// Counts this acquire as contended, at most once.
    fn contended(&mut self) {
        if self.retry.mark_contended() {
            metrics::contended(self.settings.label);
        }
    }

    fn queue_id(&self) -> QueueId {
        QueueId::new(&self.key, &self.settings)
    }

    fn holder(&self, token: OwnerToken) -> Option<Holder> {
        let mut holder = self.clients.holder(token)?;
        if cfg!(debug_assertions) && holder.is_this_client {
            holder.taken_at = self.queues.holder_location(&self.key);
        }
        Some(holder)
    }

    fn failed(&self, failure: AttemptFailure) -> AcquireError {
        let (resource, retry) = (self.resource.clone(), &self.retry);
        let (attempts, waited, votes) = (retry.attempts(), retry.waited(), failure.votes);
        if let (FailureKind::NoQuorum, Some(conflict)) = (failure.kind, votes.conflict()) {
            return AcquireError::OtherNodes {
                resource,
                attempts,
                waited,
                conflict,
            };
        }
        // A waiting writer holds nothing, and the holder of one permit is no more in the way than the others.
        let holder = match votes.barrier() {
            None | Some(Barrier::Readers) => votes.holder(),
            Some(Barrier::Reservation | Barrier::Permit { .. }) => None,
            Some(Barrier::TooManyReaders) => return AcquireError::TooManyReaders { resource },
            Some(barrier @ (Barrier::Semaphore | Barrier::Lock)) => {
                let is_semaphore = barrier == Barrier::Semaphore;
                return AcquireError::OtherKind {
                    resource,
                    is_semaphore,
                };
            }
        };
        match failure.kind {
            FailureKind::Held | FailureKind::ReadByOwnKeys => AcquireError::Held {
                resource,
                attempts,
                waited,
                holder: holder.and_then(|token| self.holder(token)),
                votes,
            },
            FailureKind::NoQuorum | FailureKind::BlockedByOwnKeys => AcquireError::NoQuorum {
                resource,
                attempts,
                waited,
                votes,
            },
            FailureKind::TooLate | FailureKind::ClocksMoved => AcquireError::TooLate {
                resource,
                attempts,
                waited,
                votes,
            },
        }
    }
}

/// Clears the queue's shared failure if it reports an outage.
fn forget_outage(ticket: &Ticket<Arc<SharedFailure>>) {
    ticket.share(
        ticket
            .shared_failure()
            .filter(|shared| shared.failure.quorum_reachable()),
    );
}

/// Logs and counts the outcome of an acquire, in its span.
fn reported<F, T: 'static>(
    acquiring: F,
    log: fn(&T),
    label: Label,
    span: Span,
) -> BoxFuture<'static, Result<T, AcquireError>>
where
    F: Future<Output = Result<T, AcquireError>> + Send + 'static,
{
    // Boxed first: an async block stores a captured future twice if it awaits it.
    let acquiring = acquiring.boxed();
    let counted = async move {
        let pending = OutcomeGuard::acquire(label);
        let outcome = acquiring.await;
        pending.ended(outcome.as_ref().map_or_else(AcquireError::kind, |_| "acquired"));
        outcome.inspect(log).inspect_err(log_failure)
    };
    counted.instrument(span).boxed()
}

fn log_acquired(lease: &Lease) {
    let (attempts, wait_ms) = (lease.attempts(), millis(lease.waited()));
    Span::current()
        .record("outcome", "acquired")
        .record("attempts", attempts)
        .record("wait_ms", wait_ms);
    let token = lease.state().token.map(u64::from);
    tracing::debug!(target: LOG_TARGET, token, attempts, wait_ms, "acquired");
}

fn log_failure(error: &AcquireError) {
    let span = Span::current();
    span.record("outcome", error.kind());
    if let Some((attempts, waited)) = error.took() {
        span.record("attempts", attempts)
            .record("wait_ms", millis(waited));
    }
    tracing::debug!(target: LOG_TARGET, outcome = error.kind(), cause = %error, "not acquired");
}
