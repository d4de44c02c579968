//! Counts the votes of a round: one request to all nodes, with their replies.
//!
//! A round is won as soon as a majority has voted yes, and lost as soon as that has become impossible, so a slow node
//! delays neither outcome (A4). While the node set is being changed, a round needs a majority of both the old and the
//! new node list (N3). [`Tally`] counts the votes of one list, and [`Tallies`] combines the two.

use std::ops::Range;

/// The maximum number of nodes in one node list.
pub(crate) const MAX_LIST_NODES: usize = 64;

/// How a node's reply counts in a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Vote {
    /// The node executed the request.
    Yes,
    /// The node rejected the request: the lock's key holds another owner token, or does not exist.
    No,
    /// The node returned an error or did not reply. It may still have executed the request.
    Fault,
}

/// Whether a round has reached a quorum of yes votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The outcome depends on replies that have not arrived yet.
    Pending,
    /// A quorum voted yes. Later replies cannot change this.
    Won,
    /// Too few nodes are left for a quorum of yes votes. Later replies cannot change this.
    Lost,
}

/// The outcome of a request about a lock that this client already holds, such as a renewal or a release (E1, E3, L1).
///
/// Unlike [`Verdict`], it distinguishes nodes that lack the key, which end the lease, from nodes that failed, which do
/// not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HoldVerdict {
    /// The outcome depends on replies that have not arrived yet.
    Pending,
    /// A quorum voted yes.
    Confirmed,
    /// So many nodes voted no that the remaining nodes cannot form a quorum, even if all of them hold the key.
    Refused,
    /// So many nodes have failed that the round can be neither confirmed nor refused.
    Unclear,
}

/// Returns the size of a majority, N/2 + 1 of N nodes. Any two majorities share at least one node.
pub const fn quorum(nodes: usize) -> usize {
    nodes / 2 + 1
}

/// The old and the new node list (*members* and *target*), as ranges of node indices. A round needs a quorum in each, as in Raft's joint
/// consensus (N3).
///
/// Nodes that are leaving have the lowest indices, and nodes that are joining the highest. Unless the node set is being
/// changed, both lists contain all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Lists {
    nodes: u8,
    leaving: u8,
    joining: u8,
}

impl Lists {
    /// Returns the lists of a node set that is not being changed.
    pub(crate) const fn single(nodes: usize) -> Lists {
        Lists::joint(nodes, nodes, nodes)
    }

    /// Returns the lists during a change. `nodes` is the number of distinct nodes, and `members` and `target` are the
    /// lengths of the old and the new list.
    pub(crate) const fn joint(nodes: usize, members: usize, target: usize) -> Lists {
        Lists {
            nodes: nodes as u8,
            leaving: (nodes - target) as u8,
            joining: (nodes - members) as u8,
        }
    }

    pub(crate) const fn nodes(self) -> usize {
        self.nodes as usize
    }

    /// Returns the indices of the old list's nodes.
    pub(crate) const fn members(self) -> Range<usize> {
        0..(self.nodes - self.joining) as usize
    }

    /// Returns the indices of the new list's nodes.
    pub(crate) const fn target(self) -> Range<usize> {
        self.leaving as usize..self.nodes()
    }

    /// Returns whether the old and the new list differ.
    pub(crate) const fn is_joint(self) -> bool {
        self.leaving > 0 || self.joining > 0
    }

    /// Returns whether `counts` is true for a quorum of the node indices in both the old and the new list.
    pub(crate) fn have_quorum(self, counts: impl Fn(usize) -> bool) -> bool {
        has_quorum_in(self.members(), &counts) && (!self.is_joint() || has_quorum_in(self.target(), &counts))
    }
}

/// Returns whether `counts` is true for a majority of the node indices in `list`.
fn has_quorum_in(list: Range<usize>, counts: impl Fn(usize) -> bool) -> bool {
    let needed = quorum(list.len());
    list.filter(|node| counts(*node)).count() >= needed
}

/// The vote counts of one round, for the old node list (`members`) and the new one (`target`).
///
/// The new list's votes matter only once a quorum of the old list has voted yes, because an acquire asks the joining nodes only then (N9).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tallies {
    lists: Lists,
    pub(crate) members: Tally,
    target: Tally,
}

impl Tallies {
    pub(crate) fn new(lists: Lists) -> Tallies {
        Tallies {
            lists,
            members: Tally::new(lists.members().len()),
            target: Tally::new(lists.target().len()),
        }
    }

    pub(crate) fn record(&mut self, node: usize, vote: Vote) {
        if self.lists.members().contains(&node) {
            self.members.record(vote);
        }
        if self.lists.target().contains(&node) {
            self.target.record(vote);
        }
    }

    pub(crate) fn verdict(&self) -> Verdict {
        self.deciding().verdict()
    }

    pub(crate) fn responsive(&self) -> Option<bool> {
        self.deciding().responsive()
    }

    /// Returns the outcome of a request about a held lock. During a change of the node set, a no from the new list
    /// never ends the lease, because joining nodes may not have been given the key yet.
    pub(crate) fn hold_verdict(&self) -> HoldVerdict {
        match (self.members.hold_verdict(), self.target.verdict()) {
            (HoldVerdict::Confirmed, Verdict::Pending) => HoldVerdict::Pending,
            (HoldVerdict::Confirmed, Verdict::Lost) => HoldVerdict::Unclear,
            (hold_verdict, _) => hold_verdict,
        }
    }

    /// Returns whether a quorum of the old node list has voted yes, but no quorum of the new list has.
    pub(crate) fn lacks_only_target(&self) -> bool {
        self.members.verdict() == Verdict::Won && self.target.verdict() != Verdict::Won
    }

    /// Returns whether only the new node list lacks a quorum, and some of its nodes lack the lock's key. A retry would
    /// fail again: the key must first be copied to those nodes.
    pub(crate) fn needs_copies(&self) -> bool {
        self.lacks_only_target() && self.target.no > 0
    }

    /// Returns the count that determines the outcome: the old list's until that list has a quorum, then the new list's.
    fn deciding(&self) -> &Tally {
        match self.members.verdict() {
            Verdict::Won => &self.target,
            Verdict::Pending | Verdict::Lost => &self.members,
        }
    }
}

/// The vote counts of one node list. The caller must record each node at most once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tally {
    nodes: usize,
    yes: usize,
    no: usize,
    fault: usize,
}

impl Tally {
    pub(crate) const fn new(nodes: usize) -> Self {
        Tally {
            nodes,
            yes: 0,
            no: 0,
            fault: 0,
        }
    }

    pub(crate) fn record(&mut self, vote: Vote) {
        match vote {
            Vote::Yes => self.yes += 1,
            Vote::No => self.no += 1,
            Vote::Fault => self.fault += 1,
        }
    }

    /// Returns whether the round is won or lost. The outcome is reported as soon as it is certain, without waiting for
    /// the remaining votes (A4).
    pub(crate) const fn verdict(&self) -> Verdict {
        let need = quorum(self.nodes);
        if self.yes >= need {
            Verdict::Won
        } else if self.yes + self.pending() < need {
            Verdict::Lost
        } else {
            Verdict::Pending
        }
    }

    /// Returns the outcome of a request about a held lock. Only no votes can end a lease; node failures cannot.
    pub(crate) const fn hold_verdict(&self) -> HoldVerdict {
        let need = quorum(self.nodes);
        // This many no votes rule out a quorum, even if every node that failed or has not replied holds the key.
        let enough_to_refuse = self.nodes - need + 1;
        if self.yes >= need {
            HoldVerdict::Confirmed
        } else if self.no >= enough_to_refuse {
            HoldVerdict::Refused
        } else if self.yes + self.pending() < need && self.no + self.pending() < enough_to_refuse {
            HoldVerdict::Unclear
        } else {
            HoldVerdict::Pending
        }
    }

    /// Returns whether a quorum of nodes replies with yes or no, rather than failing. `None` while that depends on
    /// outstanding replies, which may still be so after the round is lost.
    ///
    /// For a lost round, this distinguishes "the lock is held" from "too many nodes are unreachable" (R5).
    pub(crate) const fn responsive(&self) -> Option<bool> {
        if self.yes + self.no >= quorum(self.nodes) {
            Some(true)
        } else if self.fault > self.nodes - quorum(self.nodes) {
            Some(false)
        } else {
            None
        }
    }

    /// Returns the number of nodes that have not voted yet.
    pub(crate) const fn pending(&self) -> usize {
        self.nodes.saturating_sub(self.yes + self.no + self.fault)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every possible reply of a node. `None`: the node never replies.
    const ANSWERS: [Option<Vote>; 4] = [Some(Vote::Yes), Some(Vote::No), Some(Vote::Fault), None];

    /// Returns every combination of replies from `nodes` nodes.
    fn worlds(nodes: usize) -> impl Iterator<Item = Vec<Option<Vote>>> {
        (0..4usize.pow(nodes as u32)).map(move |world| {
            (0..nodes)
                .map(|node| ANSWERS[world / 4usize.pow(node as u32) % 4])
                .collect()
        })
    }

    fn count(world: &[Option<Vote>], vote: Option<Vote>) -> usize {
        world.iter().filter(|answer| **answer == vote).count()
    }

    #[test]
    fn quorums_overlap_and_are_minimal() {
        for nodes in 1..=64 {
            assert!(2 * quorum(nodes) > nodes, "two disjoint quorums of {nodes}");
            assert!(
                2 * (quorum(nodes) - 1) <= nodes,
                "a smaller quorum of {nodes} would do"
            );
        }
    }

    #[test]
    fn verdict_is_earliest_possible_and_final() {
        for nodes in 1..=5 {
            for world in worlds(nodes) {
                let mut tally = Tally::new(nodes);
                let mut settled = None;
                for (heard, vote) in world.iter().flatten().enumerate() {
                    tally.record(*vote);
                    let before = settled;
                    let verdict = tally.verdict();
                    if let Some(earlier) = before {
                        assert_eq!(verdict, earlier, "a verdict changed in {world:?}");
                    }
                    // The round is decided exactly if all possible remaining votes lead to the same outcome.
                    let heard_yes = world
                        .iter()
                        .flatten()
                        .take(heard + 1)
                        .filter(|v| **v == Vote::Yes)
                        .count();
                    let left = nodes - heard - 1;
                    let outcomes: Vec<bool> = (0..=left).map(|more| heard_yes + more > nodes / 2).collect();
                    let expected = if outcomes.iter().all(|won| *won) {
                        Verdict::Won
                    } else if outcomes.iter().all(|won| !*won) {
                        Verdict::Lost
                    } else {
                        Verdict::Pending
                    };
                    assert_eq!(verdict, expected, "{world:?} after {} answers", heard + 1);
                    if verdict != Verdict::Pending {
                        settled = Some(verdict);
                    }
                }
                if count(&world, None) == 0 {
                    assert!(settled.is_some(), "all answered and still open: {world:?}");
                }
            }
        }
    }

    #[test]
    fn vote_order_does_not_matter() {
        for nodes in 1..=5 {
            for world in worlds(nodes) {
                let (mut forwards, mut backwards) = (Tally::new(nodes), Tally::new(nodes));
                for vote in world.iter().flatten() {
                    forwards.record(*vote);
                }
                for vote in world.iter().rev().flatten() {
                    backwards.record(*vote);
                }
                assert_eq!(forwards, backwards);
            }
        }
    }

    #[test]
    fn two_contenders_never_both_win() {
        // Each node says yes to at most one of two contenders.
        for nodes in 1..=5usize {
            for world in 0..3usize.pow(nodes as u32) {
                let (mut a, mut b) = (Tally::new(nodes), Tally::new(nodes));
                for node in 0..nodes {
                    let (to_a, to_b) = match world / 3usize.pow(node as u32) % 3 {
                        0 => (Vote::Yes, Vote::No),
                        1 => (Vote::No, Vote::Yes),
                        _ => (Vote::Fault, Vote::Fault),
                    };
                    a.record(to_a);
                    b.record(to_b);
                }
                assert!(!(a.verdict() == Verdict::Won && b.verdict() == Verdict::Won));
            }
        }
    }

    #[test]
    fn tie_is_lost() {
        let mut tally = Tally::new(4);
        for vote in [Vote::Yes, Vote::Yes, Vote::No] {
            tally.record(vote);
            assert_eq!(tally.verdict(), Verdict::Pending);
        }
        tally.record(Vote::No);
        assert_eq!(tally.verdict(), Verdict::Lost);
    }

    #[test]
    fn hold_verdict_matches_all_completions() {
        for nodes in 1..=5 {
            let need = nodes / 2 + 1;
            for world in worlds(nodes) {
                let mut tally = Tally::new(nodes);
                for vote in world.iter().flatten() {
                    tally.record(*vote);
                }
                // Try every combination of replies from the nodes that have not replied yet.
                let mut ends: Vec<HoldVerdict> = Vec::new();
                let silent = count(&world, None);
                for completion in 0..3usize.pow(silent as u32) {
                    let (mut yes, mut no) = (count(&world, Some(Vote::Yes)), count(&world, Some(Vote::No)));
                    let mut fault = count(&world, Some(Vote::Fault));
                    for node in 0..silent {
                        match completion / 3usize.pow(node as u32) % 3 {
                            0 => yes += 1,
                            1 => no += 1,
                            _ => fault += 1,
                        }
                    }
                    ends.push(if yes >= need {
                        HoldVerdict::Confirmed
                    } else if yes + fault < need {
                        HoldVerdict::Refused
                    } else {
                        HoldVerdict::Unclear
                    });
                    assert_eq!(yes + no + fault, nodes);
                }
                let agreed = ends.iter().all(|end| *end == ends[0]).then_some(ends[0]);
                assert_eq!(
                    tally.hold_verdict(),
                    agreed.unwrap_or(HoldVerdict::Pending),
                    "{world:?}"
                );
            }
        }
    }

    #[test]
    fn responsive_is_earliest_possible_and_final() {
        for nodes in 1..=5 {
            for world in worlds(nodes) {
                let mut tally = Tally::new(nodes);
                let mut known = None;
                for vote in world.iter().flatten() {
                    tally.record(*vote);
                    let now = tally.responsive();
                    assert!(known.is_none() || now == known, "the result changed in {world:?}");
                    known = now;
                }
                let answers = count(&world, Some(Vote::Yes)) + count(&world, Some(Vote::No));
                let silent = count(&world, None);
                let (least, most) = (answers > nodes / 2, answers + silent > nodes / 2);
                assert_eq!(tally.responsive(), (least == most).then_some(least), "{world:?}");
            }
        }
    }
}
