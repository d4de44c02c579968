//! Acquires locks: makes attempts (A1 to A6), and waits between them (W1, W2).
//!
//! [`Acquire::run`] is the entry point. This folder connects `src/request/claim/` and `lease/` with `waiting/`.
//!
//! | file | job |
//! |---|---|
//! | `admission.rs` | waits until the nodes have room for an attempt |
//! | `attempt.rs` | one attempt, from the request to the lease |
//! | `split_vote.rs` | waits for the attempt's verdict, and breaks ties between contenders |
//! | `parked.rs` | waits for a release to execute the attempt's parked request |
//! | `undecided.rs` | waits for the outcome of a split vote before the caller is told "held" |
//! | `certify.rs` | agrees on the attempt's fencing token |
//! | `queued.rs` | makes attempts whenever the queue allows one |
//! | `several.rs` | acquires a multi-lock: several resources, all or nothing |
//! | `reentry.rs` | acquires through a scope, which makes locks re-entrant |
//! | `attach.rs` | resumes or releases a lease that another process has detached |

mod admission;
pub(crate) mod attach;
mod attempt;
mod certify;
mod parked;
mod queued;
pub(crate) mod reentry;
pub(crate) mod several;
mod split_vote;
mod undecided;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use tokio::time::Instant;

use crate::error::AcquireError;
use crate::lock::failure::{AttemptFailure, FailureKind};
use crate::lock::holders::Clients;
use crate::lock::lease::Lease;
use crate::lock::waiting::{LocalQueues, QueueId, Retry};
use crate::node::{Holder, OwnerToken};
use crate::options::LockSettings;
use crate::protocol::group::Barrier;
use crate::request::cleanup::Cleanup;
use crate::request::context::Context;
use crate::sys::metrics::{self, OutcomeGuard};
use crate::sys::spans::{Instrument, Span};
use crate::sys::{millis, spans};

const LOG_TARGET: &str = "quorlock::acquire";
/// How long a refused waiter waits for the replies of the slower nodes, unless the others have taken longer.
const SLOW_REPLIES: Duration = Duration::from_millis(10);

/// One call to acquire a resource, with its settings and its retry state.
#[derive(Clone)]
pub(crate) struct Acquire {
    pub(crate) context: Context,
    pub(crate) cleanup: Cleanup,
    pub(crate) queues: LocalQueues,
    pub(crate) clients: Clients,
    pub(crate) resource: Arc<str>,
    pub(crate) key: Arc<str>,
    pub(crate) queue_id: QueueId,
    pub(crate) settings: LockSettings,
    pub(crate) retry: Retry,
    /// Whether the next attempt has its admission already. That ends when the call waits for a holder.
    pub(crate) is_admitted: bool,
    /// The caller's `tracing` span, which becomes the parent of the lease's span.
    pub(crate) caller: Span,
}

impl Acquire {
    /// Acquires the lock, or waits for it as long as its settings say, and logs the outcome. `pending` times a call that has waited for
    /// its admission.
    pub(crate) fn run(
        mut self,
        is_queued: bool,
        pending: Option<OutcomeGuard>,
    ) -> BoxFuture<'static, Result<Lease, AcquireError>> {
        let span = spans::acquire(&self.resource, self.settings.label);
        let acquiring = async move {
            let pending = pending.unwrap_or_else(|| OutcomeGuard::acquire(self.settings.label));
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
        let failure = match self.last_attempt().await {
            Ok(lease) => return Ok(lease),
            Err(failure) => failure,
        };
        if failure.is_held() {
            self.contended();
        }
        self.count_last_attempt(&failure);
        Err(self.failed(failure))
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
        if failure.kind == FailureKind::Shed {
            return None;
        }
        self.retry.is_behind_holder = failure.kind == FailureKind::Held;
        if failure.kind.is_split() {
            self.retry.rivals.meet(&failure.votes, failure.began);
        }
        let retry_at = self
            .retry
            .next_attempt(failure.quorum_reachable(), fastrand::u32(..));
        if failure.votes.barrier().is_some_and(Barrier::is_final) {
            // Waiting cannot help, for example because the name belongs to a semaphore.
            return None;
        }
        retry_at
    }

    fn count_last_attempt(&mut self, failure: &AttemptFailure) {
        if failure.kind != FailureKind::Shed {
            self.retry.next_attempt(failure.quorum_reachable(), 0);
        }
    }

    /// Counts this acquire as contended, at most once.
    fn contended(&mut self) {
        if self.retry.mark_contended() {
            metrics::contended(self.settings.label);
        }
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
        let (attempts, waited, mut votes) = (retry.attempts(), retry.waited(), failure.votes);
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
        votes.was_used = self.context.set.connector.was_used();
        match failure.kind {
            FailureKind::Shed if !retry.is_behind_holder => AcquireError::Overloaded {
                resource,
                attempts,
                waited,
            },
            FailureKind::Held | FailureKind::BlockedByOwnReader | FailureKind::Shed => AcquireError::Held {
                resource,
                attempts,
                waited,
                holder: holder.and_then(|token| self.holder(token)),
                votes,
            },
            FailureKind::Split | FailureKind::Undecided | FailureKind::BlockedByOwnKeys => {
                AcquireError::Undecided {
                    resource,
                    attempts,
                    waited,
                    votes,
                }
            }
            FailureKind::NoQuorum | FailureKind::OwnKeysRemain => AcquireError::NoQuorum {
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
