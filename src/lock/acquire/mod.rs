//! Acquires locks: makes attempts (A1 to A6), and waits between them (W1, W2).
//!
//! [`Acquire::run`] is the entry point. This file has the retry loop. Tasks of one process that want the same lock form a queue, and only
//! the head of the queue sends requests. This folder connects `keys/` and `lease/` with `waiting/`.
//!
//! | file | job |
//! |---|---|
//! | `attempt.rs` | one attempt, from the request to the lease |
//! | `split_vote.rs` | waits for the attempt's verdict, and breaks ties between contenders |
//! | `certify.rs` | agrees on the attempt's fencing token |
//! | `failure.rs` | why an attempt failed |
//! | `permit.rs` | acquires a permit of a semaphore |
//! | `several.rs` | acquires a multi-lock: several resources, all or nothing |
//! | `reentry.rs` | acquires through a scope, which makes locks re-entrant |
//! | `attach.rs` | resumes or releases a lease that another process has detached |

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
use crate::node::{Holder, Nodes, OwnerToken};
use crate::options::LockSettings;
use crate::protocol::group::{Barrier, Kind};
use crate::sys::metrics::{self, GaugeGuard, OutcomeGuard};
use crate::sys::{millis, spans};
pub(crate) use failure::SharedFailure;
use failure::{AttemptFailure, FailureKind};

const LOG_TARGET: &str = "quorlock::acquire";

/// One call to acquire a resource, with its settings and its retry state.
#[derive(Clone)]
pub(crate) struct Acquire {
    pub(crate) context: Context,
    pub(crate) cleanup: Cleanup,
    pub(crate) queues: Queues<Arc<SharedFailure>>,
    pub(crate) clients: Clients,
    pub(crate) resource: Arc<str>,
    pub(crate) key: Arc<str>,
    pub(crate) queue_id: QueueId,
    pub(crate) settings: LockSettings,
    pub(crate) retry: Retry,
    /// The caller's `tracing` span, which becomes the parent of the lease's span.
    pub(crate) caller: Span,
}

impl Acquire {
    /// Acquires the lock, or waits for it as long as its settings say, and logs the outcome.
    pub(crate) fn run(mut self, is_queued: bool) -> BoxFuture<'static, Result<Lease, AcquireError>> {
        let span = spans::acquire(&self.resource, self.settings.label);
        let acquiring = async move {
            let pending = OutcomeGuard::acquire(self.settings.label);
            let outcome = if is_queued {
                self.queued().await
            } else {
                self.once().await
            };
            report(pending, outcome, log_acquired)
        };
        acquiring.instrument(span).boxed()
    }

    /// Makes a single attempt, without joining this process's queue.
    async fn once(&mut self) -> Result<Lease, AcquireError> {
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

    /// Waits for the lock in this process's queue. Only the head of the queue sends requests (W1).
    async fn queued(&mut self) -> Result<Lease, AcquireError> {
        // Readers and permits can be granted concurrently, so they skip the queue unless somebody is known to be waiting.
        if self.settings.kind != Kind::Exclusive && !self.queues.is_busy(&self.queue_id) {
            match Box::pin(self.attempt()).await {
                Ok(lease) => return Ok(lease),
                Err(failure) => drop(self.record_failure(failure)?),
            }
        }
        let mut ticket = self.queues.enter(self.queue_id());
        if self.settings.kind == Kind::Exclusive && ticket.take_front_if_uncontended() {
            let nodes = self.context.nodes();
            return match self.attempt().await {
                Ok(lease) => {
                    forget_outage(&ticket);
                    Ok(lease)
                }
                Err(failure) => Box::pin(self.retry_after(&ticket, nodes, failure)).await,
            };
        }
        let entered = ticket.entered();
        let mut waiter_gauge = None;
        let is_head = {
            let runtime = self.context.runtime.clone();
            let mut turn = pin!(ticket.wait_for_front(self.retry.end(), &runtime));
            match turn.as_mut().now_or_never() {
                Some(is_head) => is_head,
                None => {
                    self.contended();
                    waiter_gauge = Some(GaugeGuard::waiter(self.settings.label));
                    match &entered {
                        None => turn.await,
                        Some(entered) => match Box::pin(self.follow(entered, turn)).await {
                            ControlFlow::Break(lease) => return Ok(lease),
                            ControlFlow::Continue(is_head) => is_head,
                        },
                    }
                }
            }
        };
        // Boxed, so that the futures of the waiters behind the head are small.
        if is_head {
            Box::pin(self.retry_as_head(&ticket, waiter_gauge)).await
        } else {
            Box::pin(self.final_attempt(&ticket)).await
        }
    }

    /// Waits until this reader reaches the head of this process's queue (`turn`). Whenever the reader at the head gets the lock,
    /// this reader makes an attempt, too, without losing its place (B8).
    async fn follow(
        &self,
        entered: &Notify,
        mut turn: Pin<&mut impl Future<Output = bool>>,
    ) -> ControlFlow<Lease, bool> {
        loop {
            tokio::select! {
                biased;
                is_head = &mut turn => return ControlFlow::Continue(is_head),
                () = entered.notified() => if let Ok(lease) = self.attempt().await {
                    return ControlFlow::Break(lease);
                },
            }
        }
    }

    /// Makes attempts as the head of the queue, until one succeeds or the time is up. `waiter_gauge` is set if this task has already
    /// waited.
    async fn retry_as_head(
        &mut self,
        ticket: &Ticket<Arc<SharedFailure>>,
        mut waiter_gauge: Option<GaugeGuard>,
    ) -> Result<Lease, AcquireError> {
        let context = self.context.clone();
        if let Some(shared) = self.recent_failure(ticket) {
            // Another waiter made an attempt during this wait, so its result also serves as this waiter's last attempt.
            if self.retry.is_over() {
                return Err(self.failed(shared.failure_now()));
            }
            self.retry.learn(shared.unreachable_since);
        }
        if self.settings.kind.limit().is_some() {
            waiter_gauge.get_or_insert_with(|| GaugeGuard::waiter(self.settings.label));
            return Box::pin(self.wait_for_permit(ticket)).await;
        }
        let mut head = FrontWaiter::new(ticket, &context, context.nodes());
        let has_answer = ticket.shared_failure().is_some();
        if let Some(wait) = head.wait_to_begin(has_answer, &mut self.retry) {
            waiter_gauge.get_or_insert_with(|| GaugeGuard::waiter(self.settings.label));
            wait.await;
        }
        match self.attempt_as_head(ticket, &mut head).await {
            Ok(lease) => Ok(lease),
            Err(failure) => self.keep_trying(ticket, &mut head, failure, waiter_gauge).await,
        }
    }

    /// Goes on as the head of the queue after a first attempt, which was sent to `nodes`, has failed.
    async fn retry_after(
        &mut self,
        ticket: &Ticket<Arc<SharedFailure>>,
        nodes: Nodes,
        failure: AttemptFailure,
    ) -> Result<Lease, AcquireError> {
        let context = self.context.clone();
        let mut head = FrontWaiter::new(ticket, &context, nodes);
        self.keep_trying(ticket, &mut head, failure, None).await
    }

    async fn attempt_as_head(
        &self,
        ticket: &Ticket<Arc<SharedFailure>>,
        head: &mut FrontWaiter<'_, Arc<SharedFailure>>,
    ) -> Result<Lease, AttemptFailure> {
        head.attempt_starts();
        let lease = self.attempt().await?;
        forget_outage(ticket);
        if let Some(entered) = ticket.entered() {
            entered.notify_waiters();
        }
        Ok(lease)
    }

    /// The retry loop of the head of the queue: shares each failure, waits, and makes the next attempt.
    async fn keep_trying(
        &mut self,
        ticket: &Ticket<Arc<SharedFailure>>,
        head: &mut FrontWaiter<'_, Arc<SharedFailure>>,
        mut failure: AttemptFailure,
        mut waiter_gauge: Option<GaugeGuard>,
    ) -> Result<Lease, AcquireError> {
        let mut reservation = None;
        loop {
            let retry_at = self.next_attempt(&failure);
            self.share(ticket, &failure);
            if failure.is_held() {
                self.contended();
            }
            let Some(retry_at) = retry_at else {
                return Err(self.failed(failure));
            };
            waiter_gauge.get_or_insert_with(|| GaugeGuard::waiter(self.settings.label));
            if failure.votes.barrier() == Some(Barrier::Readers) {
                // Keep new readers out, so that they cannot starve this writer (B7).
                reservation
                    .get_or_insert_with(|| {
                        Box::new(Reservation::new(
                            &self.context,
                            &self.cleanup,
                            self.key.clone(),
                            &self.settings,
                        ))
                    })
                    .renew();
            }
            head.refused(&failure.votes, failure.round_trip);
            head.wait(retry_at, &mut self.retry).await;
            failure = match self.attempt_as_head(ticket, head).await {
                Ok(lease) => return Ok(lease),
                Err(failure) => failure,
            };
        }
    }

    /// Makes the last attempt of a waiter whose time ran out behind the head of the queue. Such waiters go one at a time and share
    /// the result, so that many timeouts cause only one request.
    async fn final_attempt(&mut self, ticket: &Ticket<Arc<SharedFailure>>) -> Result<Lease, AcquireError> {
        if let Some(shared) = self.reusable_failure(ticket) {
            return Err(self.failed(shared.failure_now()));
        }
        let _exclusive = ticket
            .final_attempt(self.settings.node_budget, &self.context.runtime)
            .await;
        if let Some(shared) = self.reusable_failure(ticket) {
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

    /// Returns another waiter's failure if it makes an attempt unnecessary: it happened during this acquire, or it found the lock held
    /// and a task of this process still holds it.
    fn reusable_failure(&self, ticket: &Ticket<Arc<SharedFailure>>) -> Option<Arc<SharedFailure>> {
        if let Some(shared) = self.recent_failure(ticket) {
            return Some(shared);
        }
        let shared = ticket.shared_failure()?;
        (shared.failure.is_held() && ticket.held_here().is_some()).then_some(shared)
    }

    /// Returns the latest failure of any waiter in this queue, if it happened after this acquire began.
    fn recent_failure(&self, ticket: &Ticket<Arc<SharedFailure>>) -> Option<Arc<SharedFailure>> {
        ticket
            .shared_failure()
            .filter(|shared| shared.at >= self.retry.started())
    }

    /// Publishes a failure to the other waiters in the queue.
    fn share(&self, ticket: &Ticket<Arc<SharedFailure>>, failure: &AttemptFailure) {
        ticket.share(Some(Arc::new(SharedFailure {
            at: Instant::now(),
            failure: failure.clone(),
            unreachable_since: self.retry.out_of_reach_since(),
        })));
    }

    /// Counts an attempt that failed outside of a queue. Returns when to retry, or the caller's error if the acquire gives up.
    fn record_failure(&mut self, failure: AttemptFailure) -> Result<Instant, AcquireError> {
        if failure.is_held() {
            self.contended();
        }
        self.next_attempt(&failure).ok_or_else(|| self.failed(failure))
    }

    /// Counts a failed attempt. Returns when to retry, or `None` if the acquire gives up.
    fn next_attempt(&mut self, failure: &AttemptFailure) -> Option<Instant> {
        let retry_at = self
            .retry
            .next_attempt(failure.quorum_reachable(), fastrand::u32(..));
        if failure.votes.barrier().is_some_and(Barrier::is_final) {
            // Waiting cannot help, for example because the name belongs to a semaphore.
            return None;
        }
        retry_at
    }

    /// Counts this acquire as contended, at most once.
    fn contended(&mut self) {
        if self.retry.mark_contended() {
            metrics::contended(self.settings.label);
        }
    }

    fn queue_id(&self) -> QueueId {
        self.queue_id.clone()
    }

    fn holder(&self, token: OwnerToken) -> Option<Holder> {
        let mut holder = self.clients.holder(token)?;
        if cfg!(debug_assertions) && holder.is_this_client {
            holder.taken_at = self.queues.holder_location(&self.key);
        }
        Some(holder)
    }

    /// Converts the last attempt's failure into the caller's error.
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
        // Name a holder only if that is meaningful. A waiting writer holds nothing, and a full semaphore has many holders.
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
            FailureKind::Held | FailureKind::BlockedByOwnReader => AcquireError::Held {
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
            FailureKind::TooLate | FailureKind::ClocksJumped => AcquireError::TooLate {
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

/// Logs and counts the outcome of an acquire. Call it in the acquire's span.
fn report<T>(
    pending: OutcomeGuard,
    outcome: Result<T, AcquireError>,
    log: fn(&T),
) -> Result<T, AcquireError> {
    pending.ended(outcome.as_ref().map_or_else(AcquireError::kind, |_| "acquired"));
    outcome.inspect(log).inspect_err(log_failure)
}

fn log_acquired(lease: &Lease) {
    let (attempts, wait_ms) = (lease.attempts(), millis(lease.waited()));
    Span::current()
        .record("outcome", "acquired")
        .record("attempts", attempts)
        .record("wait_ms", wait_ms);
    let token = lease.shared().token.map(u64::from);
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
