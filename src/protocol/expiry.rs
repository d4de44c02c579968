//! Tracks until when a quorum of nodes keeps a lock's key, which is the deadline of the lease (E1).
//!
//! A key expires by its node's clock. If that clock jumps forward, the key expires early by the size of the jump, so
//! detected jumps are subtracted from the expiry that the node confirmed.

use std::ops::Range;
use std::time::Duration;

use smallvec::SmallVec;

use super::quorum::{Lists, quorum};

/// The earliest time at which a lock's key can expire, for each node. Times count from just before the acquire was
/// sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Expiries {
    lists: Lists,
    /// Each node's longest-lasting confirmation. `None` if the node has never confirmed the key.
    confirmed: SmallVec<Option<Confirmation>, 1>,
}

/// A node's confirmation that it keeps a lock's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Confirmation {
    /// When the key expires, unless the node's clock jumps.
    until: Duration,
    /// The sum of the forward jumps that had been detected on the node's clock when the request was sent.
    advanced: Duration,
}

impl Confirmation {
    /// Returns the expiry as the node's clock measures it, which makes confirmations from before and after a jump
    /// comparable.
    fn on_node_clock(self) -> Duration {
        self.until.saturating_add(self.advanced)
    }
}

impl Expiries {
    pub(crate) fn new(lists: Lists) -> Self {
        let mut confirmed = SmallVec::new();
        confirmed.resize_with(lists.nodes(), || None);
        Expiries { lists, confirmed }
    }

    /// Records that a node keeps the key until `until`. `advanced` is the sum of the forward jumps that had been
    /// detected on the node's clock when the request was sent.
    pub(crate) fn confirm(&mut self, node: usize, until: Duration, advanced: Duration) {
        let new = Confirmation { until, advanced };
        // Replies may arrive out of order, and a renewal never shortens a key's life.
        if self.confirmed[node].is_none_or(|old| new.on_node_clock() > old.on_node_clock()) {
            self.confirmed[node] = Some(new);
        }
    }

    /// Returns until when a quorum of nodes keeps the key, or zero if no quorum has confirmed it. `advanced` returns
    /// the sum of the forward jumps detected on a node's clock so far.
    pub(crate) fn quorum_until(&self, advanced: impl Fn(usize) -> Duration) -> Duration {
        // While the node set changes, the lease needs a quorum of both the old list and the new list (N3).
        let members = self.list_until(self.lists.members(), &advanced);
        if self.lists.is_joint() {
            members.min(self.list_until(self.lists.target(), &advanced))
        } else {
            members
        }
    }

    /// Returns until when a majority of the nodes in `list` keeps the key, or zero if no majority has confirmed it.
    fn list_until(&self, list: Range<usize>, advanced: impl Fn(usize) -> Duration) -> Duration {
        let needed = quorum(list.len());
        // Usually all nodes have confirmed the same request, and no clock has jumped since. Then nothing needs sorting.
        let mut confirmed = list.clone().filter_map(|node| self.node_until(node, &advanced));
        let first = confirmed.next().unwrap_or_default();
        let equal = confirmed.try_fold(1, |count, until| (until == first).then_some(count + 1));
        if equal.is_some_and(|count| count >= needed) {
            return first;
        }
        let mut expiries: Vec<Duration> = list.filter_map(|node| self.node_until(node, &advanced)).collect();
        expiries.sort_unstable();
        expiries.into_iter().nth_back(needed - 1).unwrap_or_default()
    }

    /// Returns until when one node keeps the key: the confirmed expiry, minus any forward jump of its clock since then.
    fn node_until(&self, node: usize, advanced: impl Fn(usize) -> Duration) -> Option<Duration> {
        let Confirmation {
            until,
            advanced: before,
        } = self.confirmed[node]?;
        let advanced = advanced(node);
        if advanced <= before {
            return Some(until);
        }
        Some(until.saturating_sub(advanced - before))
    }

    /// Returns the nodes whose clock has jumped forward since they confirmed the key, so that the key will expire
    /// early.
    pub(crate) fn shortened(&self, advanced: impl Fn(usize) -> Duration) -> impl Iterator<Item = usize> {
        let confirmed = self.confirmed.iter().enumerate();
        confirmed.filter_map(move |(node, confirmed)| {
            let before = confirmed.as_ref()?.advanced;
            (advanced(node) > before).then_some(node)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn secs(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn no_jumps(_: usize) -> Duration {
        Duration::ZERO
    }

    #[test]
    fn deadline_is_expiry_of_quorum() {
        let mut expiries = Expiries::new(Lists::single(5));
        assert_eq!(expiries.quorum_until(no_jumps), Duration::ZERO);
        expiries.confirm(0, secs(10), secs(0));
        expiries.confirm(1, secs(30), secs(0));
        assert_eq!(expiries.quorum_until(no_jumps), Duration::ZERO, "two of five");
        expiries.confirm(4, secs(20), secs(0));
        assert_eq!(expiries.quorum_until(no_jumps), secs(10));
        expiries.confirm(3, secs(20), secs(0));
        assert_eq!(expiries.quorum_until(no_jumps), secs(20));
        assert_eq!(
            Expiries::new(Lists::single(1)).quorum_until(no_jumps),
            Duration::ZERO
        );
    }

    #[test]
    fn forward_jumps_shorten_deadline() {
        let mut expiries = Expiries::new(Lists::single(3));
        for node in 0..3 {
            expiries.confirm(node, secs(30), secs(0));
        }
        let one = |node| secs(if node == 1 { 3_600 } else { 0 });
        assert_eq!(expiries.quorum_until(one), secs(30), "the other two are a quorum");
        assert_eq!(expiries.shortened(one).collect::<Vec<_>>(), [1]);
        assert_eq!(expiries.quorum_until(|_| secs(5)), secs(25));
        assert_eq!(expiries.quorum_until(|_| secs(31)), Duration::ZERO);
        // A new confirmation is not shortened by clock jumps that happened before it.
        for node in 0..3 {
            expiries.confirm(node, secs(40), secs(5));
        }
        assert_eq!(expiries.quorum_until(|_| secs(5)), secs(40));
        assert_eq!(expiries.shortened(|_| secs(5)).count(), 0);
    }

    #[test]
    fn older_confirmation_is_ignored() {
        let mut expiries = Expiries::new(Lists::single(1));
        expiries.confirm(0, secs(40), secs(5));
        expiries.confirm(0, secs(30), secs(0));
        assert_eq!(expiries.quorum_until(|_| secs(5)), secs(40));
    }

    #[test]
    fn extremes_saturate() {
        let mut expiries = Expiries::new(Lists::single(1));
        expiries.confirm(0, Duration::MAX, Duration::MAX);
        expiries.confirm(0, Duration::MAX, Duration::ZERO);
        assert_eq!(expiries.quorum_until(|_| Duration::MAX), Duration::MAX);
    }
}
