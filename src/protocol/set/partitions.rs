//! Whether a cluster's home slots confirm a client's number of partitions (G8).

use crate::protocol::quorum::quorum;

/// What a client concludes from the numbers that the home slots store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// A majority stores the client's number.
    Confirmed,
    /// No majority does, and a slot stores this other number.
    Other(usize),
    /// A majority has answered, and no slot objects: the client may store its number.
    Open,
    /// Too few slots have answered.
    Unknown,
}

/// Judges the answers so far, of `slots` home slots in all. An answer is `None` if its slot stores no number.
pub(crate) fn judge(own: usize, answers: &[Option<usize>], slots: usize) -> Verdict {
    let stored = || answers.iter().flatten().copied();
    match stored().find(|number| *number != own) {
        _ if stored().filter(|number| *number == own).count() >= quorum(slots) => Verdict::Confirmed,
        Some(other) => Verdict::Other(other),
        None if answers.len() >= quorum(slots) => Verdict::Open,
        None => Verdict::Unknown,
    }
}
