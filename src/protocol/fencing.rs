//! Decides which fencing token an acquire may return (F2 to F4).
//!
//! A grant raises the lock's counter on that node by one, and at least to a timestamp that the client proposes (F1). Taking the largest
//! counter among the grants is not enough: the next lock may be granted by nodes whose counters lag, and get a smaller token. So a token is
//! issued only once a quorum of nodes is *certified* for it. A node is certified if it granted the token, or if it granted less and reached
//! at least the token while it held the attempt's key. Any later quorum contains a certified node, and therefore yields a larger token.

use smallvec::SmallVec;

use super::quorum::Lists;
use super::token::FencingToken;

/// What an acquire attempt has learned about one node's fencing counter. The state only advances, in the order of the
/// variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Seen {
    /// The node has not replied yet.
    Nothing,
    /// The node has granted the lock. Holds the highest counter that the node has reported.
    Counter(FencingToken),
    /// The node cannot count towards a quorum: it rejected the request, failed, or lost the lock's key.
    Excluded,
}

/// What an acquire attempt must do next to obtain its fencing token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum CertifyStep {
    /// Wait for more replies.
    Wait,
    /// Raise the counters of the [lagging nodes](Certification::behind) to this token. A node raises its counter only
    /// while it holds the attempt's key. Nodes that grant later must be raised too, until `rule` returns another step.
    Raise(FencingToken),
    /// Return this token to the caller: it is certified.
    Issue(FencingToken),
    /// Fail the attempt: too few nodes are left to confirm any token.
    Never,
}

/// Collects the nodes' fencing counters during one acquire attempt, until a token is certified.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Certification {
    lists: Lists,
    seen: SmallVec<Seen, 5>,
    /// The candidate token. `None` until a quorum has granted the lock.
    token: Option<FencingToken>,
}

impl Certification {
    pub(crate) fn new(lists: Lists) -> Self {
        let mut seen = SmallVec::new();
        seen.resize_with(lists.nodes(), || Seen::Nothing);
        Certification {
            lists,
            seen,
            token: None,
        }
    }

    /// Records the counter that a node reported while it held this attempt's key, in reply to the acquire (F1) or to a later request to
    /// raise the counter (F3).
    pub(crate) fn counted(&mut self, node: usize, counter: FencingToken) {
        self.seen[node] = match self.seen[node] {
            Seen::Nothing => Seen::Counter(counter),
            // Replies may arrive out of order. A counter never decreases, so the larger value is the newer one.
            Seen::Counter(earlier) => Seen::Counter(earlier.max(counter)),
            Seen::Excluded => Seen::Excluded,
        };
    }

    /// Records that a node does not hold the lock for this attempt, or may not.
    pub(crate) fn exclude(&mut self, node: usize) {
        self.seen[node] = Seen::Excluded;
    }

    /// Updates the candidate token from the replies so far, and returns what the attempt must do next.
    pub(crate) fn rule(&mut self) -> CertifyStep {
        if !self.has_quorum(|seen| seen != Seen::Excluded) {
            return CertifyStep::Never;
        }
        if !self.has_quorum(|seen| matches!(seen, Seen::Counter(_))) {
            return CertifyStep::Wait;
        }
        let Some(highest) = self.counters().max() else {
            return CertifyStep::Wait;
        };
        // A node whose counter is above the candidate token cannot confirm it, because the node may have certified that token for another
        // holder. Keep the candidate while a quorum is possible without such nodes; otherwise restart with the highest counter (F2).
        let token = match self.token {
            Some(token) if self.has_quorum(|seen| seen <= Seen::Counter(token)) => token,
            _ => highest,
        };
        debug_assert!(self.token <= Some(token), "the candidate token never decreases");
        self.token = Some(token);
        if self.has_quorum(|seen| seen == Seen::Counter(token)) {
            CertifyStep::Issue(token)
        } else if self.behind(token).next().is_some() {
            CertifyStep::Raise(token)
        } else {
            CertifyStep::Wait
        }
    }

    /// Returns the nodes that hold the lock with a counter below `token`.
    pub(crate) fn behind(&self, token: FencingToken) -> impl Iterator<Item = usize> {
        let numbered = self.seen.iter().enumerate();
        numbered.filter_map(move |(node, seen)| match seen {
            Seen::Counter(counter) if *counter < token => Some(node),
            _ => None,
        })
    }

    fn has_quorum(&self, counts: impl Fn(Seen) -> bool) -> bool {
        self.lists.have_quorum(|node| counts(self.seen[node]))
    }

    fn counters(&self) -> impl Iterator<Item = FencingToken> {
        self.seen.iter().filter_map(|seen| match seen {
            Seen::Counter(counter) => Some(*counter),
            Seen::Nothing | Seen::Excluded => None,
        })
    }
}

/// Returns whether a fencing counter is less than ten years ahead of `seed`, the time that the acquire proposed. A
/// larger counter is treated as a fault of its node: copied to all nodes, it could exhaust the range of tokens.
pub(crate) fn is_plausible(counter: FencingToken, seed: FencingToken) -> bool {
    counter.get() < seed.get().saturating_add(TEN_YEARS)
}

/// How far a fencing counter may be ahead of the current time before it is rejected as corrupt, in microseconds.
pub(crate) const TEN_YEARS: u64 = 10 * 365 * 24 * 3_600 * 1_000_000;
/// If a node's clock differs from the proposed time by more than this, in microseconds, the node's clock is taken to be wrong (F4).
pub(crate) const MAX_CLOCK_SKEW: u64 = 1_000_000;
/// How far one lock may move a shared counter ahead of the clock, in microseconds. A larger value goes into the lock's own counter key, so
/// that the tokens of the counter's other locks stay near the clock (F8).
pub(crate) const MAX_CELL_LEAD: u64 = 60_000_000;

/// Returns the time that an acquire proposes as the minimum for all fencing counters, in microseconds since 1970 (F4).
///
/// This is the median of `clocks`, the clock readings known for some of the `nodes` nodes. If their number is even, the
/// client's clock `own` is added as a tie-breaker.
pub(crate) fn seed(mut clocks: Vec<u64>, nodes: usize, own: u64) -> FencingToken {
    // If only one of several nodes is reachable, nothing shows whether its clock is ahead. Its counter would keep the
    // wrong time and spread it to the other nodes when they return, so cap it by the client's clock.
    if clocks.len() == 1 && nodes > 1 {
        clocks[0] = clocks[0].min(own);
    }
    // The median of an even number of clocks would be the later of the middle two. If that clock is wrong, other
    // clients reject the resulting counters, so let the client's clock break the tie.
    if clocks.len().is_multiple_of(2) {
        clocks.push(own);
    }
    clocks.sort_unstable();
    let median = clocks.get(clocks.len() / 2).copied().unwrap_or(own);
    FencingToken::new(median.max(1)).unwrap_or(FencingToken::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(value: u64) -> FencingToken {
        FencingToken::new(value).unwrap()
    }

    fn granted(counters: &[Option<u64>]) -> Certification {
        let mut certification = Certification::new(Lists::single(counters.len()));
        for (node, counter) in counters.iter().enumerate() {
            if let Some(counter) = counter {
                certification.counted(node, token(*counter));
            }
        }
        certification
    }

    #[test]
    fn equal_counters_need_no_raise() {
        for (nodes, need) in [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3)] {
            let mut certification = Certification::new(Lists::single(nodes));
            for node in 0..need {
                assert_eq!(certification.rule(), CertifyStep::Wait, "{node} of {nodes}");
                certification.counted(node, token(7));
            }
            assert_eq!(
                certification.rule(),
                CertifyStep::Issue(token(7)),
                "{nodes} nodes"
            );
        }
    }

    #[test]
    fn token_waits_for_quorum() {
        let mut certification = granted(&[Some(5), Some(3), None]);
        assert_eq!(certification.rule(), CertifyStep::Raise(token(5)));
        assert_eq!(certification.behind(token(5)).collect::<Vec<_>>(), [1]);
        certification.counted(1, token(5));
        assert_eq!(certification.rule(), CertifyStep::Issue(token(5)));
    }

    #[test]
    fn late_higher_counter_is_ignored() {
        let mut certification = granted(&[Some(5), Some(3), None]);
        assert_eq!(certification.rule(), CertifyStep::Raise(token(5)));
        certification.counted(2, token(9));
        assert_eq!(
            certification.rule(),
            CertifyStep::Raise(token(5)),
            "not 9, and not issued"
        );
        certification.counted(1, token(5));
        assert_eq!(certification.rule(), CertifyStep::Issue(token(5)));
    }

    #[test]
    fn token_grows_if_late_grant_is_needed() {
        let mut certification = granted(&[Some(5), Some(3), None]);
        assert_eq!(certification.rule(), CertifyStep::Raise(token(5)));
        certification.counted(2, token(9));
        certification.exclude(1);
        assert_eq!(certification.rule(), CertifyStep::Raise(token(9)));
        // A late reply to the first request to raise the counter.
        certification.counted(0, token(5));
        assert_eq!(certification.rule(), CertifyStep::Raise(token(9)));
        certification.counted(0, token(9));
        assert_eq!(certification.rule(), CertifyStep::Issue(token(9)));
    }

    #[test]
    fn late_equal_counter_completes_quorum() {
        let mut certification = granted(&[Some(5), Some(3), None]);
        assert_eq!(certification.rule(), CertifyStep::Raise(token(5)));
        certification.counted(2, token(5));
        assert_eq!(certification.rule(), CertifyStep::Issue(token(5)));
    }

    #[test]
    fn excluded_node_stays_excluded() {
        let mut certification = granted(&[Some(5), Some(5), Some(5)]);
        certification.exclude(0);
        certification.exclude(1);
        certification.counted(0, token(5));
        assert_eq!(certification.rule(), CertifyStep::Never);
    }

    #[test]
    fn terminates_and_issues_only_certified_tokens() {
        // The possible replies to the acquire: the node's counter, or `None` if the node did not grant the lock.
        const REPLIES: [Option<u64>; 3] = [Some(3), Some(5), None];
        for world in 0..3usize.pow(3) * 2usize.pow(3) {
            let grants: Vec<Option<u64>> = (0..3).map(|node| REPLIES[world / 3usize.pow(node) % 3]).collect();
            let obeys: Vec<bool> = (0..3)
                .map(|node| world / 27 / 2usize.pow(node) % 2 == 1)
                .collect();
            let mut certification = Certification::new(Lists::single(3));
            let mut counters = [0; 3];
            let mut heard = grants.iter().enumerate();
            let ending = loop {
                match certification.rule() {
                    CertifyStep::Wait => match heard.next() {
                        Some((node, Some(counter))) => {
                            counters[node] = *counter;
                            certification.counted(node, token(*counter));
                        }
                        Some((node, None)) => certification.exclude(node),
                        None => panic!("undecided in {grants:?} {obeys:?}"),
                    },
                    CertifyStep::Raise(to) => {
                        let behind: Vec<usize> = certification.behind(to).collect();
                        for node in behind {
                            if obeys[node] {
                                counters[node] = to.get();
                                certification.counted(node, to);
                            } else {
                                certification.exclude(node);
                            }
                        }
                    }
                    ending => break ending,
                }
            };
            match ending {
                CertifyStep::Issue(issued) => {
                    let equal = counters
                        .iter()
                        .filter(|counter| **counter == issued.get())
                        .count();
                    assert!(equal >= 2, "{issued} with {counters:?} in {grants:?} {obeys:?}");
                }
                ending => {
                    assert_eq!(ending, CertifyStep::Never);
                    let willing = grants
                        .iter()
                        .zip(&obeys)
                        .filter(|(grant, obeys)| grant.is_some() && **obeys);
                    assert!(willing.count() < 2, "given up in {grants:?} {obeys:?}");
                }
            }
        }
    }

    #[test]
    fn counter_ten_years_ahead_is_rejected() {
        let now = token(1_795_826_400_000_000);
        for counter in [1, now.get(), now.get() + TEN_YEARS / 2] {
            assert!(is_plausible(token(counter), now), "{counter}");
        }
        assert!(!is_plausible(token(now.get() + TEN_YEARS), now));
        assert!(!is_plausible(FencingToken::MAX, now));
    }

    #[test]
    fn seed_is_median_of_clocks() {
        assert_eq!(seed(vec![30, 10, 20], 3, 7).get(), 20);
        assert_eq!(
            seed(vec![1, u64::MAX, 500, 501, 502], 5, 7).get(),
            501,
            "one node is wrong"
        );
        assert_eq!(seed(vec![], 3, 7).get(), 7);
        assert_eq!(seed(vec![], 3, 0).get(), 1, "0 is never issued");
        assert_eq!(seed(vec![u64::MAX], 1, 0), FencingToken::MAX);
        assert_eq!(seed(vec![900], 3, 31).get(), 31, "the only known clock is ahead");
        assert_eq!(seed(vec![30], 3, 900).get(), 30, "the client's clock is ahead");
        assert_eq!(seed(vec![900, 30], 3, 31).get(), 31, "one of two is wrong");
        assert_eq!(
            seed(vec![30, 31, 900, 32], 5, 7).get(),
            31,
            "one node's clock and the client's are wrong"
        );
    }
}
