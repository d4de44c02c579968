//! Chooses the error of a call that has given up, and logs each call's outcome.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::{AcquireCall, LOG_TARGET};
use crate::error::AcquireError;
use crate::lock::failure::{AttemptFailure, FailureKind};
use crate::lock::lease::Lease;
use crate::lock::waiting::{HoldersSeen, Ticket};
use crate::node::votes::{GuardCase, Votes};
use crate::node::{Holder, OwnerToken, Reply};
use crate::options::DEFAULT_GUARD_WINDOW;
use crate::protocol::group::RefusalReason;
use crate::sys::metrics::OutcomeGuard;
use crate::sys::spans::Span;
use crate::sys::{host, log, millis};

/// All that the caller's error depends on, beside the last failure.
struct FailedCall {
    resource: Arc<str>,
    attempts: u32,
    waited: Duration,
    /// How the call's latest attempt that was sent has failed.
    last_sent: Option<FailureKind>,
    holders_seen: HoldersSeen,
    guard_case: GuardCase,
    /// Whether the call has waited in the local queue until its time limit.
    has_timed_out: bool,
    /// The guard window.
    window: Duration,
    now: SystemTime,
}

impl AcquireCall {
    /// Converts the last failure into the caller's error. `ticket` is the call's place in the local queue.
    pub(super) fn error(&self, failure: AttemptFailure, ticket: Option<&Ticket>) -> AcquireError {
        let retry = &self.retry;
        let call = FailedCall {
            resource: self.resource.clone(),
            attempts: retry.attempts(),
            waited: retry.waited(),
            last_sent: retry.last_failure,
            holders_seen: match ticket {
                Some(ticket) if retry.is_contended() => ticket.holders_since(retry.deadline.started()),
                _ => HoldersSeen::default(),
            },
            guard_case: self.guard_case(),
            has_timed_out: ticket.is_some()
                && retry.deadline.has_reached_limit()
                && !retry.deadline.within().is_zero(),
            window: self.settings.guard.unwrap_or(DEFAULT_GUARD_WINDOW),
            now: host::wall_time(),
        };
        choose_error(call, failure, |token| self.holder(token))
    }

    fn guard_case(&self) -> GuardCase {
        if self.context.set.connector.was_used() {
            return GuardCase::WasUsed;
        }
        let key_prefix = self.key.strip_suffix(&*self.resource).unwrap_or_default();
        GuardCase::MayBeNew {
            key_prefix: key_prefix.into(),
        }
    }

    fn holder(&self, token: OwnerToken) -> Option<Holder> {
        let mut holder = self.clients.holder(token)?;
        if cfg!(debug_assertions) && holder.is_this_client {
            holder.taken_at = self.queues.holder_location(&self.key);
        }
        Some(holder)
    }
}

/// Reads no state and no clock. `describe` adds the details of the holder that the error names.
fn choose_error(
    call: FailedCall,
    failure: AttemptFailure,
    describe: impl FnOnce(OwnerToken) -> Option<Holder>,
) -> AcquireError {
    let FailedCall {
        resource,
        attempts,
        waited,
        holders_seen,
        ..
    } = call;
    // A call that was shed behind a holder reports that holder, and not the overload (O4).
    let is_behind_holder = holders_seen.refusal.is_some()
        || holders_seen.was_held_here
        || call.last_sent == Some(FailureKind::Held);
    let kind = failure.kind;
    let mut votes = match holders_seen.refusal {
        Some(refusal) if kind == FailureKind::Shed => refusal,
        _ => failure.votes,
    };
    if let (FailureKind::NoQuorum, Some(conflict)) = (kind, votes.conflict()) {
        return AcquireError::OtherNodes {
            resource,
            attempts,
            waited,
            conflict,
        };
    }
    // Name a holder only if that is meaningful. A waiting writer holds nothing, and a full semaphore has many holders.
    let holder = match votes.refusal_reason() {
        None | Some(RefusalReason::Readers) => votes.holder(),
        Some(RefusalReason::Reservation | RefusalReason::Permit { .. }) => None,
        Some(RefusalReason::TooManyReaders) => return AcquireError::TooManyReaders { resource },
        Some(reason @ (RefusalReason::Semaphore | RefusalReason::Lock)) => {
            let is_semaphore = reason == RefusalReason::Semaphore;
            return AcquireError::OtherKind {
                resource,
                is_semaphore,
            };
        }
    };
    votes.set_guard_case(call.guard_case);
    match kind {
        FailureKind::Shed if !is_behind_holder => AcquireError::Overloaded {
            resource,
            attempts,
            waited,
        },
        FailureKind::Held | FailureKind::BlockedByOwnReader | FailureKind::Shed => {
            let holder = holder.and_then(describe);
            // A call without an attempt of its own never had its turn, whoever holds the lock.
            let is_own_holder = holder.as_ref().is_some_and(|holder| holder.is_this_client);
            let is_behind_own_tasks = attempts == 0 || is_own_holder && holders_seen.was_held_here;
            votes.set_timed_out_in_queue(call.has_timed_out && is_behind_own_tasks);
            AcquireError::Held {
                resource,
                attempts,
                waited,
                holder,
                votes,
            }
        }
        FailureKind::Split | FailureKind::Undecided | FailureKind::BlockedByOwnKeys => {
            // This client deletes its own keys without an operator.
            let is_stale = is_split_by_stale_keys(&votes, call.window, call.now);
            votes.set_split_by_stale_keys(is_stale && kind != FailureKind::BlockedByOwnKeys);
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

/// Returns whether the nodes that have replied are no quorum without those that have stale keys. A key is
/// stale if it outlasts the guard window, and is older than that window, so that it belongs to no attempt in
/// progress.
fn is_split_by_stale_keys(votes: &Votes, window: Duration, now: SystemTime) -> bool {
    let is_stale = |reply: &&Reply| match reply {
        Reply::Held {
            holder: Some(owner),
            remaining,
        } if owner.is_from_quorlock() => {
            let age = owner.began().and_then(|began| now.duration_since(began).ok());
            age > Some(window) && remaining.is_none_or(|remaining| remaining > window)
        }
        _ => false,
    };
    let replies = votes
        .of_members()
        .iter()
        .filter_map(|vote| vote.answer.as_ref()?.as_ref().ok());
    let stale = replies.clone().filter(is_stale).count();
    stale > 0 && replies.count() - stale < votes.quorum()
}

/// Logs and counts the outcome of an acquire. Call it in the acquire's `span`. If that span is disabled, the current span is the
/// caller's, whose fields must stay as they are.
pub(super) fn report<T>(
    span: &Span,
    metric: OutcomeGuard,
    outcome: Result<T, AcquireError>,
    log: fn(&Span, &T),
) -> Result<T, AcquireError> {
    metric.ended(outcome.as_ref().map_or_else(AcquireError::kind, |_| "acquired"));
    outcome
        .inspect(|acquired| log(span, acquired))
        .inspect_err(|error| log_failure(span, error))
}

pub(super) fn log_acquired(span: &Span, lease: &Lease) {
    let (attempts, wait_ms) = (lease.attempts(), millis(lease.waited()));
    span.record("outcome", "acquired")
        .record("attempts", attempts)
        .record("wait_ms", wait_ms);
    let token = lease.shared().token.map(u64::from);
    log::debug!(target: LOG_TARGET, token, attempts, wait_ms, "acquired");
}

pub(super) fn log_failure(span: &Span, error: &AcquireError) {
    span.record("outcome", error.kind());
    if let Some((attempts, waited)) = error.took() {
        span.record("attempts", attempts)
            .record("wait_ms", millis(waited));
    }
    log::debug!(target: LOG_TARGET, outcome = error.kind(), cause = %error, "not acquired");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::votes::NodeVote;
    use crate::node::{Fault, ListConflict};

    fn call() -> FailedCall {
        FailedCall {
            resource: "job".into(),
            attempts: 1,
            waited: Duration::ZERO,
            last_sent: None,
            holders_seen: HoldersSeen::default(),
            has_timed_out: false,
            window: DEFAULT_GUARD_WINDOW,
            now: SystemTime::UNIX_EPOCH,
            guard_case: GuardCase::MayBeNew {
                key_prefix: "app:".into(),
            },
        }
    }

    fn votes(answer: Result<Reply, Fault>) -> Votes {
        Votes::new(vec![NodeVote {
            node: "a".into(),
            answer: Some(answer),
        }])
    }

    fn held(refusal_reason: Option<RefusalReason>) -> Votes {
        let mut votes = votes(Ok(Reply::Held {
            holder: Some(OwnerToken::from(7)),
            remaining: None,
        }));
        votes.set_refusal_reason(refusal_reason);
        votes
    }

    fn other_list() -> Votes {
        votes(Err(Fault::OtherNodes(Arc::new(ListConflict {
            ours: Vec::new(),
            theirs: Vec::new(),
            user: "".into(),
            remaining: Duration::ZERO,
            agreed: None,
            unshared: Default::default(),
        }))))
    }

    /// Returns the error's kind, and whether the error names a holder.
    fn choose(call: FailedCall, kind: FailureKind, votes: Votes) -> (&'static str, bool) {
        let mut names_holder = false;
        let error = choose_error(call, AttemptFailure::after(kind, votes), |_| {
            names_holder = true;
            None
        });
        (error.kind(), names_holder)
    }

    #[test]
    fn each_failure_has_its_error() {
        use FailureKind::*;
        let table = [
            (Held, held(None), ("held", true)),
            (Held, held(Some(RefusalReason::Readers)), ("held", true)),
            (Held, held(Some(RefusalReason::Reservation)), ("held", false)),
            (
                Held,
                held(Some(RefusalReason::TooManyReaders)),
                ("too_many_readers", false),
            ),
            (Held, held(Some(RefusalReason::Semaphore)), ("other_kind", false)),
            (Held, held(Some(RefusalReason::Lock)), ("other_kind", false)),
            (Held, other_list(), ("held", false)),
            (BlockedByOwnReader, held(None), ("held", true)),
            (Split, held(None), ("undecided", false)),
            (Undecided, held(None), ("undecided", false)),
            (BlockedByOwnKeys, held(None), ("undecided", false)),
            (NoQuorum, votes(Err(Fault::Loading)), ("no_quorum", false)),
            (NoQuorum, other_list(), ("other_nodes", false)),
            (OwnKeysRemain, held(None), ("no_quorum", false)),
            (TooLate, held(None), ("too_late", false)),
            (ClocksJumped, held(None), ("too_late", false)),
        ];
        for (row, (kind, votes, expected)) in table.into_iter().enumerate() {
            assert_eq!(choose(call(), kind, votes), expected, "row {row}");
        }
    }

    #[test]
    fn only_a_shed_call_reports_an_earlier_holder() {
        use FailureKind::*;
        let table = [
            (Shed, None, None, false, ("overloaded", false)),
            (Shed, Some(NoQuorum), None, false, ("overloaded", false)),
            (Shed, Some(Held), None, false, ("held", false)),
            (Shed, None, None, true, ("held", false)),
            (Shed, None, Some(held(None)), false, ("held", true)),
            (NoQuorum, Some(Held), Some(held(None)), true, ("no_quorum", false)),
        ];
        for (row, (kind, last_sent, refusal, was_held_here, expected)) in table.into_iter().enumerate() {
            let holders_seen = HoldersSeen {
                refusal,
                was_held_here,
            };
            let call = FailedCall {
                last_sent,
                holders_seen,
                ..call()
            };
            assert_eq!(
                choose(call, kind, votes(Err(Fault::Overloaded))),
                expected,
                "row {row}"
            );
        }
    }
}
