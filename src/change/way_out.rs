//! Whether a set is stuck, and which step leads it back to locks (N15).

use std::sync::Arc;

use super::survey::{Survey, guard_left, quorum_of};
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
    /// A forced change to nodes that answer: no list of the view has a quorum.
    ForcedChange,
    /// Survey again, with all nodes of the view: this proposer may not connect to some, so they are not known to be lost.
    AskAllNodes,
}

impl Survey {
    /// Returns the step that ends the change under way, or that replaces a lost quorum. `None` if there is neither.
    pub fn way_out(&self) -> Option<WayOut> {
        Some(match (&self.view.target, self.is_stuck()) {
            (None, false) => return None,
            (Some(_), false) if self.proposed_finish().is_some() => WayOut::Finish,
            (Some(_), false) => WayOut::Undo,
            _ if !self.knows_all => WayOut::AskAllNodes,
            (Some(target), true) if self.has_voters(target) => WayOut::ForcedFinish,
            (Some(_), true) if self.has_voters(&self.view.members) => WayOut::ForcedUndo,
            (_, true) => WayOut::ForcedChange,
        })
    }

    /// Returns whether the next view is installed without a ballot.
    pub(super) fn needs_force(&self) -> bool {
        self.may_force && self.is_stuck()
    }

    pub(super) fn proposed_finish(&self) -> Option<Arc<AgreedView>> {
        let finishes =
            |next: &Arc<AgreedView>| self.view.target.is_some() && next.members != self.view.members;
        self.proposed().filter(finishes)
    }

    /// Returns whether no ballot leads to a quorum: too few members may decide, or they are bound to a finish whose nodes are lost.
    fn is_stuck(&self) -> bool {
        quorum_of(&self.view.members, |member| guard_left(self.decider(member))).is_err()
            || self
                .proposed_finish()
                .is_some_and(|finish| !self.has_voters(&finish.members))
    }
}
