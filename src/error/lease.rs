//! The errors of a lease after its acquire: extending, attaching and losing it, and the outcome of releasing it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::node::votes::{Votes, short};
use crate::options::ConfigError;
use crate::protocol::token::FencingToken;

/// A lease was not extended.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ExtendError {
    /// No quorum of nodes confirmed the extension. The lease is still valid until its previous deadline, and the call
    /// can be retried until then.
    #[error(
        "the lease was not extended, because too few nodes confirmed the extension; it stays valid until its previous \
         deadline, so retry before then: {votes}"
    )]
    NoQuorum {
        /// The nodes' answers.
        votes: Votes,
    },
    /// The lease is lost.
    #[error(transparent)]
    Lost(#[from] Lost),
    /// The lease was released, or dropped.
    #[error("the lease was released or dropped, so it was not extended: acquire the lock again")]
    Released,
    /// A lease of the blocking client was extended from within a tokio task, where blocking is not allowed.
    #[error("{}", ConfigError::InAsyncCode)]
    InAsyncCode,
    /// The TTL of [`extend_with_ttl`](crate::LeaseHandle::extend_with_ttl) is not allowed, or the lease is a
    /// [forked child's](ConfigError::Forked) copy. Nothing was sent, and the lease is unchanged.
    #[error(transparent)]
    Config(#[from] ConfigError),
}

/// A [detached lease](crate::DetachedLease) could not be resumed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AttachError {
    /// The lock's name or TTL is invalid for this client. Nothing was sent.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// No quorum of nodes confirmed in time that the lease still holds the lock. The call can be retried until the TTL has
    /// passed. After a crash, the [restart guard](crate::docs::design::glossary) may last longer than the lock: the message then says so.
    #[error(
        "no quorum confirmed that the lock is still held; {}: {votes}",
        if .votes.guard_outlasts_lock() {
            "the lock will be gone when the restart guard ends, so stop the work, and acquire the lock again"
        } else if .votes.are_confirming() {
            "the answers came too late, as after a stall of this process, so try again"
        } else {
            "try again until its TTL is over"
        }
    )]
    NoQuorum {
        /// The nodes' answers.
        votes: Votes,
    },
    /// The lease is lost: it expired, was released, has reached its maximum hold, or another client holds the lock.
    #[error(transparent)]
    Lost(#[from] Lost),
    /// The lease still holds the lock, but the fencing token in its handle is larger than any that the nodes have
    /// issued, so the handle was probably altered. The lease can still be released.
    #[error(
        "the nodes have not issued the handle's fencing token {token}, so the handle was probably mistyped or altered: pass \
         the handle exactly as it was printed, or release the lock"
    )]
    NotIssued {
        /// The handle's token.
        token: FencingToken,
    },
    /// The client was connected to [`observe`](crate::RedlockBuilder::observe). Nothing was sent.
    #[error(
        "this client is connected only to observe, and holds no locks: attach with a client that is built without observe()"
    )]
    Observer,
}

/// A lease is lost: stop the work that it protects.
#[derive(Clone, Debug, Eq, thiserror::Error)]
#[error("lease on {resource:?} lost: {reason}{}{}", self.advice(), .progress.clause())]
#[non_exhaustive]
pub struct Lost {
    /// The locked resource.
    pub resource: Arc<str>,
    /// Why the lease was lost.
    pub reason: LossReason,
    /// Set if the lease's watchdog did not get to run.
    pub(crate) stall: Option<Stall>,
    pub(crate) progress: Progress,
}

/// Why nothing has renewed a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stall {
    /// No rescue was tried.
    Unexplained,
    /// The runtime was blocked, and these faults of the nodes have kept the second client from a quorum.
    RescueFailed(Arc<str>),
}

/// How far the work under a lost lease has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// The call that reports the loss has not run the work.
    Unknown,
    NotBegun,
    Dropped,
    /// The work has returned after its cancellation token had fired.
    Stopped,
    Finished,
}

impl Progress {
    fn clause(self) -> &'static str {
        match self {
            Progress::Unknown => "",
            Progress::NotBegun => "; the work has not begun",
            Progress::Dropped => "; the work was dropped before its end, and may be partly done",
            Progress::Stopped => "; the work was told to stop, and may be only partly done",
            Progress::Finished => "; the work ran to its end",
        }
    }
}

impl PartialEq for Lost {
    fn eq(&self, other: &Lost) -> bool {
        self.resource == other.resource && self.reason == other.reason
    }
}

impl Lost {
    pub(crate) fn new(resource: Arc<str>, reason: LossReason) -> Lost {
        Lost {
            resource,
            reason,
            stall: None,
            progress: Progress::Unknown,
        }
    }

    pub(crate) fn with_progress(self, progress: Progress) -> Lost {
        Lost { progress, ..self }
    }

    /// Returns whether the work of [`run`](crate::LockRequest::run) or a similar call ran to its end, although the
    /// lock did not protect all of it.
    ///
    /// `false` does not mean that the work had no effect: work that was dropped or told to stop may be partly or
    /// wholly done. Also `false` if the call ran no work, as [`check`](crate::LeaseHandle::check) does.
    pub fn has_work_finished(&self) -> bool {
        self.progress == Progress::Finished
    }

    /// Returns whether repeating the call that has reported this loss cannot repeat any work.
    pub(crate) fn is_retryable(&self) -> bool {
        self.progress == Progress::NotBegun
    }

    /// Returns a clause to follow the reason, which is empty unless the process itself is at fault.
    pub(crate) fn advice(&self) -> String {
        let cause = match &self.stall {
            None => return String::new(),
            Some(Stall::Unexplained) => {
                "the process was stopped (SIGSTOP, a suspended VM), or its runtime was blocked"
            }
            Some(Stall::RescueFailed(faults)) => &format!(
                "the runtime was blocked, and a thread with its own connections got no quorum: {faults}"
            ),
        };
        format!("; no renewal ran in time: {cause}")
    }
}

/// Why a lease was lost.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LossReason {
    /// The deadline passed before a renewal was confirmed.
    Expired {
        /// The nodes' answers to the last renewal, if it failed.
        last_failure: Option<Votes>,
    },
    /// So many nodes lack the key, or have another client's key, that the lease cannot have a quorum. The key was
    /// deleted by an operator, evicted, or lost with the nodes' data.
    Gone(Votes),
    /// [`max_hold`](crate::LockRequest::max_hold) was reached.
    MaxHold,
    /// The machine was suspended, and the lease expired meanwhile.
    Suspended {
        /// How long the machine was suspended since the last renewal.
        slept: Duration,
    },
    /// The clocks of some nodes jumped forward. Keys expire by those clocks, so the key may expire on a quorum of nodes
    /// before the lease's deadline. If any time was left, a renewal was tried at once and failed.
    ClockPutForward {
        /// The names of the nodes whose clocks jumped.
        nodes: Vec<Arc<str>>,
    },
    /// The lease's owner has given it up. Or this client has released the lock through the same
    /// [handle](crate::DetachedLease), or has dropped another lease that it had attached with that handle. The kind is
    /// `gone`.
    Released,
    /// An operator's request to stop has fired the cancellation token of work that runs once. The work may be incomplete, so it is not
    /// marked as done. The kind is `gone`.
    AskedToStop,
    /// The runtime has ended before it could start the work of
    /// [`spawn_blocking`](crate::LeaseHandle::spawn_blocking). The kind is `gone`.
    RuntimeEnded,
    /// The work or the client's runtime was stalled for as long as [`max_stall`](crate::RedlockBuilder::max_stall) allows. The kind is
    /// `not_renewed`.
    Stalled,
}

impl LossReason {
    /// All names that [`kind`](Self::kind) returns.
    pub(crate) const KINDS: [&'static str; 5] = [
        "not_renewed",
        "gone",
        "max_hold",
        "suspended",
        "clock_put_forward",
    ];

    /// Returns the reason's name, for logs and programs: `not_renewed`, `gone`, `max_hold`, `suspended` or `clock_put_forward`.
    pub fn kind(&self) -> &'static str {
        match self {
            LossReason::Expired { .. } | LossReason::Stalled => "not_renewed",
            LossReason::Gone(_)
            | LossReason::Released
            | LossReason::AskedToStop
            | LossReason::RuntimeEnded => "gone",
            LossReason::MaxHold => "max_hold",
            LossReason::Suspended { .. } => "suspended",
            LossReason::ClockPutForward { .. } => "clock_put_forward",
        }
    }
}

impl fmt::Display for LossReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LossReason::Expired { last_failure: None } => f.write_str("it was not renewed before it expired"),
            LossReason::Expired {
                last_failure: Some(votes),
            } => {
                write!(f, "it expired; the last renewal failed: {votes}")
            }
            LossReason::Gone(votes) => write!(
                f,
                "its key is gone from too many nodes (expired, deleted, evicted, or lost in a restart): {votes}"
            ),
            LossReason::Suspended { slept } => {
                write!(
                    f,
                    "it expired while this machine was suspended for {}",
                    short(*slept)
                )
            }
            LossReason::ClockPutForward { nodes } => {
                write!(
                    f,
                    "it expired early, because the clock jumped forward on {}",
                    nodes.join(", ")
                )
            }
            LossReason::AskedToStop => f.write_str("an operator asked its holder to stop"),
            LossReason::RuntimeEnded => f.write_str("the runtime has ended before it could start a thread for the work"),
            LossReason::Released => f.write_str(
                "this client has released it, or has dropped a lease with the same handle (try_detach keeps a lock held)",
            ),
            LossReason::Stalled => f.write_str("the work or the client's runtime was stalled for the longest time allowed (max_stall)"),
            LossReason::MaxHold => f.write_str("it was held for the longest time allowed (max_hold)"),
        }
    }
}

/// The outcome of a release. This is not a `Result`, because the lease has ended whatever the outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "the lease may have been lost before it was released"]
#[non_exhaustive]
pub enum ReleaseOutcome {
    /// A quorum of nodes still had the key, and has deleted it. If the minimum hold is not over yet, the key expires at
    /// its end instead.
    Released,
    /// The lease had already ended: the deadline had passed, or a quorum lacked its key.
    AlreadyGone,
    /// Too few nodes answered to confirm the release. While the node set is [changing](crate::change), both the old and
    /// the new nodes must confirm it. The client retries the remaining nodes in the background until the TTL has
    /// passed. A lease that was lost gets this outcome, too, if its
    /// [TTL exceeds the guard window](crate::LockRequest::ttl) and its keys may still block the lock.
    Uncertain(Votes),
    /// Another lease of the same [`Scope`](crate::Scope), or a thread of
    /// [`spawn_blocking`](crate::LeaseHandle::spawn_blocking), still has the lock. Or a forked child has tried to
    /// release its parent's blocking lease. Nothing was sent.
    StillHeld,
}

impl ReleaseOutcome {
    /// Returns the outcome's name, for logs and programs: `released`, `already_gone`, `uncertain` or `still_held`.
    pub fn kind(&self) -> &'static str {
        match self {
            ReleaseOutcome::Released => "released",
            ReleaseOutcome::AlreadyGone => "already_gone",
            ReleaseOutcome::Uncertain(_) => "uncertain",
            ReleaseOutcome::StillHeld => "still_held",
        }
    }
}

impl fmt::Display for ReleaseOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReleaseOutcome::Released => f.write_str("released"),
            ReleaseOutcome::StillHeld => f.write_str("not released yet: the lock is still held by another lease of the same Scope, or by a thread of spawn_blocking"),
            ReleaseOutcome::AlreadyGone => f.write_str("already gone: the lease had ended before the release, and another client may hold the lock now"),
            ReleaseOutcome::Uncertain(votes) => match votes.conflict() {
                Some(conflict) => write!(
                    f,
                    "release not confirmed by a quorum: {conflict}; then release it again"
                ),
                None => write!(f, "release not confirmed by a quorum: {votes}"),
            },
        }
    }
}
