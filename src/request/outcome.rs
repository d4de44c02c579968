//! What a node has done with a request.

use std::time::Duration;

use super::operation::{Operation, Request};
use crate::node::{Fault, OwnerToken, QueuePlace, Reply};
use crate::protocol::fencing::is_plausible;
use crate::protocol::group::RefusalReason;
use crate::protocol::quorum::Vote;
use crate::protocol::token::FencingToken;
use crate::schedule::period::DoneMark;

/// A node's outcome, or why there is none.
pub(crate) type Answer = Result<Outcome, Fault>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The key has the owner token. `other_limit` is set if another client of the same semaphore uses a different number of permits.
    Granted {
        counter: Option<FencingToken>,
        other_limit: Option<u16>,
    },
    Refused(Refusal),
    Raised {
        counter: FencingToken,
    },
    Extended,
    /// The node has extended the key, but the client could not verify the request that set the key, so this vote counts as "no" (A11).
    Unchecked,
    /// The owner's key is deleted, or stays only for its minimum hold. `notified` says whether a subscriber received the announcement.
    Released {
        notified: bool,
        waiters: Option<WaitersLeft>,
    },
    QueueChanged(Option<WaitersLeft>),
    Mark(Option<DoneMark>),
    /// The message is published, unless the Redis user lacks the ACL permission. For `Proclaim`, the leader's term is also stored.
    Published,
    IncarnationUnchanged,
    /// There is no key with this owner token, or no counter to raise.
    Missing,
    /// The key is another owner's.
    Foreign,
}

/// Why a node has not set a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Refusal {
    /// The time until whatever blocks the request expires, such as the holder's key. `None` if it has no expiry.
    pub(crate) remaining: Option<Duration>,
    /// `None` if the key's value was not written by this library, or if the lock is free but kept for another waiter.
    pub(crate) holder: Option<OwnerToken>,
    /// Set if readers, a waiting writer or a semaphore are the cause (B1).
    pub(crate) refusal_reason: Option<RefusalReason>,
    /// A waiter's place in the queue (W2).
    pub(crate) place: Option<QueuePlace>,
}

/// The lock's queue still has waiters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WaitersLeft {
    /// After this time, the request's sender must check that the woken waiters have taken the lock, because they may have died (W6).
    pub(crate) check_after: Option<Duration>,
}

impl Outcome {
    pub(crate) const fn granted(counter: Option<FencingToken>) -> Outcome {
        Outcome::Granted {
            counter,
            other_limit: None,
        }
    }

    pub(crate) fn is_grant(&self) -> bool {
        matches!(self, Outcome::Granted { .. })
    }

    /// If the node has parked the acquire for a release to execute, returns the nonce that will identify the node's later grant (P8).
    pub(crate) fn nonce(&self) -> Option<u64> {
        match self {
            Outcome::Refused(refusal) => refusal.place?.nonce,
            _ => None,
        }
    }

    /// Returns the outcome as users see it in [`Votes`](crate::Votes).
    pub(crate) fn reply(&self) -> Reply {
        match *self {
            Outcome::Granted { counter, .. } => Reply::Granted { counter },
            Outcome::Refused(Refusal {
                remaining, holder, ..
            }) => Reply::Held { remaining, holder },
            Outcome::Raised { counter } => Reply::Raised { counter },
            Outcome::Extended => Reply::Extended,
            Outcome::Unchecked => Reply::Unchecked,
            Outcome::Released { notified, .. } => Reply::Released { notified },
            Outcome::Mark(mark) => Reply::Mark { mark },
            Outcome::QueueChanged(_) | Outcome::Published | Outcome::IncarnationUnchanged => Reply::Announced,
            Outcome::Missing => Reply::Missing,
            Outcome::Foreign => Reply::Foreign,
        }
    }

    /// Fails if the fencing counter in the outcome is invalid: below the token that it was to be raised to (F3), or years ahead of the
    /// clock (F5).
    pub(super) fn check_counter(&self, request: &Request) -> Result<(), Fault> {
        match (self, &request.operation) {
            (Outcome::Raised { counter }, Operation::Raise { token, .. }) if counter < token => Err(
                Fault::protocol(format!("{self:?} is not a valid reply to this request")),
            ),
            (
                Outcome::Granted {
                    counter: Some(counter),
                    ..
                },
                _,
            ) if request
                .counting()
                .is_some_and(|counting| !is_plausible(*counter, counting.proposed_time)) =>
            {
                Err(Fault::protocol(format!(
                    "fencing counter {counter}: years ahead of the clock; `quorlock break --counter NAME` deletes it"
                )))
            }
            _ => Ok(()),
        }
    }
}

/// Returns how an answer counts towards a quorum: "yes" if the node did what was asked.
pub(crate) fn vote(answer: &Answer) -> Vote {
    answer
        .as_ref()
        .map_or(Vote::Fault, |outcome| outcome.reply().vote())
}

/// Returns an answer as users see it.
pub(crate) fn public_answer(answer: &Answer) -> Result<Reply, Fault> {
    answer.as_ref().map(Outcome::reply).map_err(Fault::clone)
}
