//! The requests that the lock algorithm sends to a node, and the node's replies. Each request is one atomic operation on one lock's key.
//!
//! `operation.rs` has the internal operations that are encoded as these requests.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::announcement::{Announcement, ReleaseNotice};
use super::owner::OwnerToken;
use super::queue::{QueueChange, QueuePlace};
use crate::protocol::group::{Barrier, Share};
use crate::protocol::node::fault::Fault;
use crate::protocol::quorum::Vote;
use crate::protocol::set::agreed_view::ViewId;
use crate::protocol::token::FencingToken;
use crate::schedule::occurrence::MarkKey;
use crate::schedule::period::DoneMark;

/// A request to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Request {
    /// The lock's key on the node, prefix included.
    pub key: Arc<str>,
    /// The attempt that the lock belongs to.
    pub owner: OwnerToken,
    /// The operation.
    pub action: Action,
    /// The version of the node set that the sender uses. A node rejects the request if it stores a newer one (N2).
    pub(crate) view: ViewId,
    /// Identifies the node set across all its versions.
    pub(crate) origin: u64,
    /// The lower bound for fencing tokens that the last change of the node set has recorded (N7).
    pub(crate) floor: u64,
    /// For [`Action::Mark`]: the completion mark of an occurrence (L6). `None` selects the resource's single mark for periods of
    /// a fixed length.
    pub(crate) mark_key: Option<Arc<MarkKey>>,
    /// For the extension of a detached lease: the guard window. A promoted replica may have missed the lease's release, so it
    /// confirms the extension only once that time has passed, by when a stale key has expired (G6).
    pub(crate) guard_of_handle: Option<Duration>,
    /// For a reader, a semaphore permit or a waiting writer: the owner's entry in the group (B1).
    pub(crate) share: Option<Share>,
    /// Whether the lease's owner sends the request. An operator who deletes a key does not know the owner's `share`.
    pub(crate) is_from_owner: bool,
    /// Whether a reader may acquire the lock despite a writer's reservation (B7).
    pub(crate) overtakes: bool,
    /// Whether the fencing counter is a cell of the node's table, as by default. If not, it is a key of the lock's own (F7).
    pub(crate) counts_in_table: bool,
    /// For [`Action::Raise`]: the time that the attempt's acquire has proposed (F4).
    pub(crate) proposed_time: Option<FencingToken>,
    /// Whether an earlier copy of this request may still arrive over another connection (A8).
    pub(crate) is_resent: bool,
    /// Whether the request is for the doctor's own lock, which even a client that only observes may acquire.
    pub(crate) is_trial: bool,
    /// What the request does to the queue of the lock's waiters.
    pub(crate) queue: Option<QueueChange>,
}

impl Request {
    /// Returns a request with default options. The fields that describe the node set (`view`, `origin`, `floor`) are filled in when
    /// it is sent.
    pub(crate) fn new(key: Arc<str>, owner: OwnerToken, action: Action) -> Request {
        Request {
            key,
            owner,
            action,
            view: ViewId::default(),
            origin: 0,
            floor: 0,
            mark_key: None,
            guard_of_handle: None,
            share: None,
            is_from_owner: false,
            overtakes: false,
            counts_in_table: false,
            proposed_time: None,
            is_resent: false,
            is_trial: false,
            queue: None,
        }
    }

    /// Returns the deletion of this owner's key, without an announcement.
    pub(crate) fn silent_deletion(key: Arc<str>, owner: OwnerToken, keep_until: Option<Instant>) -> Request {
        let action = Action::Release {
            counter: None,
            notice: None,
            keep_until,
        };
        Request::new(key, owner, action)
    }

    /// Returns whether the request may create the key.
    pub(crate) fn is_write(&self) -> bool {
        matches!(self.action, Action::Acquire { .. } | Action::Heal { .. })
    }

    /// Returns whether this is a deletion, which a node executes even if the node set has changed or the node has lost data.
    pub(crate) fn is_deletion(&self) -> bool {
        matches!(self.action, Action::Release { .. })
    }
}

/// An operation on a lock's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Set the key to the owner token if it is free. If the key already holds this token, that counts as granted.
    Acquire {
        /// Expiry to set.
        ttl: Duration,
        /// How to count the grant. The key and its counter change in one step. `None` counts nothing.
        fencing: Option<Fencing>,
        /// A node that started within this time (plus up to 5 s) may have lost a held lock, so it answers [`Fault::Restarted`].
        /// `None` turns the [restart guard](crate::docs::glossary) off.
        guard: Option<Duration>,
    },
    /// Repair a lease that a quorum of other nodes is known to hold: set the key to the owner token if it is free. This is not a grant,
    /// so the counter is not incremented. Like an acquire, it is rejected if it arrives after its timeout.
    Heal {
        /// Expiry to set.
        ttl: Duration,
        /// The client's estimate of the nodes' time, and the lease's token. A lower counter is raised to both. `None` if the lease
        /// has no token.
        fencing: Option<(Fencing, FencingToken)>,
    },
    /// If the key holds the owner token, raise its counter to `token`, if it is lower. A missing counter stays missing.
    Raise {
        /// The token to be issued.
        token: FencingToken,
    },
    /// If the key holds the owner token, let it expire `ttl` from now; never earlier than it would have.
    Extend {
        /// Expiry to set.
        ttl: Duration,
        /// Whether a node that has just lost its data answers [`Fault::Restarted`], although it extends the key. Its confirmation must
        /// not count while other clients may use the previous server.
        guarded: bool,
    },
    /// If the key holds the owner token, delete it, or let it expire at `keep_until`.
    Release {
        /// Always `None`, and ignored: a release changes no counter. Kept so that programs which name it compile.
        counter: Option<FencingToken>,
        /// The pub/sub message for waiters, if the key was deleted, or expires earlier now. `None` announces nothing: the lock was
        /// never held.
        notice: Option<ReleaseNotice>,
        /// Until when the key stays, but never beyond its expiry. `None`, or a past moment, deletes it now.
        keep_until: Option<Instant>,
    },
    /// Return the completion mark, which names the last period in which the resource's work was done. A node sets a mark, or replies
    /// that it has none, only if its key holds the owner token.
    Mark {
        /// The [completion mark](crate::docs::glossary) to store first. `None` only reads.
        set: Option<SetMark>,
    },
    /// If the key holds the owner token, store the holder's term for observers. Announce it, unless it was stored already.
    Proclaim {
        /// The lease's fencing token.
        term: FencingToken,
        /// How long the node keeps it.
        ttl: Duration,
    },
    /// Publish a message to all listeners. The key is not read.
    Announce(Announcement),
}

impl Action {
    /// For a release that keeps the key: returns how much longer it stays. `None` for an immediate deletion, and for other actions.
    pub(crate) fn keeps_for(&self) -> Option<Duration> {
        match self {
            Action::Release { keep_until, .. } => keep_until.and_then(time_left),
            _ => None,
        }
    }
}

/// Returns the time until a moment. `None` if it has passed.
pub(crate) fn time_left(until: Instant) -> Option<Duration> {
    Some(until.saturating_duration_since(Instant::now())).filter(|left| !left.is_zero())
}

/// A completion mark to set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SetMark {
    /// The mark.
    pub mark: DoneMark,
    /// How long the node keeps it.
    pub ttl: Duration,
    /// The latest plausible end, in milliseconds since 1970. A stored mark of the same length stays if it ends after the new one, and by
    /// this time. A mark that ends even later comes from a wrong clock.
    pub latest_plausible_ms: u64,
}

/// How a node counts the grants of a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fencing {
    /// The client's estimate of the nodes' time, in microseconds since 1970: a grant leaves the counter at least this large. The
    /// same for all nodes.
    pub seed: FencingToken,
    /// How long a counter lives after a grant; `None`: for ever.
    pub retention: Option<Duration>,
}

/// A node's reply, or why there is none.
pub(crate) type Answer = Result<Reply, Fault>;

/// A node's reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reply {
    /// Acquire, `Heal`: the key holds the owner token.
    Granted {
        /// The counter after this grant; `None` if the request asked for none.
        counter: Option<FencingToken>,
    },
    /// Acquire, `Heal`: the key holds another token.
    Held {
        /// Until it expires; `None` if it never does.
        remaining: Option<Duration>,
        /// That token; `None` if the value was not written by this library.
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
        /// The [completion mark](crate::docs::glossary) that is there now. `None` if there is none. For an
        /// [`Occurrence`](crate::Occurrence) with a mark of its own, the length is the time until the mark expires.
        mark: Option<DoneMark>,
    },
    /// Announce: published, or the user may not publish. Proclaim: stored.
    Announced,
    /// Raise, extend, release, mark or proclaim: there is no such key. Raise: or there is no counter.
    Missing,
    /// Raise, extend, release, mark or proclaim: the key holds another token. Release: or readers or permits that rule out
    /// the owner's entry.
    Foreign,
    /// `Held`, with the reason why readers, a waiting writer or a semaphore refused the request. It is normalised to `Held` on
    /// arrival, so [`Votes`](crate::Votes) never contain it.
    #[doc(hidden)]
    #[non_exhaustive]
    Barred {
        remaining: Option<Duration>,
        holder: Option<OwnerToken>,
        by: Barrier,
    },
    /// `Granted`, for a permit of a semaphore that another client uses with a different limit. It is normalised to `Granted` on arrival.
    #[doc(hidden)]
    #[non_exhaustive]
    Joined {
        counter: Option<FencingToken>,
        other_limit: u16,
    },
    /// `Held` or `Barred`, with the waiter's place in the queue. It is normalised to `Held` on arrival.
    #[doc(hidden)]
    #[non_exhaustive]
    Queued {
        remaining: Option<Duration>,
        holder: Option<OwnerToken>,
        by: Option<Barrier>,
        place: QueuePlace,
    },
    /// `Released`, for a lock that has waiters. It is normalised to `Released` on arrival.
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

/// What a reply says about a lock's group (B1) or its queue (W2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Detail {
    /// Why the request was refused, and where the waiter stands.
    Refused(Option<Barrier>, Option<QueuePlace>),
    /// The permit was granted, but another holder uses this different limit.
    OtherLimit(u16),
    /// The deletion has left waiters. If there is a time, its sender must check their turn after that time (W6).
    Waiters { check_after: Option<Duration> },
}

impl Reply {
    pub(crate) fn is_grant(&self) -> bool {
        matches!(self, Reply::Granted { .. } | Reply::Joined { .. })
    }

    /// Splits a reply into that of a plain lock without waiters, and the detail. The result is none of the hidden variants.
    ///
    /// Those variants only carry the detail through [`Node::call`](super::Node::call). Its return type is public, and users construct
    /// the other variants, so these cannot gain a field. Code that looks at a reply before a round does must call this first.
    pub(crate) fn normalize(self) -> (Reply, Option<Detail>) {
        let (reply, detail) = match self {
            Reply::Barred {
                remaining,
                holder,
                by,
            } => (Reply::Held { remaining, holder }, Detail::Refused(Some(by), None)),
            Reply::Queued {
                remaining,
                holder,
                by,
                place,
            } => (
                Reply::Held { remaining, holder },
                Detail::Refused(by, Some(place)),
            ),
            Reply::Joined { counter, other_limit } => {
                (Reply::Granted { counter }, Detail::OtherLimit(other_limit))
            }
            Reply::PassedOn {
                notified,
                check_after,
            } => (Reply::Released { notified }, Detail::Waiters { check_after }),
            reply => return (reply, None),
        };
        (reply, Some(detail))
    }
}

/// Returns how an answer counts towards a quorum: "yes" if the node did what was asked.
pub(crate) fn vote(answer: &Result<Reply, Fault>) -> Vote {
    match answer {
        Ok(Reply::Granted { .. } | Reply::Joined { .. } | Reply::Raised { .. } | Reply::Extended) => {
            Vote::Yes
        }
        Ok(Reply::Released { .. } | Reply::PassedOn { .. } | Reply::Mark { .. } | Reply::Announced) => {
            Vote::Yes
        }
        Ok(
            Reply::Held { .. }
            | Reply::Barred { .. }
            | Reply::Queued { .. }
            | Reply::Missing
            | Reply::Unchecked
            | Reply::Foreign,
        ) => Vote::No,
        Err(_) => Vote::Fault,
    }
}
