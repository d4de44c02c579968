//! Detects a stuck change of the node set, and chooses the step that makes locks available again.
//!
//! A node set is *stuck* if Paxos cannot lead to a node list with a quorum, because too many nodes are lost. Only a
//! forced step helps then (N15).

use std::sync::Arc;

use super::survey::{Survey, quorum_of, remaining_guard};
use crate::protocol::set::agreed_view::AgreedView;

/// The step that leaves a set with a quorum, and with no change under way. Returned by [`Survey::way_out`].
///
/// Read the warning at [`Proposer::force`](super::Proposer::force) before a forced one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WayOut {
    /// [`Proposer::undo`](super::Proposer::undo): the old nodes can decide.
    Undo,
    /// [`Proposer::finish`](super::Proposer::finish): the finish may be decided already, and the new nodes answer.
    Finish,
    /// A forced finish: the old nodes cannot decide, and the new nodes answer.
    ForcedFinish,
    /// A forced undo: only the old nodes answer, and they cannot decide an undo.
    ForcedUndo,
    /// A forced change to nodes that answer: neither the current node list nor the new one, if any, has a quorum.
    ForcedChange,
    /// Survey again, with the URLs of all listed nodes: this proposer may not connect to some, so they are not known to
    /// be lost.
    AskAllNodes,
}

impl Survey {
    /// Returns the step that ends the change under way, or that replaces a lost quorum. `None` if there is neither.
    pub fn way_out(&self) -> Option<WayOut> {
        Some(match (&self.view.target, self.is_stuck()) {
            (None, false) => return None,
            (Some(_), false) if self.proposed_finish().is_some() => WayOut::Finish,
            (Some(_), false) => WayOut::Undo,
            _ if !self.has_all_urls => WayOut::AskAllNodes,
            (Some(target), true) if self.has_voter_quorum(target) => WayOut::ForcedFinish,
            (Some(_), true) if self.has_voter_quorum(&self.view.members) => WayOut::ForcedUndo,
            (_, true) => WayOut::ForcedChange,
        })
    }

    /// Returns whether the next node list must be stored without a Paxos ballot: too many nodes are lost, and the user
    /// allows it.
    pub(super) fn needs_force(&self) -> bool {
        self.may_force && self.is_stuck()
    }

    /// Returns the node list that finishes the current change, if a proposer has proposed it and it may have been
    /// decided.
    pub(super) fn proposed_finish(&self) -> Option<Arc<AgreedView>> {
        self.proposed()
            .filter(|next| self.view.target.is_some() && next.members != self.view.members)
    }

    /// Returns whether Paxos cannot lead to a working node set. Either too few members can act as acceptors, or a
    /// finish may have been decided, and its new nodes are lost.
    fn is_stuck(&self) -> bool {
        quorum_of(&self.view.members, |member| remaining_guard(self.decider(member))).is_err()
            || self
                .proposed_finish()
                .is_some_and(|finish| !self.has_voter_quorum(&finish.members))
    }
}
