//! The errors of running work under a lock, and of running it once per period.

use std::time::Duration;

use super::acquire::AcquireError;
use super::lease::Lost;
use crate::node::votes::Votes;

/// Work that runs once per period: the nodes could not report whether the work is done, or could not record that it is.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PeriodError {
    /// Fewer than a quorum of nodes confirmed that this lease holds the lock. Only such nodes can read or write the
    /// [completion mark](crate::docs::design::glossary).
    #[error(
        "the record of this period's work could not be read or written, because no quorum of nodes confirms that this \
         lease holds the lock: {votes}"
    )]
    NoQuorum {
        /// The nodes' answers.
        votes: Votes,
    },
    /// A node has a [completion mark](crate::docs::design::glossary) in a format that this version cannot read, so the work may already
    /// be done.
    #[error(
        "a node's record of completed work has a format that this version cannot read, so the work may be done \
         already; upgrade this client: {votes}"
    )]
    UnknownFormat {
        /// The nodes' answers. At least one is [`Fault::UnknownFormat`](crate::node::Fault::UnknownFormat).
        votes: Votes,
    },
    /// The number of attempts is limited, but the period is so long ago that the nodes' count of its attempts may have
    /// expired.
    #[error(
        "this period and the next one are both over, so the nodes' count of this period's attempts may have expired, \
         and the limit on attempts cannot be enforced"
    )]
    Forgotten,
    /// The period has not begun by the nodes' clocks, and this host's clock is more than half a period ahead of them. Work that
    /// started now would make the other hosts skip that period.
    #[error(
        "this host's clock is {} ahead of the nodes' clocks, by which the period has not begun: synchronise the clocks",
        humantime::format_duration(*by)
    )]
    #[non_exhaustive]
    ClockAhead {
        /// The difference, in whole seconds.
        by: Duration,
    },
}

/// Why [`run`](crate::LockRequest::run) or one of its variants did not complete the work under the lock.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RunError {
    /// The lock was not acquired, so the work was not started.
    #[error(transparent)]
    Acquire(#[from] AcquireError),
    /// The lease was lost, so the work was cancelled (its future dropped) before the deadline. Also returned if the
    /// work finished, but only after the lease had ended, or if the lock was [taken
    /// over](crate::LeaseHandle::taken_over) meanwhile. [`Lost::has_work_finished`] tells these cases apart.
    #[error(transparent)]
    Lost(#[from] Lost),
    /// It is not known whether the work is due in this period, so it was not started.
    #[error("the work was not started, because it is not known whether it is due: {0}")]
    PeriodUnknown(PeriodError),
    /// The work succeeded, but no quorum of nodes has recorded that. Another process may do the work again.
    #[error(
        "the work is done, but that could not be recorded, so another process may do it again in this period: {0}"
    )]
    NotMarked(PeriodError),
    /// The work was not started, because its limit of [attempts](crate::Occurrence::attempts) is used up.
    #[error("the work was not started: all its attempts are used up, and none is known to have succeeded")]
    NoAttemptLeft,
}

impl RunError {
    /// Returns whether the work was not started because another holder has the lock: ordinary contention, as opposed to
    /// an outage.
    pub fn is_held(&self) -> bool {
        matches!(self, RunError::Acquire(error) if error.is_held())
    }

    /// Returns whether the work has not begun, and the same call may succeed later.
    pub fn is_retryable(&self) -> bool {
        match self {
            RunError::Acquire(error) => error.is_retryable(),
            RunError::Lost(lost) => lost.is_retryable(),
            RunError::PeriodUnknown(PeriodError::NoQuorum { .. }) => true,
            RunError::PeriodUnknown(_) | RunError::NotMarked(_) | RunError::NoAttemptLeft => false,
        }
    }

    /// Returns the error's name, for logs and programs: one of [`AcquireError::kind`], or `lost`, `period_unknown`, `not_marked` or
    /// `no_attempt_left`.
    pub fn kind(&self) -> &'static str {
        match self {
            RunError::Acquire(error) => error.kind(),
            RunError::Lost(_) => "lost",
            RunError::PeriodUnknown(_) => "period_unknown",
            RunError::NotMarked(_) => "not_marked",
            RunError::NoAttemptLeft => "no_attempt_left",
        }
    }

    /// Turns a run that found its lock held into `None`.
    pub(crate) fn none_if_held<T>(outcome: Result<T, RunError>) -> Result<Option<T>, RunError> {
        match outcome {
            Ok(output) => Ok(Some(output)),
            Err(error) if error.is_held() => Ok(None),
            Err(error) => Err(error),
        }
    }
}
