//! Resolves split votes, in which several contenders each hold the lock's key on some nodes and none has a quorum (W3).
//!
//! A node that rejects an acquire returns the owner token in its key. So every contender sees all votes, and computes
//! the same winner. The winner keeps its keys and retries on the other nodes, while the losers delete theirs. If
//! contenders see different votes, or the winner crashes, only time is lost: a lock still needs a quorum of grants.

use super::quorum::quorum;

/// The contender to which a node has granted the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VoteOwner<T> {
    /// The node granted this attempt.
    Ours,
    /// The node holds the key of the contender with this owner token.
    Theirs(T),
    /// The node has not replied, has failed, or its key does not belong to a contender.
    Unclaimed,
}

/// Returns the highest vote count and the owner token that has it. A tie goes to the smallest token. `None` if there
/// are no votes.
pub(crate) fn first<T: Ord + Copy>(mut tokens: Vec<T>) -> Option<(usize, T)> {
    tokens.sort_unstable();
    tokens
        .chunk_by(|one, other| one == other)
        .map(|votes| (votes.len(), votes[0]))
        // On a tie, `min_by_key` returns the first item, which is the smallest token because they are sorted.
        .min_by_key(|(votes, _)| tokens.len() - votes)
}

/// Returns the owner token that is stored on a quorum of the `nodes` nodes, if there is one.
pub(crate) fn holder<T: Ord + Copy>(tokens: Vec<T>, nodes: usize) -> Option<T> {
    first(tokens)
        .filter(|(votes, _)| *votes >= quorum(nodes))
        .map(|(_, token)| token)
}

/// Returns whether the contender with the owner token `ours` wins a split vote, and so keeps its keys and retries. The
/// contender with the most votes wins, and a tie goes to the smallest token.
pub(crate) fn wins_tie_break<T: Ord + Copy>(ours: T, ballots: &[VoteOwner<T>]) -> bool {
    let nodes = ballots.len();
    let tokens: Vec<T> = ballots
        .iter()
        .filter_map(|ballot| match ballot {
            VoteOwner::Ours => Some(ours),
            VoteOwner::Theirs(token) => Some(*token),
            VoteOwner::Unclaimed => None,
        })
        .collect();
    // The contenders together hold fewer nodes than a quorum, so the winner could not get the lock anyway.
    if tokens.len() < quorum(nodes) {
        return false;
    }
    // A token with a quorum needs no tie-break: it holds the lock.
    first(tokens).is_some_and(|(votes, token)| token == ours && votes < quorum(nodes))
}

#[cfg(test)]
mod tests {
    use super::VoteOwner::{Ours, Theirs, Unclaimed};
    use super::*;

    /// Returns all ways to spread the votes of `nodes` nodes over contenders, numbered from 1; 0 is none.
    fn spreads(nodes: u32, contenders: u32) -> impl Iterator<Item = Vec<u32>> {
        (0..(contenders + 1).pow(nodes)).map(move |world| {
            (0..nodes)
                .map(|node| world / (contenders + 1).pow(node) % (contenders + 1))
                .collect()
        })
    }

    /// Returns the votes from the point of view of one contender.
    fn seen_by(contender: u32, spread: &[u32]) -> Vec<VoteOwner<u32>> {
        let ballot = |holder: &u32| match *holder {
            0 => Unclaimed,
            holder if holder == contender => Ours,
            holder => Theirs(holder),
        };
        spread.iter().map(ballot).collect()
    }

    #[test]
    fn split_vote_has_exactly_one_winner() {
        for nodes in 1..=5 {
            for spread in spreads(nodes, 4) {
                let winners: Vec<u32> = (1..=4)
                    .filter(|contender| wins_tie_break(*contender, &seen_by(*contender, &spread)))
                    .collect();
                let votes = |contender: u32| spread.iter().filter(|holder| **holder == contender).count();
                let most = (1..=4).map(votes).max().unwrap();
                let taken = spread.iter().filter(|holder| **holder != 0).count();
                if most >= quorum(nodes as usize) || taken < quorum(nodes as usize) {
                    assert!(winners.is_empty(), "{spread:?}");
                } else {
                    let expected = (1..=4).find(|contender| votes(*contender) == most).unwrap();
                    assert_eq!(winners, [expected], "{spread:?}");
                }
            }
        }
    }

    #[test]
    fn holder_needs_quorum_of_all_nodes() {
        for nodes in 1..=5 {
            for spread in spreads(nodes, 3) {
                let tokens: Vec<u32> = spread.iter().copied().filter(|holder| *holder != 0).collect();
                let votes = |contender: u32| spread.iter().filter(|holder| **holder == contender).count();
                let expected = (1..=3).find(|contender| votes(*contender) >= quorum(nodes as usize));
                assert_eq!(holder(tokens, nodes as usize), expected, "{spread:?}");
            }
        }
    }

    #[test]
    fn attempt_without_votes_never_wins() {
        for spread in spreads(5, 3) {
            assert!(!wins_tie_break(9, &seen_by(9, &spread)), "{spread:?}");
        }
    }
}
