//! A node's reply, as users see it in [`Votes`](crate::Votes), and as custom nodes return it.

use std::time::Duration;

use super::owner::OwnerToken;
use super::queue::QueuePlace;
use crate::protocol::group::RefusalReason;
use crate::protocol::quorum::Vote;
use crate::protocol::token::FencingToken;
use crate::schedule::period::DoneMark;

/// A node's reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reply {
    /// Acquire, repair: the key holds the owner token.
    Granted {
        /// The fencing counter after this grant; `None` if the request asked for none.
        counter: Option<FencingToken>,
    },
    /// Acquire, repair: the key holds another token.
    Held {
        /// The time until the key expires; `None` if it never does.
        remaining: Option<Duration>,
        /// The holder's owner token; `None` if the value was not written by this library.
        holder: Option<OwnerToken>,
    },
    /// Raise: the key holds the owner token.
    Raised {
        /// The counter: at least the token that it was to be raised to.
        counter: FencingToken,
    },
    /// Extend: done.
    Extended,
    /// Release: the key held the owner token, and is deleted or kept as asked.
    Released {
        /// Whether any subscriber received the pub/sub message about the release.
        notified: bool,
    },
    /// Mark: the key holds the owner token.
    Mark {
        /// The [completion mark](crate::docs::design::glossary) that is there now. `None` if there is none. For an
        /// [`Occurrence`](crate::Occurrence) with a mark of its own, the length is the time until the mark expires.
        mark: Option<DoneMark>,
    },
    /// Announce: the message is published, or the Redis user lacks the ACL permission. Proclaim: the leader's term is stored.
    Announced,
    /// Raise, extend, release, mark or proclaim: there is no such key. A raise also gets this reply if there is no fencing counter.
    Missing,
    /// Raise, extend, release, mark or proclaim: the key holds another token. A release also gets this reply if the key holds readers or
    /// permits that exclude the owner.
    Foreign,
    // The hidden variants carry the remaining fields of an `Outcome` through a simulated node. Only
    // `src/testing/simulation/` creates and reads them.
    #[doc(hidden)]
    #[non_exhaustive]
    Barred {
        remaining: Option<Duration>,
        holder: Option<OwnerToken>,
        by: RefusalReason,
    },
    #[doc(hidden)]
    #[non_exhaustive]
    Joined {
        counter: Option<FencingToken>,
        other_limit: u16,
    },
    #[doc(hidden)]
    #[non_exhaustive]
    Queued {
        remaining: Option<Duration>,
        holder: Option<OwnerToken>,
        by: Option<RefusalReason>,
        place: QueuePlace,
    },
    #[doc(hidden)]
    #[non_exhaustive]
    PassedOn {
        notified: bool,
        check_after: Option<Duration>,
    },
    /// Extend: the node has the key, but the client could not check the request that set it. That counts like `Missing`, and the
    /// lease repairs the key.
    Unchecked,
}

impl Reply {
    /// Returns how the reply counts towards a quorum: "yes" if the node did what was asked.
    pub(crate) fn vote(&self) -> Vote {
        match self {
            Reply::Granted { .. } | Reply::Joined { .. } | Reply::Raised { .. } | Reply::Extended => {
                Vote::Yes
            }
            Reply::Released { .. } | Reply::PassedOn { .. } | Reply::Mark { .. } | Reply::Announced => {
                Vote::Yes
            }
            Reply::Held { .. } | Reply::Barred { .. } | Reply::Queued { .. } => Vote::No,
            Reply::Missing | Reply::Unchecked | Reply::Foreign => Vote::No,
        }
    }
}
