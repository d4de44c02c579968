//! Why an attempt was lost.

use std::time::Duration;

use tokio::time::Instant;

use crate::error::ExtendError;
use crate::lock::keys::claim::Claim;
use crate::node::votes::Votes;

/// The last failure that a queue's waiters share.
pub(crate) struct SharedFailure {
    pub(super) at: Instant,
    pub(super) failure: AttemptFailure,
    pub(super) out_of_reach_since: Option<Instant>,
}

impl SharedFailure {
    /// Returns the failure, with the keys' remaining times as of now.
    pub(super) fn failure_now(&self) -> AttemptFailure {
        AttemptFailure {
            votes: self.failure.votes.aged(self.at.elapsed()),
            ..self.failure
        }
    }
}

/// A lost attempt.
#[derive(Clone)]
pub(super) struct AttemptFailure {
    pub(super) kind: FailureKind,
    pub(super) votes: Votes,
    /// How long the latest answer took.
    pub(super) round_trip: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FailureKind {
    Held,
    NoQuorum,
    /// A quorum is possible once the nodes have deleted this process's earlier keys (A6).
    BlockedByOwnKeys,
    /// Held by readers, of which the one that the nodes name is being deleted by this process. It may be the last.
    ReadByOwnKeys,
    TooLate,
    /// The lease expired during the attempt, because node clocks jumped forward, during it or unnoticed before.
    ClocksMoved,
}

impl FailureKind {
    pub(super) fn is_held(self) -> bool {
        matches!(self, FailureKind::Held | FailureKind::ReadByOwnKeys)
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            FailureKind::Held | FailureKind::ReadByOwnKeys => "held",
            FailureKind::NoQuorum => "no_quorum",
            FailureKind::BlockedByOwnKeys => "own_leftovers",
            FailureKind::TooLate => "too_late",
            FailureKind::ClocksMoved => "clocks_moved",
        }
    }
}

impl AttemptFailure {
    pub(super) fn new(kind: FailureKind, votes: Votes, claim: &mut Claim) -> AttemptFailure {
        AttemptFailure {
            kind,
            votes,
            round_trip: claim.attempt().round_trip(),
        }
    }

    /// Returns the failure of an attempt that had been won.
    pub(super) fn after(kind: FailureKind, votes: &Votes) -> AttemptFailure {
        AttemptFailure {
            kind,
            votes: votes.clone(),
            round_trip: Duration::ZERO,
        }
    }

    /// Returns the failure of an acquire that needed this renewal of a lease. `won` are the votes that the lease began with.
    pub(super) fn of_renewal(error: ExtendError, won: &Votes) -> AttemptFailure {
        match error {
            ExtendError::NoQuorum { votes } => AttemptFailure::after(FailureKind::NoQuorum, &votes),
            _ => AttemptFailure::after(FailureKind::TooLate, won),
        }
    }

    pub(super) fn is_held(&self) -> bool {
        self.kind.is_held()
    }

    /// Whether a quorum of nodes answers.
    pub(super) fn quorum_reachable(&self) -> bool {
        self.kind != FailureKind::NoQuorum || !self.votes.out_of_reach()
    }
}
