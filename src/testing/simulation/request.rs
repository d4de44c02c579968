//! The form in which a custom node gets a request.
//!
//! Users' nodes match [`Action`] exhaustively, so it cannot gain a case. An operation without an action of its own is therefore passed
//! as the action that has the same effect on such a node.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

#[cfg(doc)]
use crate::node::Fault;
use crate::node::{Announcement, OwnerToken, ReleaseNotice};
use crate::options::BEYOND_ANY_TTL;
use crate::protocol::token::FencingToken;
use crate::request::{self, Acquire, Counting, Deletion, Operation, SetMark};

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
    /// What the library has asked for. The mock executes this.
    pub(super) original: request::Request,
    /// Whether an earlier copy of this request may still arrive over another connection (A8).
    pub(super) is_resent: bool,
}

impl Request {
    pub(crate) fn of(original: request::Request) -> Request {
        Request {
            key: original.key.clone(),
            owner: original.owner().unwrap_or(OwnerToken::NOBODY),
            action: action_for(&original.operation),
            original,
            is_resent: false,
        }
    }
}

fn action_for(operation: &Operation) -> Action {
    let fencing = |counting: Counting| Fencing {
        seed: counting.proposed_time,
        retention: counting.retention,
    };
    let release = |notice, keep_until| Action::Release { notice, keep_until };
    match *operation {
        Operation::Acquire(Acquire {
            key_ttl: ttl,
            counting,
            guard,
            ..
        }) => Action::Acquire {
            ttl,
            fencing: counting.map(fencing),
            guard,
        },
        Operation::Repair {
            key_ttl: ttl,
            counting,
            ..
        } => {
            let fencing = counting.map(|(counting, token)| (fencing(counting), token));
            Action::Heal { ttl, fencing }
        }
        Operation::Reserve { ttl, .. } => Action::Heal { ttl, fencing: None },
        Operation::Raise { token, .. } => Action::Raise { token },
        Operation::Extend {
            key_ttl: ttl,
            is_guarded: guarded,
            ..
        } => Action::Extend { ttl, guarded },
        Operation::Release { deletion, .. } | Operation::Delete(deletion) => {
            let Deletion {
                notice, keep_until, ..
            } = deletion;
            release(notice, keep_until)
        }
        // A release never extends the key, so this one only publishes.
        Operation::SendControlMessage { message, .. } => {
            release(Some(message.notice()), Some(Instant::now() + BEYOND_ANY_TTL))
        }
        // No key has this request's owner token.
        Operation::ChangeQueue(_) => release(None, None),
        Operation::Mark { set, .. } => Action::Mark { set },
        Operation::CheckIncarnation => Action::Mark { set: None },
        Operation::Proclaim { term, ttl, .. } => Action::Proclaim { term, ttl },
        Operation::Announce(announcement) => Action::Announce(announcement),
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
        /// `None` turns the [restart guard](crate::docs::design::glossary) off.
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
        /// The pub/sub message for waiters, if the key was deleted, or expires earlier now. `None` announces nothing: the lock was
        /// never held.
        notice: Option<ReleaseNotice>,
        /// Until when the key stays, but never beyond its expiry. `None`, or a past moment, deletes it now.
        keep_until: Option<Instant>,
    },
    /// Return the completion mark, which names the last period in which the resource's work was done. A node sets a mark, or replies
    /// that it has none, only if its key holds the owner token.
    Mark {
        /// The [completion mark](crate::docs::design::glossary) to store first. `None` only reads.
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

/// How a node counts the grants of a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fencing {
    /// The client's estimate of the nodes' time, in microseconds since 1970: a grant leaves the counter at least this large. The
    /// same for all nodes.
    pub seed: FencingToken,
    /// How long a counter lives after a grant; `None`: for ever.
    pub retention: Option<Duration>,
}
