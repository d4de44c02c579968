//! The kinds of locks (exclusive, shared, semaphore), and how to interpret a failed attempt on a lock with several
//! holders.
//!
//! Readers, or the holders of a semaphore's permits, each have an entry in the lock's key. These entries are called a
//! *group* (B1). A node that rejects an attempt because of a group returns a [`RefusalReason`], and [`refusal_reason`] combines the
//! replies of all nodes into one reason.

use std::fmt;

use super::quorum::quorum;

/// The maximum number of permits of a semaphore.
pub const MAX_PERMITS: usize = 256;
/// The maximum number of readers that can hold a shared lock at once.
pub const MAX_READERS: usize = 256;

/// The beginning of a key's value that holds a group.
pub(crate) const GROUP_HEADER: &str = "v2 group";
/// How a group stores [`Share::Reader`].
pub(crate) const STORED_READER: &str = "r";
/// How a group stores [`Share::WaitingWriter`].
pub(crate) const STORED_RESERVATION: &str = "w";

/// The kind of access that a request asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    #[default]
    Exclusive,
    Reader,
    /// One permit of a semaphore. The value is the semaphore's total number of permits.
    Permit(u16),
    /// A waiting writer's reservation (B7).
    Reservation,
}

impl Kind {
    /// Returns the semaphore's total number of permits. `None` for other kinds of locks.
    pub(crate) fn limit(self) -> Option<u16> {
        match self {
            Kind::Permit(limit) => Some(limit),
            _ => None,
        }
    }

    /// Returns the entry that an attempt adds to the lock's key. `number` selects the permit of a semaphore. `None` for
    /// an exclusive lock, which owns the whole key.
    pub(crate) fn share(self, number: u16) -> Option<Share> {
        match self {
            Kind::Exclusive => None,
            Kind::Reader => Some(Share::Reader),
            Kind::Permit(limit) => Some(Share::Permit { number, limit }),
            Kind::Reservation => Some(Share::WaitingWriter),
        }
    }
}

/// One owner's entry in a lock that several owners can hold at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Share {
    /// A reader of a [shared](crate::LockRequest::shared) lock.
    Reader,
    /// A permit of a [semaphore](crate::Redlock::semaphore).
    #[non_exhaustive]
    Permit {
        /// The permit's number, from 0.
        number: u16,
        /// The total number of permits, as configured by this permit's holder.
        limit: u16,
    },
    /// A writer that waits for the current readers and blocks new ones. It does not hold the lock.
    WaitingWriter,
}

impl Share {
    /// Parses the text that `Display` writes.
    pub(crate) fn read(text: &str) -> Option<Share> {
        match text {
            STORED_READER => Some(Share::Reader),
            STORED_RESERVATION => Some(Share::WaitingWriter),
            permit => {
                let (number, limit) = permit.split_once('/')?;
                let (number, limit) = (number.parse().ok()?, limit.parse().ok()?);
                (number < limit).then_some(Share::Permit { number, limit })
            }
        }
    }
}

/// Writes the share as the nodes store it: `r`, `w`, or `3/8` for permit 3 of eight.
impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Share::Reader => f.write_str(STORED_READER),
            Share::WaitingWriter => f.write_str(STORED_RESERVATION),
            Share::Permit { number, limit } => write!(f, "{number}/{limit}"),
        }
    }
}

/// Why a node rejected an acquire, when readers or semaphore permits are involved.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RefusalReason {
    /// Readers hold the lock.
    Readers,
    /// A waiting writer blocks new readers.
    Reservation,
    /// The requested permit is taken. `next_free` is the next free permit on this node, wrapping around after the last
    /// one.
    Permit { next_free: Option<u16> },
    /// The resource is in use as a semaphore, but the request is for a lock.
    Semaphore,
    /// The resource is in use as a lock, but the request is for a semaphore permit.
    Lock,
    /// The lock already has [`MAX_READERS`] readers.
    TooManyReaders,
}

impl RefusalReason {
    /// Returns whether the acquire must fail at once with a specific error, instead of waiting for the lock. B12 has an exception.
    pub(crate) fn is_final(self) -> bool {
        matches!(
            self,
            RefusalReason::Semaphore | RefusalReason::Lock | RefusalReason::TooManyReaders
        )
    }
}

/// How one node responded to an acquire attempt that did not reach a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AttemptResponse {
    /// The node granted the request, or has not replied yet.
    Open,
    /// The node rejected the request. `None` means that an exclusive holder owns the key.
    Refused(Option<RefusalReason>),
    /// The node returned an error or timed out.
    Failed,
}

/// Combines the nodes' responses to a failed attempt for `share` into one reason. `None` if the reason has nothing to
/// do with readers or permits, as when an exclusive holder has the lock.
pub(crate) fn refusal_reason(share: Option<Share>, members: &[AttemptResponse]) -> Option<RefusalReason> {
    // These reasons fail the acquire for good, so they count only if they rule out a quorum. On fewer nodes, they may
    // come from the leftover keys of another client's failed attempt.
    for reason in [
        RefusalReason::Semaphore,
        RefusalReason::Lock,
        RefusalReason::TooManyReaders,
    ] {
        if members.len() - count_refusals(members, Some(reason)) < quorum(members.len()) {
            return Some(reason);
        }
    }
    if let Some(Share::Permit { number, limit }) = share {
        let is_refused = members
            .iter()
            .any(|stance| matches!(stance, AttemptResponse::Refused(_)));
        let next_free = next_permit(number, limit, members);
        return is_refused.then_some(RefusalReason::Permit { next_free });
    }
    // Report readers or a waiting writer only if they block at least as many nodes as an exclusive holder does.
    let threshold = count_refusals(members, None).max(1);
    [RefusalReason::Readers, RefusalReason::Reservation]
        .into_iter()
        .find(|reason| count_refusals(members, Some(*reason)) >= threshold)
}

/// Returns how many nodes rejected the attempt for exactly this reason.
fn count_refusals(members: &[AttemptResponse], reason: Option<RefusalReason>) -> usize {
    members
        .iter()
        .filter(|stance| **stance == AttemptResponse::Refused(reason))
        .count()
}

/// Returns the first permit after `asked` that may be free on a quorum of nodes, wrapping around (B9). A node that
/// granted the request or has not replied is assumed to have every permit free.
fn next_permit(asked: u16, limit: u16, members: &[AttemptResponse]) -> Option<u16> {
    let mut free: Vec<u16> = members
        .iter()
        .filter_map(|stance| match stance {
            AttemptResponse::Refused(Some(RefusalReason::Permit { next_free })) => {
                next_free.filter(|free| *free < limit)
            }
            _ => None,
        })
        .collect();
    free.sort_unstable_by_key(|free| distance(asked, *free, limit));
    let open = members
        .iter()
        .filter(|stance| **stance == AttemptResponse::Open)
        .count();
    free.get(quorum(members.len()).saturating_sub(open + 1)).copied()
}

/// Returns the number of steps from one permit to another, wrapping around at `limit`. The distance from a permit to
/// itself is `limit`.
pub(crate) fn distance(from: u16, to: u16, limit: u16) -> u16 {
    (to + limit - from - 1) % limit + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks every combination of free and taken permits, for three nodes with three permits each.
    #[test]
    fn search_finds_permit_iff_free_on_quorum() {
        const LIMIT: u16 = 3;
        for (taken, first) in (0..1_u32 << 9).flat_map(|taken| (0..LIMIT).map(move |first| (taken, first))) {
            let is_free = |node: u16, number: u16| taken >> (node * LIMIT + number) & 1 == 0;
            let wins = |number| (0..3).filter(|node| is_free(*node, number)).count() >= 2;
            let (mut asked, mut steps) = (Some(first), 0);
            while let Some(number) = asked.filter(|number| !wins(*number)) {
                let stance = |node| {
                    if is_free(node, number) {
                        return AttemptResponse::Open;
                    }
                    let mut following = (1..LIMIT).map(|step| (number + step) % LIMIT);
                    let next_free = following.find(|next| is_free(node, *next));
                    AttemptResponse::Refused(Some(RefusalReason::Permit { next_free }))
                };
                let found = refusal_reason(Kind::Permit(LIMIT).share(number), &[0, 1, 2].map(stance));
                let Some(RefusalReason::Permit { next_free }) = found else {
                    panic!("{found:?}");
                };
                steps += next_free.map_or(0, |next| distance(number, next, LIMIT));
                asked = if steps < LIMIT { next_free } else { None };
            }
            assert_eq!(asked.is_some(), (0..LIMIT).any(wins), "{taken:09b} from {first}");
        }
    }

    #[test]
    fn other_kind_on_minority_is_not_final() {
        let (other, held) = (
            AttemptResponse::Refused(Some(RefusalReason::Semaphore)),
            AttemptResponse::Refused(None),
        );
        assert_eq!(refusal_reason(None, &[other, held, AttemptResponse::Open]), None);
        assert_eq!(
            refusal_reason(None, &[other, other, AttemptResponse::Open]),
            Some(RefusalReason::Semaphore)
        );
    }

    #[test]
    fn share_round_trips() {
        for kind in [Kind::Reader, Kind::Reservation, Kind::Permit(256)] {
            let share = kind.share(255).unwrap();
            assert_eq!(Share::read(&share.to_string()), Some(share));
        }
        for wrong in ["", "x", "8/8", "1/", "-1/2"] {
            assert_eq!(Share::read(wrong), None);
        }
    }
}
