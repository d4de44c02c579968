//! Why an attempt to acquire a lock failed.

use std::time::Duration;

use tokio::time::Instant;

use crate::error::ExtendError;
use crate::node::QueuePlace;
use crate::node::votes::Votes;
use crate::protocol::group::RefusalReason;
use crate::request::round::Round;

/// The latest failure in a queue of waiters. The other waiters report it if they time out without an attempt of their own.
pub(crate) struct SharedFailure {
    pub(crate) at: Instant,
    pub(crate) failure: AttemptFailure,
    /// Since when no quorum has been reachable, if that is the case.
    pub(crate) unreachable_since: Option<Instant>,
}

impl SharedFailure {
    /// Returns the failure, with the remaining TTLs in its votes reduced by the time that has passed.
    pub(crate) fn failure_now(&self) -> AttemptFailure {
        AttemptFailure {
            votes: self.failure.votes.aged(self.at.elapsed()),
            ..self.failure.clone()
        }
    }
}

/// A failed attempt.
#[derive(Clone)]
pub(crate) struct AttemptFailure {
    pub(crate) kind: FailureKind,
    pub(crate) votes: Votes,
    pub(crate) began: Instant,
    /// How long the latest answer took.
    pub(crate) round_trip: Duration,
    /// The part of the attempt in which it has waited for a release.
    pub(crate) parked_for: Duration,
    /// The waiter's place in each member's queue, by the node's number.
    pub(crate) places: Vec<Option<QueuePlace>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// A quorum of nodes has refused for the same holder.
    Held,
    /// A quorum of nodes replied, but shows no holder. The lock may be free.
    Split,
    /// The votes have stayed split for the whole extra time (D2).
    Undecided,
    /// Too few nodes replied.
    NoQuorum,
    /// Blocked by this client's keys from an earlier attempt or lease. A quorum is possible once the nodes have deleted them (A6).
    BlockedByOwnKeys,
    /// The same, and the nodes fail to delete those keys.
    OwnKeysRemain,
    /// Blocked by a reader that this client is already releasing. There may or may not be other readers.
    BlockedByOwnReader,
    /// The grants took longer than the lease would have been valid.
    TooLate,
    /// Nodes' clocks jumped forward, so the keys on a quorum may already have expired.
    ClocksJumped,
    /// The attempt was not admitted in time, and nothing was sent (O4).
    Shed,
}

impl FailureKind {
    /// Returns whether other contenders were in the way.
    pub(crate) fn is_held(self) -> bool {
        matches!(
            self,
            FailureKind::Held | FailureKind::Split | FailureKind::Undecided | FailureKind::BlockedByOwnReader
        )
    }

    /// Returns whether only keys that no holder has were in the way, so that the caller's answer needs another attempt.
    pub(crate) fn is_split(self) -> bool {
        matches!(self, FailureKind::Split | FailureKind::BlockedByOwnKeys)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            FailureKind::Held
            | FailureKind::Split
            | FailureKind::Undecided
            | FailureKind::BlockedByOwnReader => "held",
            FailureKind::NoQuorum => "no_quorum",
            FailureKind::BlockedByOwnKeys | FailureKind::OwnKeysRemain => "own_leftovers",
            FailureKind::TooLate => "too_late",
            FailureKind::ClocksJumped => "clocks_moved",
            FailureKind::Shed => "overloaded",
        }
    }
}

impl AttemptFailure {
    pub(crate) fn new(kind: FailureKind, votes: Votes, round: &Round) -> AttemptFailure {
        AttemptFailure {
            kind,
            votes,
            began: round.started,
            round_trip: round.round_trip(),
            parked_for: round.parked_for.unwrap_or_default(),
            places: round
                .nodes()
                .lists()
                .members()
                .map(|node| round.place(node))
                .collect(),
        }
    }

    /// Returns a failure that no round of acquires has shown, for example one that happened while the rest of a multi-lock was acquired.
    pub(crate) fn after(kind: FailureKind, votes: Votes) -> AttemptFailure {
        AttemptFailure {
            kind,
            votes,
            began: Instant::now(),
            round_trip: Duration::ZERO,
            parked_for: Duration::ZERO,
            places: Vec::new(),
        }
    }

    /// Converts the error of a renewal that an acquire depended on. `granted` are the votes with which the lease was acquired.
    pub(crate) fn of_renewal(error: ExtendError, granted: &Votes) -> AttemptFailure {
        match error {
            ExtendError::NoQuorum { votes } => AttemptFailure::after(FailureKind::NoQuorum, votes),
            _ => AttemptFailure::after(FailureKind::TooLate, granted.clone()),
        }
    }

    pub(crate) fn is_held(&self) -> bool {
        self.kind.is_held()
    }

    /// Returns whether the lock may be free: the votes are split, the lock is merely kept for older waiters, or the replies are as
    /// old as a parked request. A caller must not be told that such a lock is held.
    pub(crate) fn is_inconclusive(&self) -> bool {
        self.kind.is_split()
            || self
                .places
                .iter()
                .flatten()
                .any(|place| place.is_free || place.nonce.is_some())
    }

    /// Returns whether a reader was refused for a writer that holds the lock, has reserved it, or is ahead in the nodes' queues.
    pub(crate) fn is_behind_writer(&self) -> bool {
        match self.votes.refusal_reason() {
            None => self.kind == FailureKind::Held || self.places.iter().flatten().any(|place| place.is_free),
            Some(reason) => reason == RefusalReason::Reservation,
        }
    }

    /// Returns `false` if the failure is an outage: so many nodes have failed that no quorum is left.
    pub(crate) fn quorum_reachable(&self) -> bool {
        self.kind != FailureKind::NoQuorum || !self.votes.out_of_reach()
    }
}
