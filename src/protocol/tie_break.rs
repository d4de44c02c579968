//! Resolves split votes, in which several contenders each hold the lock's key on some nodes and none has a quorum (W3).
//!
//! A node that rejects an acquire returns the owner token in its key. The contender with the smallest token keeps its keys and
//! retries on the other nodes, while the losers delete theirs. The number of votes plays no part, because contenders that reach
//! different nodes would count differently, and each could take itself for the winner.

use super::quorum::quorum;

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

/// Returns whether a contender that has some grants keeps them, and retries. `rivals` are the owner tokens on the other nodes.
pub(crate) fn wins_tie_break<T: Ord>(ours: T, mut rivals: impl Iterator<Item = T>) -> bool {
    rivals.all(|rival| ours < rival)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns all ways to spread the votes of `nodes` nodes over contenders, numbered from 1; 0 is none.
    fn spreads(nodes: u32, contenders: u32) -> impl Iterator<Item = Vec<u32>> {
        (0..(contenders + 1).pow(nodes)).map(move |world| {
            (0..nodes)
                .map(|node| world / (contenders + 1).pow(node) % (contenders + 1))
                .collect()
        })
    }

    #[test]
    fn split_vote_has_exactly_one_winner() {
        for spread in spreads(5, 4) {
            let contenders = || spread.iter().copied().filter(|holder| *holder != 0);
            let wins = |ours: &u32| wins_tie_break(*ours, contenders().filter(|rival| rival != ours));
            let mut winners: Vec<u32> = contenders().filter(wins).collect();
            winners.dedup();
            assert_eq!(winners, Vec::from_iter(contenders().min()), "{spread:?}");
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
}
