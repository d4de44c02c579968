//! Checks a client's partition count against the count that is stored in a Redis Cluster (G8).
//!
//! Clients with different counts would map one lock to different hash slots, and could both hold it. So the count is
//! stored in a few fixed *metadata slots*, and a client needs a majority of them to confirm its own.

use crate::protocol::quorum::quorum;

/// The result of checking a client's partition count against the count in the cluster's metadata slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PartitionCheck {
    /// A majority of the slots stores the client's partition count.
    Confirmed,
    /// No majority stores the client's partition count, and at least one slot stores this different count.
    Other(usize),
    /// A majority of the slots has replied, and none stores a different count. The client may store its own.
    Open,
    /// Too few slots have replied to decide.
    Unknown,
}

/// Compares `own`, the client's partition count, with the replies so far from the `slots` metadata slots. A reply is `None` if
/// its slot stores no count.
pub(crate) fn judge(own: usize, answers: &[Option<usize>], slots: usize) -> PartitionCheck {
    let matching = answers.iter().filter(|stored| **stored == Some(own)).count();
    if matching >= quorum(slots) {
        return PartitionCheck::Confirmed;
    }
    if let Some(other) = answers.iter().flatten().find(|stored| **stored != own) {
        return PartitionCheck::Other(*other);
    }
    if answers.len() >= quorum(slots) {
        PartitionCheck::Open
    } else {
        PartitionCheck::Unknown
    }
}
