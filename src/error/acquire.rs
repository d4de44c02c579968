//! The error of acquiring a lock. It separates contention (`Held`) from outages (`NoQuorum`).

use std::sync::Arc;
use std::time::Duration;

use super::lease::Lost;
use crate::node::votes::{Votes, list_faults, short};
use crate::node::{Holder, ListConflict};
use crate::options::{ConfigError, MAX_READERS};
use crate::sys::running_calls::End;

/// A lock was not acquired.
///
/// Keys that the attempts may have left on nodes are deleted in the background, until the nodes confirm or the TTL has passed.
/// [`Redlock::shutdown_within`](crate::Redlock::shutdown_within) waits for that.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AcquireError {
    /// A setting or the resource's name is invalid. Nothing was sent.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The lock is held: a quorum of nodes has the same holder's key.
    #[error(
        "{}{resource:?} is already held{} ({}): {votes}",
        queue_timeout(.votes), by_holder(.holder), describe_attempts(*.attempts, *.waited)
    )]
    Held {
        /// The requested resource.
        resource: Arc<str>,
        /// The number of attempts.
        attempts: u32,
        /// The total duration of the attempts.
        waited: Duration,
        /// The holder. `None` if there are several, or if the [owner token](crate::docs::design::glossary) has
        /// another format, such as another library's. The holder's description is looked up in the background. After a single
        /// attempt, it may not be known yet: see [`Redlock::identify`](crate::Redlock::identify).
        holder: Option<Holder>,
        /// The nodes' answers to the last attempt.
        votes: Votes,
    },
    /// Too few nodes voted, because of an outage or the [restart guard](crate::RedlockBuilder::restart_guard). The lock may be
    /// free or held. This is never reported as `Held`.
    #[error("{}", describe_no_quorum(.resource, *.attempts, *.waited, .votes))]
    NoQuorum {
        /// The requested resource.
        resource: Arc<str>,
        /// The number of attempts.
        attempts: u32,
        /// The total duration of the attempts.
        waited: Duration,
        /// The nodes' answers to the last attempt.
        votes: Votes,
    },
    /// A quorum of nodes answered, but their votes stayed split beyond the call's limit. The lock may be free, so work that
    /// must be done needs a retry. The usual cause is a node that is down, together with a key that a dead client has left on
    /// another node. A rolling restart can leave such keys, too. They expire within their TTL.
    #[error("{}", describe_split(.resource, *.attempts, *.waited, .votes))]
    #[non_exhaustive]
    Undecided {
        /// The requested resource.
        resource: Arc<str>,
        /// The number of attempts.
        attempts: u32,
        /// The total duration of the attempts.
        waited: Duration,
        /// The nodes' answers to the last attempt.
        votes: Votes,
    },
    /// Other clients use some of these nodes with a different list of nodes. This client acquires no locks as long as
    /// they do.
    #[error("{resource:?} was not locked ({}): {conflict}", describe_attempts(*.attempts, *.waited))]
    OtherNodes {
        /// The requested resource.
        resource: Arc<str>,
        /// The number of attempts.
        attempts: u32,
        /// The total duration of the attempts.
        waited: Duration,
        /// This client's list and the other clients' list.
        conflict: Arc<ListConflict>,
    },
    /// A quorum granted the lock, but too late. The lease had expired by this machine's clock, or because node clocks jumped forward. Or
    /// its `max_hold` had passed, or an earlier lease of the same `lock_all` had ended. Use a longer TTL, or find out what delays this
    /// process.
    #[error(
        "{resource:?} was granted too late to be valid: the lease had already run out, so the lock was released again \
         ({}); use a longer TTL or max_hold: {votes}",
        describe_attempts(*.attempts, *.waited)
    )]
    TooLate {
        /// The requested resource.
        resource: Arc<str>,
        /// The number of attempts.
        attempts: u32,
        /// The total duration of the attempts.
        waited: Duration,
        /// The nodes' answers to the last attempt.
        votes: Votes,
    },
    /// The request's [`Scope`](crate::Scope) still has a lease on the resource, and that lease is lost. A new lease would let the
    /// old work write under a new fencing token.
    #[error(
        "{0}; stop the work that the lease protected, and drop all of this Scope's leases on the resource before \
         locking it again"
    )]
    ScopeLost(Lost),
    /// A lock was requested for a name that is held as a semaphore, or a permit for a name that is held as a lock.
    #[error(
        "{resource:?} is in use as a {}: give semaphores and locks different names",
        if *.is_semaphore { "semaphore, and cannot be a lock, too" } else { "lock, and cannot be a semaphore, too" }
    )]
    #[non_exhaustive]
    OtherKind {
        /// The requested resource.
        resource: Arc<str>,
        /// Whether the current holders use the name as a semaphore.
        is_semaphore: bool,
    },
    /// The shared lock has [`MAX_READERS`] readers already. A reader that has waited behind a writer, or behind such readers, gets this
    /// error only at its time limit. So does a reader that arrives within a second after its client's waiting readers have begun to enter.
    /// Any other reader gets it at once.
    #[error(
        "{resource:?} has {MAX_READERS} readers, which is the limit: try again after a reader has released it"
    )]
    #[non_exhaustive]
    TooManyReaders {
        /// The requested resource.
        resource: Arc<str>,
    },
    /// [`Redlock::shutdown_within`](crate::Redlock::shutdown_within) was called.
    #[error("this Redlock was shut down and takes no more locks: connect a new one")]
    ShutDown,
    /// The tokio runtime that the client was connected on has ended.
    #[error(
        "the tokio runtime that this Redlock was connected on has ended, and the connections with it: connect on a runtime \
         that lives as long as locks are taken, or set own_thread(true) on the builder"
    )]
    RuntimeEnded,
    /// This client gets more calls than it can pass to its nodes, and has shed this one: its time ran out before it was admitted, or
    /// [too many calls](crate::RedlockBuilder::max_waiting_calls) or tasks were waiting. Behind over 100,000 calls, the client also
    /// sheds a call that it does not expect to serve in time. The nodes are up, and the lock may be free.
    #[error(
        "{resource:?} was not locked, because this client is overloaded: it gets more calls than it can pass to its nodes \
         (shed after {}); try again later, or make fewer calls at a time",
        short(*.waited)
    )]
    #[non_exhaustive]
    Overloaded {
        /// The requested resource.
        resource: Arc<str>,
        /// The number of attempts that were admitted before, which is usually zero.
        attempts: u32,
        /// The duration of the call.
        waited: Duration,
    },
}

impl From<End> for AcquireError {
    fn from(end: End) -> AcquireError {
        match end {
            End::ShutDown => AcquireError::ShutDown,
            End::RuntimeEnded => AcquireError::RuntimeEnded,
        }
    }
}

impl AcquireError {
    /// The [`kind`](Self::kind)s of the errors that are neither contention nor the caller's mistake. Metrics declare
    /// these as label values.
    pub(crate) const FAILURES: [&str; 5] =
        ["no_quorum", "undecided", "other_nodes", "too_late", "overloaded"];

    /// Returns the error's name, for logs and programs: `held`, `no_quorum`, `undecided`, `other_nodes`, `too_late`, `config`,
    /// `scope_lost`, `other_kind`, `too_many_readers`, `shut_down`, `runtime_ended` or `overloaded`.
    pub fn kind(&self) -> &'static str {
        match self {
            AcquireError::Config(_) => "config",
            AcquireError::Held { .. } => "held",
            AcquireError::NoQuorum { .. } => "no_quorum",
            AcquireError::Undecided { .. } => "undecided",
            AcquireError::OtherNodes { .. } => "other_nodes",
            AcquireError::TooLate { .. } => "too_late",
            AcquireError::ScopeLost(_) => "scope_lost",
            AcquireError::OtherKind { .. } => "other_kind",
            AcquireError::TooManyReaders { .. } => "too_many_readers",
            AcquireError::ShutDown => "shut_down",
            AcquireError::RuntimeEnded => "runtime_ended",
            AcquireError::Overloaded { .. } => "overloaded",
        }
    }

    /// Returns whether the error is [`AcquireError::Held`]: ordinary contention, as opposed to an outage.
    pub fn is_held(&self) -> bool {
        matches!(self, AcquireError::Held { .. })
    }

    /// Returns whether the same call may succeed later. `false` if a setting is invalid, the name is used as both a
    /// lock and a semaphore, the client has ended, or the scope's lease is lost.
    pub fn is_retryable(&self) -> bool {
        !matches!(
            self,
            AcquireError::Config(_)
                | AcquireError::OtherKind { .. }
                | AcquireError::ScopeLost(_)
                | AcquireError::ShutDown
                | AcquireError::RuntimeEnded
        )
    }

    /// Returns how many attempts were made, and how long they took together. `None` if none was made.
    pub(crate) fn took(&self) -> Option<(u32, Duration)> {
        match self {
            AcquireError::Held { attempts, waited, .. }
            | AcquireError::NoQuorum { attempts, waited, .. }
            | AcquireError::Undecided { attempts, waited, .. }
            | AcquireError::Overloaded { attempts, waited, .. }
            | AcquireError::OtherNodes { attempts, waited, .. }
            | AcquireError::TooLate { attempts, waited, .. } => Some((*attempts, *waited)),
            AcquireError::Config(_)
            | AcquireError::OtherKind { .. }
            | AcquireError::TooManyReaders { .. }
            | AcquireError::ScopeLost(_)
            | AcquireError::ShutDown
            | AcquireError::RuntimeEnded => None,
        }
    }

    /// Returns the nodes' answers to the last attempt; `None` unless the error is `Held`, `NoQuorum`, `Undecided` or `TooLate`.
    pub fn votes(&self) -> Option<&Votes> {
        match self {
            AcquireError::Held { votes, .. }
            | AcquireError::NoQuorum { votes, .. }
            | AcquireError::Undecided { votes, .. }
            | AcquireError::TooLate { votes, .. } => Some(votes),
            AcquireError::Config(_)
            | AcquireError::OtherNodes { .. }
            | AcquireError::Overloaded { .. }
            | AcquireError::OtherKind { .. }
            | AcquireError::TooManyReaders { .. }
            | AcquireError::ScopeLost(_)
            | AcquireError::ShutDown
            | AcquireError::RuntimeEnded => None,
        }
    }
}

/// Without this cause, a lock that is "held by this process" reads like a deadlock, although the client's tasks only take turns.
fn queue_timeout(votes: &Votes) -> &'static str {
    if votes.timed_out_in_queue() {
        "the call has waited in this client's queue for its whole `within`, and "
    } else {
        ""
    }
}

fn describe_attempts(attempts: u32, waited: Duration) -> String {
    let plural = if attempts == 1 { "" } else { "s" };
    format!("{attempts} attempt{plural} in {}", short(waited))
}

/// The counts of votes help only in an outage. If the nodes answer but make the client wait, the message has
/// the time and the advice instead.
fn describe_no_quorum(resource: &str, attempts: u32, waited: Duration, votes: &Votes) -> String {
    if votes.out_of_reach() || !votes.any_fault(|fault| fault.gives_locks_in().is_some()) {
        let attempts = describe_attempts(attempts, waited);
        return format!("{resource:?} was not locked, because too few nodes voted ({attempts}): {votes}");
    }
    let (guarded, others): (Vec<_>, Vec<_>) = votes
        .named_faults()
        .partition(|(_, fault)| fault.is_restart_guard());
    let remaining = guarded
        .iter()
        .filter_map(|(_, fault)| fault.gives_locks_in())
        .max();
    let mut causes = Vec::new();
    if let Some((advice, remaining)) = votes.guard_advice().zip(remaining) {
        causes.push(advice.message(remaining, Some("Redlock::ready")));
    }
    if !others.is_empty() {
        causes.push(list_faults(others.into_iter()));
    }
    format!("{resource:?} was not locked: {}", causes.join(". "))
}

fn describe_split(resource: &str, attempts: u32, waited: Duration, votes: &Votes) -> String {
    let (cause, advice) = if votes.are_split_by_stale_keys() {
        (
            "because earlier holders have left keys",
            "see `quorlock show`, and if their work has ended, use `quorlock break --owner`",
        )
    } else {
        (
            "so that nobody has a quorum of the nodes that answer",
            "try again",
        )
    };
    let attempts = describe_attempts(attempts, waited);
    format!(
        "{resource:?} was not locked, and may be free: the votes stayed split, {cause} ({attempts}); \
         {advice}: {votes}"
    )
}

pub(super) fn by_holder(holder: &Option<Holder>) -> String {
    holder
        .as_ref()
        .map_or_else(String::new, |holder| format!(" by {holder}"))
}
