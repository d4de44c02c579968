//! Translates between a custom node's [`Reply`] and an [`Outcome`].

use crate::node::{Fault, Reply};
use crate::request::{Answer, Operation, Outcome, Refusal, Request, WaitersLeft};

/// Returns what a custom node's reply means. Fails if that kind of reply is impossible for the request.
pub(crate) fn outcome_of(reply: Reply, request: &Request) -> Answer {
    let invalid = || Fault::protocol(format!("{reply:?} is not a valid reply to this request"));
    let refused = |remaining, holder, refusal_reason, place| {
        Outcome::Refused(Refusal {
            remaining,
            holder,
            refusal_reason,
            place,
        })
    };
    let outcome = match reply {
        Reply::Granted { counter } => Outcome::granted(counter),
        Reply::Joined { counter, other_limit } => Outcome::Granted {
            counter,
            other_limit: Some(other_limit),
        },
        Reply::Held { remaining, holder } => refused(remaining, holder, None, None),
        Reply::Barred {
            remaining,
            holder,
            by,
        } => refused(remaining, holder, Some(by), None),
        Reply::Queued {
            remaining,
            holder,
            by,
            place,
        } => refused(remaining, holder, by, Some(place)),
        Reply::Raised { counter } => Outcome::Raised { counter },
        Reply::Extended => Outcome::Extended,
        Reply::Unchecked => Outcome::Unchecked,
        Reply::Released { notified } => Outcome::Released {
            notified,
            waiters: None,
        },
        Reply::PassedOn {
            notified,
            check_after,
        } => Outcome::Released {
            notified,
            waiters: Some(WaitersLeft { check_after }),
        },
        Reply::Mark { mark } => Outcome::Mark(mark),
        Reply::Announced => Outcome::Published,
        Reply::Missing => Outcome::Missing,
        Reply::Foreign => Outcome::Foreign,
    };
    match (&request.operation, outcome) {
        // Without the counter that was asked for, a lease would lack its fencing token.
        (_, Outcome::Granted { counter, .. }) if counter.is_some() != request.counting().is_some() => {
            Err(invalid())
        }
        (_, Outcome::Granted { .. } | Outcome::Refused(_)) if request.is_write() => Ok(outcome),
        (Operation::SendControlMessage { .. }, Outcome::Released { .. }) => Ok(Outcome::Published),
        (Operation::ChangeQueue(_), Outcome::Released { waiters, .. }) => Ok(Outcome::QueueChanged(waiters)),
        (Operation::CheckIncarnation, Outcome::Mark(_) | Outcome::Missing | Outcome::Foreign) => {
            Ok(Outcome::IncarnationUnchanged)
        }
        (Operation::Raise { .. }, Outcome::Raised { .. })
        | (Operation::Extend { .. }, Outcome::Extended | Outcome::Unchecked)
        | (Operation::Release { .. } | Operation::Delete(_), Outcome::Released { .. })
        | (Operation::Mark { .. }, Outcome::Mark(_))
        | (Operation::Proclaim { .. } | Operation::Announce(_), Outcome::Published) => Ok(outcome),
        (Operation::Announce(_), _) => Err(invalid()),
        (_, Outcome::Missing | Outcome::Foreign) if !request.is_write() => Ok(outcome),
        _ => Err(invalid()),
    }
}

/// Returns the reply with which a simulated node passes on all of an outcome. This is the inverse of [`outcome_of`].
pub(super) fn reply_of(outcome: Outcome, request: &Request) -> Reply {
    match outcome {
        Outcome::Granted {
            counter,
            other_limit: Some(other_limit),
        } => Reply::Joined { counter, other_limit },
        Outcome::Refused(Refusal {
            remaining,
            holder,
            refusal_reason,
            place,
        }) => match (refusal_reason, place) {
            (by, Some(place)) => Reply::Queued {
                remaining,
                holder,
                by,
                place,
            },
            (Some(by), None) => Reply::Barred {
                remaining,
                holder,
                by,
            },
            (None, None) => Reply::Held { remaining, holder },
        },
        Outcome::Released {
            notified,
            waiters: Some(WaitersLeft { check_after }),
        } => Reply::PassedOn {
            notified,
            check_after,
        },
        Outcome::QueueChanged(Some(WaitersLeft { check_after })) => Reply::PassedOn {
            notified: false,
            check_after,
        },
        Outcome::QueueChanged(None) | Outcome::Published if request.is_unconditional() => {
            Reply::Released { notified: false }
        }
        Outcome::IncarnationUnchanged => Reply::Missing,
        _ => outcome.reply(),
    }
}
