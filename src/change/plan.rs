//! Checks whether a change of the node set can begin, and estimates how long it will wait.
//!
//! A change needs a quorum of the old nodes and of the new nodes (N8). Every added node must be reachable, and must not
//! be in use by another node set (N14).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::error::ChangeError;
use super::survey::{NodeSnapshot, Survey, quorum_of, remaining_guard};
use crate::node::{Fault, Unfit};
use crate::protocol::quorum::quorum;
use crate::protocol::set::agreed_view::{AgreedView, List, Member};
use crate::sys::host;

/// A change that has passed the checks. Returned by [`Proposer::plan`](super::Proposer::plan).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Plan {
    /// The present node list, and the state of the old and the new nodes.
    pub survey: Survey,
    /// The addresses of the new list.
    pub target: Vec<Arc<str>>,
    /// Whether the new list is [pinned](AgreedView::is_pinned): a node that loses its data then stays out until it is
    /// added again.
    pub is_pinned: bool,
    /// How long until the change can begin, because of the [restart guard](crate::docs::design::glossary) of new or restarted nodes.
    pub guard_wait: Duration,
    /// How long an added node may still have keys from its last time in the set. This wait overlaps `guard_wait`.
    pub leftover_wait: Duration,
    /// How long the change waits, once it has begun, for earlier leases to expire or be renewed on the new nodes.
    pub lease_wait: Duration,
    /// Whether the change goes on without a quorum of the old nodes, by [force](super::Proposer::force).
    pub needs_force: bool,
    /// The other key prefixes on the old and the new nodes. Each is a set of its own, and needs its own change before its clients
    /// get the new list. Empty if no address changes.
    pub other_prefixes: Vec<Arc<str>>,
    /// The nodes that answer, but could not be searched for other prefixes, and why.
    pub unsearched: Vec<(Arc<str>, Fault)>,
    /// Whether this change replaces, by force, another change that is stuck (N15).
    pub(super) replaces_change: bool,
    pub(super) made_at: Instant,
}

impl Plan {
    pub(super) fn new(survey: Survey, target: Vec<Arc<str>>, is_pinned: bool) -> Result<Plan, ChangeError> {
        let mut plan = Plan {
            lease_wait: survey.longest_lease(),
            guard_wait: Duration::ZERO,
            leftover_wait: survey.longest_leftover(),
            needs_force: survey.needs_force(),
            other_prefixes: Vec::new(),
            unsearched: Vec::new(),
            replaces_change: false,
            made_at: Instant::now(),
            survey,
            target,
            is_pinned,
        };
        let survey = &plan.survey;
        let view = &survey.view;
        if let Some(under_way) = &view.target {
            let is_same_change = plan.is_destination_of(view);
            if !is_same_change && !plan.needs_force {
                return Err(ChangeError::OtherChange(view.clone()));
            }
            plan.replaces_change =
                plan.needs_force && !(is_same_change && survey.has_voter_quorum(under_way));
        }
        let members_wait = if plan.needs_force {
            Duration::ZERO
        } else {
            quorum_wait(&view.members, |member| survey.decider(member))?
        };
        let added_wait = if plan.has_begun() {
            Duration::ZERO
        } else {
            plan.check_nodes()?
        };
        let target_wait = quorum_wait(&plan.new_list(), |member| {
            survey.past_restart_guard(&member.address)
        })?;
        plan.guard_wait = added_wait.max(target_wait).max(members_wait);
        // Replacing a stuck change waits for leases twice: to abandon that change, and to finish the new one.
        if plan.replaces_change {
            plan.lease_wait *= 2;
        }
        Ok(plan)
    }

    /// Returns whether the node set already matches the plan, so that there is nothing to do.
    pub fn is_done(&self) -> bool {
        let survey = &self.survey;
        let view = &survey.view;
        // A pinned list excludes a node that has lost its data, and so has a new incarnation. Admitting that node again takes a
        // change, even if the addresses stay the same.
        let has_same_incarnations = !self.is_pinned
            || self
                .new_list()
                .nodes
                .iter()
                .all(|member| view.members.nodes.contains(member));
        view.target.is_none()
            && self.is_destination_of(view)
            && has_same_incarnations
            && !self.needs_force
            && !self.target.iter().any(|address| self.reclaims(address))
            && survey.proposed().is_none()
    }

    /// Returns whether the change takes this node over, by force, from another node set that has removed it.
    fn reclaims(&self, address: &str) -> bool {
        let snapshot = self.survey.available(address);
        snapshot.is_ok_and(|snapshot| snapshot.foreign_view(&self.survey.view).is_some())
    }

    /// Returns whether this change is already under way: the nodes store both the old and the new list.
    pub(super) fn has_begun(&self) -> bool {
        self.survey.view.target.is_some() && !self.replaces_change
    }

    /// Returns whether the node set that `view` describes has the planned nodes, or is changing to them.
    pub(super) fn is_destination_of(&self, view: &AgreedView) -> bool {
        view.destination().has_addresses(&self.target) && view.destination().is_pinned == self.is_pinned
    }

    /// Returns the joint view that begins the change.
    pub(super) fn joint_view(&self) -> AgreedView {
        let view = &self.survey.view;
        let members = if view.is_pinned() {
            view.members.clone()
        } else {
            self.list(&view.members(), false)
        };
        view.next(members, Some(self.new_list()), view.floor, host::random_u64())
    }

    fn new_list(&self) -> List {
        self.list(&self.target, self.is_pinned)
    }

    /// Builds a list of `addresses`, each with its server's present incarnation. An unreachable node keeps the incarnation that
    /// was recorded for it before.
    fn list(&self, addresses: &[Arc<str>], is_pinned: bool) -> List {
        List {
            nodes: addresses.iter().map(|address| self.member(address)).collect(),
            is_pinned,
        }
    }

    fn member(&self, address: &Arc<str>) -> Member {
        let current = self
            .survey
            .snapshot(address)
            .ok()
            .map(|snapshot| snapshot.agreement.memory);
        Member {
            address: address.clone(),
            incarnation: current.or_else(|| self.survey.view.members.find(address)?.incarnation),
        }
    }

    /// Checks that every added node is reachable, and that no client uses a node with another node list. Returns how long until
    /// the restart guard has ended on all added nodes.
    fn check_nodes(&self) -> Result<Duration, ChangeError> {
        let view = &self.survey.view;
        let mut wait = Duration::ZERO;
        for (node, snapshot) in self.survey.snapshots.clone() {
            let is_added = view.members.find(&node).is_none() && self.target.contains(&node);
            let is_needed = is_added || (self.is_pinned && !view.is_pinned() && self.target.contains(&node));
            let snapshot = match snapshot {
                Ok(snapshot) => snapshot,
                // If two addresses lead to one server, the `Duplicate` fault can be on either of them, so also on the
                // old member's.
                Err(fault) if is_needed || matches!(fault, Fault::Unfit(Unfit::Duplicate { .. })) => {
                    return Err(ChangeError::Unavailable { node, fault });
                }
                Err(_) => continue,
            };
            if is_added && let Err(Fault::OtherView(view)) = self.survey.available(&node) {
                return Err(ChangeError::OtherSet { node, view });
            }
            // Clients that register another node list matter only on a node that stores no agreed view yet. A node that stores an
            // agreed view rejects their requests.
            let mut lists = snapshot.agreement.own_lists.into_iter();
            if snapshot.acceptor.view.is_none()
                && let Some(list) = lists.find(|list| !view.members.has_addresses(list))
            {
                return Err(ChangeError::OtherList { node, list });
            }
            if is_added {
                wait = wait.max(remaining_guard(self.survey.past_restart_guard(&node)).unwrap_or_default());
            }
        }
        Ok(wait)
    }
}

/// Returns how long until a quorum of `list` passes the check `qualifies`, which a node fails during its restart guard. Fails if
/// waiting does not help.
fn quorum_wait<'a>(
    list: &List,
    qualifies: impl Fn(&Member) -> Result<&'a NodeSnapshot, Fault>,
) -> Result<Duration, ChangeError> {
    let mut waits = quorum_of(list, |member| remaining_guard(qualifies(member)))?;
    waits.sort_unstable();
    Ok(waits[quorum(list.nodes.len()) - 1])
}
