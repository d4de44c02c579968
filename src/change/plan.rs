//! Whether a change can begin, and how long it takes (N8, N14).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::error::ChangeError;
use super::survey::{Reading, Survey, guard_left, quorum_of};
use crate::node::{Fault, Unfit};
use crate::protocol::quorum::quorum;
use crate::protocol::set::agreed_view::{AgreedView, List, Member};

/// A change that was found possible. Returned by [`Proposer::plan`](super::Proposer::plan).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Plan {
    /// The present view, and the state of the old and the new nodes.
    pub survey: Survey,
    /// The addresses of the new list.
    pub target: Vec<Arc<str>>,
    /// Whether the new list is [pinned](AgreedView::is_pinned).
    pub is_pinned: bool,
    /// How long until the restart guard lets the change begin.
    pub guard_wait: Duration,
    /// How long an added node may still have keys from its last time in the set. This wait overlaps `guard_wait`.
    pub leftover_wait: Duration,
    /// How long the change then waits for earlier leases.
    pub lease_wait: Duration,
    /// Whether the change goes on without a quorum of the old nodes, by [force](super::Proposer::force).
    pub needs_force: bool,
    /// The other key prefixes on the old and the new nodes. Each is a set of its own, and needs its own change before its clients
    /// get the new list. Empty if no address changes.
    pub other_prefixes: Vec<Arc<str>>,
    /// The nodes that answer, but could not be searched for other prefixes, and why.
    pub unsearched: Vec<(Arc<str>, Fault)>,
    /// Whether the change takes the place of one that is stuck (N15).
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
        let (survey, view) = (&plan.survey, &plan.survey.view);
        if let Some(under_way) = &view.target {
            let is_ours = plan.is_destination_of(view);
            if !is_ours && !plan.needs_force {
                return Err(ChangeError::OtherChange(view.clone()));
            }
            plan.replaces_change = plan.needs_force && !(is_ours && survey.has_voters(under_way));
        }
        let members_wait = match plan.needs_force {
            true => Duration::ZERO,
            false => quorum_wait(&view.members, |member| survey.decider(member))?,
        };
        let added_wait = match plan.has_begun() {
            true => Duration::ZERO,
            false => plan.check_nodes()?,
        };
        let target_wait = quorum_wait(&plan.new_list(), |member| survey.past_guard(&member.address))?;
        plan.guard_wait = added_wait.max(target_wait).max(members_wait);
        if plan.replaces_change {
            plan.lease_wait *= 2;
        }
        Ok(plan)
    }

    /// Returns whether the set is as planned already.
    pub fn is_done(&self) -> bool {
        let (survey, view) = (&self.survey, &self.survey.view);
        let is_member = |member: &Member| view.members.nodes.contains(member);
        let admits_none = !self.is_pinned || self.new_list().nodes.iter().all(is_member);
        let is_taken_back = |address: &Arc<str>| {
            let reading = survey.available(address);
            reading.is_ok_and(|reading| reading.other_set(view).is_some())
        };
        view.target.is_none()
            && self.is_destination_of(view)
            && admits_none
            && !self.needs_force
            && !self.target.iter().any(is_taken_back)
            && survey.proposed().is_none()
    }

    /// Returns whether the surveyed view is the joint view of this change.
    pub(super) fn has_begun(&self) -> bool {
        self.survey.view.target.is_some() && !self.replaces_change
    }

    /// Returns whether the view has the planned list, or is changing to it.
    pub(super) fn is_destination_of(&self, view: &AgreedView) -> bool {
        view.destination().has_addresses(&self.target) && view.destination().is_pinned == self.is_pinned
    }

    /// Returns the joint view that begins the change.
    pub(super) fn joint_view(&self) -> AgreedView {
        let view = &self.survey.view;
        let members = match view.is_pinned() {
            true => view.members.clone(),
            false => self.list(&view.members(), false),
        };
        view.next(members, Some(self.new_list()), view.floor, fastrand::u64(..))
    }

    fn new_list(&self) -> List {
        self.list(&self.target, self.is_pinned)
    }

    /// Returns a list with the present incarnations. A node that does not answer keeps the one that the view names.
    fn list(&self, addresses: &[Arc<str>], is_pinned: bool) -> List {
        let member = |address: &Arc<str>| {
            let present = self.survey.of(address).ok().map(|reading| reading.node.memory);
            let incarnation = present.or_else(|| self.survey.view.members.find(address)?.incarnation);
            Member {
                address: address.clone(),
                incarnation,
            }
        };
        List {
            nodes: addresses.iter().map(member).collect(),
            is_pinned,
        }
    }

    /// Checks that the added nodes answer, and that no node serves another list. Returns the longest guard of an added node.
    fn check_nodes(&self) -> Result<Duration, ChangeError> {
        let view = &self.survey.view;
        let mut wait = Duration::ZERO;
        for (node, reading) in self.survey.readings.clone() {
            let is_added = view.members.find(&node).is_none() && self.target.contains(&node);
            let is_needed = is_added || self.is_pinned && !view.is_pinned() && self.target.contains(&node);
            let reading = match reading {
                Ok(reading) => reading,
                // Either address of a server that is named twice may be the refused one.
                Err(fault) if is_needed || matches!(fault, Fault::Unfit(Unfit::Duplicate { .. })) => {
                    return Err(ChangeError::Unavailable { node, fault });
                }
                Err(_) => continue,
            };
            if is_added && let Err(Fault::OtherView(view)) = self.survey.available(&node) {
                return Err(ChangeError::OtherSet { node, view });
            }
            // Only a node without a view can serve another list: a node with one refuses those clients.
            let mut lists = reading
                .node
                .own_lists
                .into_iter()
                .filter(|_| reading.acceptor.view.is_none());
            if let Some(list) = lists.find(|list| !view.members.has_addresses(list)) {
                return Err(ChangeError::OtherList { node, list });
            }
            if is_added {
                wait = wait.max(guard_left(self.survey.past_guard(&node)).unwrap_or_default());
            }
        }
        Ok(wait)
    }
}

/// Returns how long it takes until a quorum of the list takes part.
fn quorum_wait<'a>(
    list: &List,
    part: impl Fn(&Member) -> Result<&'a Reading, Fault>,
) -> Result<Duration, ChangeError> {
    let mut waits = quorum_of(list, |member| guard_left(part(member)))?;
    waits.sort_unstable();
    Ok(waits[quorum(list.nodes.len()) - 1])
}
