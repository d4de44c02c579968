//! Whether a queue wants to hear announcements, and on which nodes it does.

use tokio::time::Instant;

use crate::protocol::quorum::quorum;

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Opening,
    Active,
    Interrupted,
}

#[derive(Default)]
pub(super) struct Subscriptions {
    /// Until when the queue stays subscribed even without waiters. `None` if it does not subscribe.
    wanted_until: Option<Instant>,
    nodes: Vec<State>,
}

impl Subscriptions {
    pub(super) fn wanted_until(&self) -> Option<Instant> {
        self.wanted_until
    }

    pub(super) fn are_wanted(&self) -> bool {
        self.wanted_until.is_some()
    }

    pub(super) fn keep_until(&mut self, until: Instant) {
        self.wanted_until = self.wanted_until.max(Some(until));
    }

    /// Records that the subscriptions to this many nodes are being opened.
    pub(super) fn open(&mut self, nodes: usize) {
        self.nodes = vec![State::Opening; nodes];
    }

    pub(super) fn quorum(&self) -> usize {
        quorum(self.nodes.len())
    }

    /// Returns whether the queue hears every release. Each holder has its key on a quorum, and two quorums share a node.
    pub(super) fn have_quorum(&self) -> bool {
        self.nodes.iter().filter(|state| **state == State::Active).count() >= self.quorum()
    }

    /// Returns a quorum of the nodes that this queue hears, or `None` if it hears fewer.
    pub(super) fn active_quorum(&self) -> Option<Vec<usize>> {
        let active = (0..self.nodes.len()).filter(|node| self.nodes[*node] == State::Active);
        let chosen: Vec<usize> = active.take(self.quorum()).collect();
        (chosen.len() == self.quorum()).then_some(chosen)
    }

    /// Records a change on one node. Returns whether that node's subscription has been restored after an interruption.
    pub(super) fn set(&mut self, node: usize, is_subscribed: bool) -> bool {
        let Some(state) = self.nodes.get_mut(node) else {
            return false;
        };
        let is_restored = is_subscribed && *state == State::Interrupted;
        if is_subscribed {
            *state = State::Active;
        } else if *state == State::Active {
            *state = State::Interrupted;
        }
        is_restored
    }
}
