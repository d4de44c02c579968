//! Kinds of locks, and what the nodes' refusals say about a group of readers or permits (B).

use std::fmt;

use super::quorum::quorum;

/// Most permits of a semaphore.
pub const MAX_PERMITS: usize = 256;
/// Most readers that hold a shared lock together.
pub const MAX_READERS: usize = 256;

/// What a request asks of a name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    #[default]
    Exclusive,
    Reader,
    /// One permit of so many.
    Permit(u16),
    Reservation,
}

impl Kind {
    pub(crate) fn limit(self) -> Option<u16> {
        match self {
            Kind::Permit(limit) => Some(limit),
            _ => None,
        }
    }

    /// Returns the share of an attempt for the permit `number`. `None` for a whole key.
    pub(crate) fn share(self, number: u16) -> Option<Share> {
        match self {
            Kind::Exclusive => None,
            Kind::Reader => Some(Share::Reader),
            Kind::Permit(limit) => Some(Share::Permit { number, limit }),
            Kind::Reservation => Some(Share::WaitingWriter),
        }
    }
}

/// An owner's part of a name that several hold together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Share {
    /// A reader of a [shared](crate::LockRequest::shared) lock.
    Reader,
    /// A permit of a [semaphore](crate::Redlock::semaphore).
    #[non_exhaustive]
    Permit {
        /// Its number, from 0.
        number: u16,
        /// The number of permits, as its holder has it.
        limit: u16,
    },
    /// No holder: a writer that waits for the readers, and keeps new ones out.
    WaitingWriter,
}

impl Share {
    /// Reads a share as `Display` writes it.
    pub(crate) fn read(text: &str) -> Option<Share> {
        match text {
            "r" => Some(Share::Reader),
            "w" => Some(Share::WaitingWriter),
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
            Share::Reader => f.write_str("r"),
            Share::WaitingWriter => f.write_str("w"),
            Share::Permit { number, limit } => write!(f, "{number}/{limit}"),
        }
    }
}

/// Why a node refused, where a group is involved.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Barrier {
    Readers,
    Reservation,
    /// The permit is taken. `next_free` is the first free one behind it, in a circle.
    Permit {
        next_free: Option<u16>,
    },
    /// The name is a semaphore, and the request is for a lock.
    Semaphore,
    /// The name is a lock, and the request is for a permit.
    Lock,
    TooManyReaders,
}

impl Barrier {
    /// Returns whether the acquire ends with an error of its own, instead of waiting.
    pub(crate) fn is_final(self) -> bool {
        matches!(self, Barrier::Semaphore | Barrier::Lock | Barrier::TooManyReaders)
    }
}

/// A member's part in an attempt that was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stance {
    /// It has granted, or has not answered yet.
    Open,
    /// `None`: by a whole key.
    Refused(Option<Barrier>),
    Failed,
}

/// Returns what has stopped an attempt for `share`. `None` if that is no matter of a group.
pub(crate) fn barrier(share: Option<Share>, members: &[Stance]) -> Option<Barrier> {
    let count = |wanted: Option<Barrier>| {
        let is_it = |stance: &&Stance| **stance == Stance::Refused(wanted);
        members.iter().filter(is_it).count()
    };
    // What is left of an attempt on a few nodes must not end an acquire.
    let rules_out = |barrier: &Barrier| members.len() - count(Some(*barrier)) < quorum(members.len());
    let finals = [Barrier::Semaphore, Barrier::Lock, Barrier::TooManyReaders];
    if let Some(barrier) = finals.into_iter().find(rules_out) {
        return Some(barrier);
    }
    if let Some(Share::Permit { number, limit }) = share {
        let is_refused = members.iter().any(|stance| matches!(stance, Stance::Refused(_)));
        let next_free = next_permit(number, limit, members);
        return is_refused.then_some(Barrier::Permit { next_free });
    }
    let prevails = |barrier: &Barrier| count(Some(*barrier)) >= count(None).max(1);
    [Barrier::Readers, Barrier::Reservation]
        .into_iter()
        .find(prevails)
}

/// Returns the first permit behind `asked` that may be free on a quorum (B9). An open node may have any permit free.
fn next_permit(asked: u16, limit: u16, members: &[Stance]) -> Option<u16> {
    let named = |stance: &Stance| match stance {
        Stance::Refused(Some(Barrier::Permit { next_free })) => next_free.filter(|free| *free < limit),
        _ => None,
    };
    let mut free = Vec::from_iter(members.iter().filter_map(named));
    free.sort_unstable_by_key(|free| distance(asked, *free, limit));
    let open = members.iter().filter(|stance| **stance == Stance::Open).count();
    free.get(quorum(members.len()).saturating_sub(open + 1)).copied()
}

/// Returns how many steps lead from one permit to another, in a circle. From a permit to itself, that is a whole round.
pub(crate) fn distance(from: u16, to: u16, limit: u16) -> u16 {
    (to + limit - from - 1) % limit + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three nodes with three permits each, in every state.
    #[test]
    fn a_search_finds_a_permit_exactly_if_one_is_free_on_a_quorum() {
        const LIMIT: u16 = 3;
        for (taken, first) in (0..1_u32 << 9).flat_map(|taken| (0..LIMIT).map(move |first| (taken, first))) {
            let is_free = |node: u16, number: u16| taken >> (node * LIMIT + number) & 1 == 0;
            let wins = |number| (0..3).filter(|node| is_free(*node, number)).count() >= 2;
            let (mut asked, mut gone) = (Some(first), 0);
            while let Some(number) = asked.filter(|number| !wins(*number)) {
                let stance = |node| match is_free(node, number) {
                    true => Stance::Open,
                    false => {
                        let mut behind = (1..LIMIT).map(|step| (number + step) % LIMIT);
                        let next_free = behind.find(|next| is_free(node, *next));
                        Stance::Refused(Some(Barrier::Permit { next_free }))
                    }
                };
                let found = barrier(Kind::Permit(LIMIT).share(number), &[0, 1, 2].map(stance));
                let Some(Barrier::Permit { next_free }) = found else {
                    panic!("{found:?}");
                };
                gone += next_free.map_or(0, |next| distance(number, next, LIMIT));
                asked = next_free.filter(|_| gone < LIMIT);
            }
            assert_eq!(asked.is_some(), (0..LIMIT).any(wins), "{taken:09b} from {first}");
        }
    }

    #[test]
    fn another_kind_on_few_nodes_ends_no_acquire() {
        let (other, held) = (Stance::Refused(Some(Barrier::Semaphore)), Stance::Refused(None));
        assert_eq!(barrier(None, &[other, held, Stance::Open]), None);
        assert_eq!(
            barrier(None, &[other, other, Stance::Open]),
            Some(Barrier::Semaphore)
        );
    }

    #[test]
    fn a_share_is_read_as_it_is_written() {
        for kind in [Kind::Reader, Kind::Reservation, Kind::Permit(256)] {
            let share = kind.share(255).unwrap();
            assert_eq!(Share::read(&share.to_string()), Some(share));
        }
        for wrong in ["", "x", "8/8", "1/", "-1/2"] {
            assert_eq!(Share::read(wrong), None);
        }
    }
}
