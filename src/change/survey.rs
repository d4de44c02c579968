//! A snapshot of all nodes at one step of a change of the node set, and the rules for which nodes count towards a
//! quorum.
//!
//! A *view* is a versioned node list that the nodes store. Its *members* are the current nodes; during a change, its
//! *target* is the new list. The members decide the next view by Paxos (N4). Most methods here return a node's snapshot
//! if the node qualifies for some role, and otherwise the fault that disqualifies it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::error::ChangeError;
use crate::node::{Agreement, Fault};
use crate::options::MAX_TTL;
use crate::protocol::quorum::quorum;
use crate::protocol::set::acceptor::{Acceptor, possibly_decided};
use crate::protocol::set::agreed_view::{AgreedView, List, Member};
use crate::protocol::set::restart_guard::Window;

/// The state of one node, as the proposer has read it.
#[derive(Clone, Debug)]
pub(super) struct NodeSnapshot {
    pub(super) address: Arc<str>,
    /// The node's reply: its incarnation, its clock, and the views that are registered on it.
    pub(super) agreement: Agreement,
    /// The node's Paxos state, decoded from `agreement.state`.
    pub(super) acceptor: Acceptor,
}

impl NodeSnapshot {
    /// Returns the node list that this node stores, if that list belongs to another node set than `own_view`.
    pub(super) fn foreign_view(&self, own_view: &AgreedView) -> Option<&Arc<AgreedView>> {
        self.acceptor
            .view
            .as_ref()
            .filter(|stored| !stored.is_of_same_set(own_view))
    }

    /// Returns whether this node has been removed from another node set: it stores a view of that set, and the view has neither
    /// its address nor its incarnation.
    pub(super) fn has_left_foreign_set(&self, own_view: &AgreedView) -> bool {
        self.foreign_view(own_view).is_some_and(|stored| {
            let mut listed = stored.members.nodes.iter().chain(&stored.destination().nodes);
            !listed.any(|member| {
                member.address == self.address || member.incarnation == Some(self.agreement.memory)
            })
        })
    }
}

/// The state of a set of nodes. Returned by [`Proposer::survey`](super::Proposer::survey).
#[derive(Clone, Debug)]
pub struct Survey {
    pub(super) view: Arc<AgreedView>,
    pub(super) snapshots: BTreeMap<Arc<str>, Result<NodeSnapshot, Fault>>,
    /// The longest possible lease according to the settings: the guard window, plus the heartbeat period.
    pub(super) window: Duration,
    /// Whether the proposer applies the restart guard.
    pub(super) is_guarded: bool,
    /// The guard window that the nodes store, if any (M8).
    pub(super) stored_window: Option<Window>,
    /// Whether the proposer is allowed to connect to every node of the stored node list.
    pub(super) has_all_urls: bool,
    /// Whether the user has asked to go on without a quorum (force), and `has_all_urls` holds. A node that the proposer
    /// cannot even try may be alive, so force has no effect then (N15).
    pub(super) may_force: bool,
}

/// One node in a [`Survey`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SurveyedNode {
    /// The node's address.
    pub address: Arc<str>,
    /// The version of the node list that the node stores; 0 if it stores none. `None` if it did not answer.
    pub version: Option<u64>,
    /// Why the node grants no locks. `None` if nothing is known to prevent that.
    pub fault: Option<Fault>,
}

impl Survey {
    /// Returns the latest [view](AgreedView) that was found.
    pub fn view(&self) -> &Arc<AgreedView> {
        &self.view
    }

    /// Returns a node list that was proposed, and may have been decided: the next step of any change completes it.
    /// `None` if the answers show none.
    pub fn proposed(&self) -> Option<Arc<AgreedView>> {
        let deciders = self
            .view
            .members
            .nodes
            .iter()
            .filter_map(|member| self.decider(member).ok());
        let acceptors = deciders.map(|snapshot| &snapshot.acceptor);
        let acceptors: Vec<_> = acceptors.filter(|acceptor| acceptor.stores(&self.view)).collect();
        possibly_decided(&acceptors, self.view.members.nodes.len())
            // Before the first change, a node may also be in the list of another node set, whose proposals must be
            // ignored.
            .filter(|proposed| proposed.is_of_same_set(&self.view))
    }

    /// Returns the nodes that were queried, sorted by address.
    pub fn nodes(&self) -> Vec<SurveyedNode> {
        self.snapshots
            .keys()
            .map(|address| self.describe(address))
            .collect()
    }

    fn describe(&self, address: &Arc<str>) -> SurveyedNode {
        // A pinned node list excludes a node that has lost its data since it was listed.
        let excluded = match self.view.destination().find(address) {
            Some(member) if self.view.is_pinned() => self.same_incarnation(member).err(),
            _ => None,
        };
        SurveyedNode {
            address: address.clone(),
            version: self
                .snapshot(address)
                .ok()
                .map(|snapshot| snapshot.acceptor.view.as_ref().map_or(0, |view| view.version())),
            fault: excluded.or(self.past_restart_guard(address).err()),
        }
    }

    /// Returns a node's snapshot, or why the node could not be read.
    pub(super) fn snapshot(&self, address: &str) -> Result<&NodeSnapshot, Fault> {
        self.snapshots
            .get(address)
            .ok_or(Fault::NoMember)?
            .as_ref()
            .map_err(Fault::clone)
    }

    /// Returns a node's snapshot, unless the node belongs to another node set. With force, a node that has been removed
    /// from that set is accepted (N14).
    pub(super) fn available(&self, address: &str) -> Result<&NodeSnapshot, Fault> {
        let snapshot = self.snapshot(address)?;
        match snapshot.foreign_view(&self.view) {
            Some(view) if !(self.may_force && snapshot.has_left_foreign_set(&self.view)) => {
                Err(Fault::OtherView(view.clone()))
            }
            _ => Ok(snapshot),
        }
    }

    /// Returns an upper bound for the remaining time of every lease on these nodes. It follows from the configured guard window,
    /// or from a longer window that a client has registered.
    pub(super) fn longest_lease(&self) -> Duration {
        let registered = self
            .snapshots
            .values()
            .flatten()
            .map(|snapshot| snapshot.agreement.registered_for);
        registered.fold(self.window, Duration::max).min(2 * MAX_TTL)
    }

    /// Returns how long the surveyed nodes outside the current node list may still have lock keys from an earlier
    /// membership. Releases are not sent to such nodes, so their keys stay until they expire (N9).
    pub(super) fn longest_leftover(&self) -> Duration {
        let in_view = self.view.addresses();
        let outside = self
            .snapshots
            .iter()
            .filter(|(address, _)| !in_view.contains(address));
        let registered =
            outside.filter_map(|(_, snapshot)| Some(snapshot.as_ref().ok()?.agreement.registered_for));
        registered.max().unwrap_or_default().min(2 * MAX_TTL)
    }

    /// Returns a node's snapshot, unless the node is in its restart guard.
    pub(super) fn past_restart_guard(&self, address: &str) -> Result<&NodeSnapshot, Fault> {
        let snapshot = self.available(address)?;
        let ago = snapshot.agreement.age;
        match self.longest_lease().saturating_sub(ago) {
            remaining if self.is_guarded && !remaining.is_zero() => Err(Fault::Restarted { ago, remaining }),
            _ => Ok(snapshot),
        }
    }

    /// Returns a member's snapshot, if the node's incarnation is still the listed one, which shows that the node has lost no
    /// data.
    pub(super) fn same_incarnation(&self, member: &Member) -> Result<&NodeSnapshot, Fault> {
        let snapshot = self.available(&member.address)?;
        if member.incarnation != Some(snapshot.agreement.memory) {
            return Err(Fault::NoMember);
        }
        Ok(snapshot)
    }

    /// Returns a member's snapshot, if the node votes on locks under `list`, or will once its restart guard is over.
    pub(super) fn voter(&self, list: &List, member: &Member) -> Result<&NodeSnapshot, Fault> {
        if list.is_pinned {
            self.same_incarnation(member)
        } else {
            self.available(&member.address)
        }
    }

    /// Returns whether a quorum of `list` can vote on locks, now or once the restart guards have ended.
    pub(super) fn has_voter_quorum(&self, list: &List) -> bool {
        quorum_of(list, |member| self.voter(list, member)).is_ok()
    }

    /// Returns a member's snapshot, if the node may act as a Paxos acceptor for the next view.
    ///
    /// A node that has lost its data may have forgotten a promise. So during a change, and in a pinned list, a node
    /// qualifies only if it has lost no data since it was listed. Otherwise it qualifies as soon as it may grant locks
    /// again.
    pub(super) fn decider(&self, member: &Member) -> Result<&NodeSnapshot, Fault> {
        // The node stores the node list of another set, or a different list with the same version. The current list
        // cannot replace either, so the node would never make a Paxos promise.
        if let Some(stored) = &self.snapshot(&member.address)?.acceptor.view
            && (!stored.is_of_same_set(&self.view)
                || (stored.version() == self.view.version() && stored.id != self.view.id))
        {
            return Err(Fault::OtherView(stored.clone()));
        }
        if self.view.target.is_some() || self.view.is_pinned() {
            self.same_incarnation(member)
        } else {
            self.past_restart_guard(&member.address)
        }
    }

    /// Returns `snapshot` if its node stores the current view.
    pub(super) fn installed<'a>(&self, snapshot: &'a NodeSnapshot) -> Result<&'a NodeSnapshot, Fault> {
        if snapshot.acceptor.stores(&self.view) {
            return Ok(snapshot);
        }
        let stored = snapshot.acceptor.view.clone();
        Err(stored.map_or(Fault::OtherMemory, Fault::OtherView))
    }

    /// Returns the snapshots of the members that store the current node list and may vote on the next one. Fails unless
    /// they are a quorum.
    pub(super) fn deciders(&self) -> Result<Vec<&NodeSnapshot>, ChangeError> {
        quorum_of(&self.view.members, |member| self.installed(self.decider(member)?))
    }

    /// Checks that a quorum of `list` would grant locks as soon as `list` becomes the node set (N8).
    pub(super) fn check_ready(&self, list: &List) -> Result<(), ChangeError> {
        quorum_of(list, |member| {
            if list.is_pinned {
                self.same_incarnation(member)
            } else {
                self.past_restart_guard(&member.address)
            }
        })
        .map(drop)
    }
}

/// Returns the rest of a node's restart guard; zero if the node qualifies already. Any fault that waiting does not resolve is
/// passed on.
pub(super) fn remaining_guard(outcome: Result<&NodeSnapshot, Fault>) -> Result<Duration, Fault> {
    match outcome {
        Ok(_) => Ok(Duration::ZERO),
        Err(fault) => fault.gives_locks_in().ok_or(fault),
    }
}

/// Evaluates `outcome` for each node of `list`. Returns the successes if they are a quorum, and otherwise an error with
/// the fault of each failed node.
pub(super) fn quorum_of<T>(
    list: &List,
    outcome: impl FnMut(&Member) -> Result<T, Fault>,
) -> Result<Vec<T>, ChangeError> {
    require_quorum(list, list.nodes.iter().map(outcome).collect())
}

/// Like `quorum_of`, for outcomes that are computed already. They must be in the order of `list`.
pub(super) fn require_quorum<T>(list: &List, outcomes: Vec<Result<T, Fault>>) -> Result<Vec<T>, ChangeError> {
    debug_assert_eq!(outcomes.len(), list.nodes.len());
    if outcomes.iter().flatten().count() >= quorum(list.nodes.len()) {
        return Ok(outcomes.into_iter().flatten().collect());
    }
    let named = list.addresses().into_iter().zip(outcomes);
    Err(ChangeError::NoQuorum {
        list: list.addresses(),
        faults: named
            .filter_map(|(address, outcome)| Some((address, outcome.err()?)))
            .collect(),
    })
}
