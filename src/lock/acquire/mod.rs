//! Acquires locks: makes attempts (A1 to A6), and waits between them (W1, W2).
//!
//! A call begins in `call.rs`, and the Redlock algorithm is `run_attempt` in `attempt.rs`.
//! This directory connects `src/request/claim/` and `lease/` with `waiting/`.
//!
//! | file | job |
//! |---|---|
//! | `call.rs` | the whole call: attempt, wait, attempt again, and answer |
//! | `admission.rs` | waits until the nodes have room for an attempt |
//! | `attempt.rs` | one attempt, from the request to the lease |
//! | `split_vote.rs` | breaks the tie if several contenders have grants, and none has a quorum |
//! | `refusal.rs` | says why an attempt got no quorum of grants |
//! | `parked.rs` | waits for a release to execute the attempt's parked request |
//! | `undecided.rs` | waits for the outcome of a split vote before the caller is told "held" |
//! | `certify.rs` | agrees on the attempt's fencing token |
//! | `overdue.rs` | renews a lease that a stall has made short |
//! | `queued.rs` | waits until the local queue allows an attempt |
//! | `answer.rs` | chooses the caller's error, and logs the outcome |
//! | `several/` | acquires a multi-lock: several resources, all or nothing |
//! | `reentry.rs` | acquires through a scope, which makes locks re-entrant |
//! | `scope_keys.rs` | lets a task wait for the keys of its own scope that have refused it |
//! | `attach.rs` | resumes or releases a lease that another process has detached |

mod admission;
mod answer;
pub(crate) mod attach;
mod attempt;
pub(crate) mod call;
mod certify;
mod overdue;
mod parked;
mod queued;
pub(crate) mod reentry;
mod refusal;
mod scope_keys;
pub(crate) mod several;
mod split_vote;
mod undecided;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::error::AcquireError;
use crate::lock::failure::{AttemptFailure, FailureKind};
use crate::lock::holders::ClientDirectory;
use crate::lock::lease::shared::Leases;
use crate::lock::waiting::{LocalQueues, QueueId, Retry};
use crate::options::LockSettings;
use crate::protocol::group::RefusalReason;
use crate::request::cleanup::Cleanup;
use crate::request::context::Context;
use crate::sys::metrics;
use crate::sys::spans::Span;
use scope_keys::Contender;

const LOG_TARGET: &str = "quorlock::acquire";
/// How long a refused waiter waits for the replies of the slower nodes, unless the others have taken longer.
const SLOW_REPLIES: Duration = Duration::from_millis(10);

/// One call to acquire a resource, with its settings and its retry state.
#[derive(Clone)]
pub(crate) struct AcquireCall {
    pub(crate) context: Context,
    /// The number of the partition that `context` leads to.
    pub(crate) partition: usize,
    pub(crate) cleanup: Cleanup,
    pub(crate) queues: LocalQueues,
    pub(crate) clients: ClientDirectory,
    pub(crate) leases: Arc<Leases>,
    pub(crate) resource: Arc<str>,
    pub(crate) key: Arc<str>,
    pub(crate) queue_id: QueueId,
    pub(crate) settings: LockSettings,
    pub(crate) retry: Retry,
    /// The caller's `tracing` span, which becomes the parent of the lease's span.
    pub(crate) caller: Span,
    /// Set by a scope, whose other tasks must know this call's attempts (S3).
    pub(crate) in_scope: Option<Arc<Contender>>,
}

impl AcquireCall {
    /// Counts an attempt that failed outside of a queue. Returns when to retry, or the caller's error if the acquire gives up.
    fn record_failure(&mut self, failure: AttemptFailure) -> Result<Instant, AcquireError> {
        self.count_failure(&failure)
            .ok_or_else(|| self.error(failure, None))
    }

    /// Counts a failed attempt. Returns when to retry, or `None` if the acquire gives up.
    fn count_failure(&mut self, failure: &AttemptFailure) -> Option<Instant> {
        if failure.kind == FailureKind::Shed {
            return None;
        }
        if failure.is_held() {
            self.contended();
        }
        self.retry.last_failure = Some(failure.kind);
        if failure.kind.is_split() {
            self.retry.rivals.record(&failure.votes, failure.began);
        }
        let retry_at = self
            .retry
            .record_failure(failure.quorum_reachable(), fastrand::u32(..));
        self.retry.has_met_writer |= failure.is_behind_writer();
        match failure.votes.refusal_reason() {
            Some(RefusalReason::TooManyReaders) if self.is_in_reader_backlog() => retry_at,
            // Waiting cannot help, for example because the name belongs to a semaphore.
            Some(reason) if reason.is_final() => None,
            _ => retry_at,
        }
    }

    /// Returns whether this reader has waited behind a writer, or behind readers that have (B12).
    fn is_in_reader_backlog(&self) -> bool {
        self.retry.has_met_writer
            || self
                .queues
                .is_in_reader_backlog(&self.queue_id, self.retry.deadline.started())
    }

    /// Counts this acquire as contended, at most once.
    fn contended(&mut self) {
        if self.retry.mark_contended() {
            metrics::contended(self.settings.label);
            if let Some(early_exit) = &self.retry.early_exit {
                early_exit.contended.notify_one();
            }
        }
    }
}
