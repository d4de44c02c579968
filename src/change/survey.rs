//! The nodes' states at one step of a change, and which of them take part in a ballot (N4).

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

/// One node's answer.
#[derive(Clone, Debug)]
pub(super) struct Reading {
    pub(super) address: Arc<str>,
    pub(super) node: Agreement,
    pub(super) acceptor: Acceptor,
}

impl Reading {
    /// Returns the stored view, if it is of another set than `ours`.
    pub(super) fn other_set(&self, ours: &AgreedView) -> Option<&Arc<AgreedView>> {
        self.acceptor
            .view
            .as_ref()
            .filter(|stored| !stored.is_of_same_set(ours))
    }

    /// Returns whether the node stores a view of another set, and is not part of that view under any address.
    pub(super) fn has_left_other_set(&self, ours: &AgreedView) -> bool {
        let is_this =
            |member: &Member| member.address == self.address || member.incarnation == Some(self.node.memory);
        self.other_set(ours).is_some_and(|stored| {
            let mut named = stored.members.nodes.iter().chain(&stored.destination().nodes);
            !named.any(is_this)
        })
    }
}

/// The state of a set of nodes. Returned by [`Proposer::survey`](super::Proposer::survey).
#[derive(Clone, Debug)]
pub struct Survey {
    pub(super) view: Arc<AgreedView>,
    pub(super) readings: BTreeMap<Arc<str>, Result<Reading, Fault>>,
    /// The guard window plus the heartbeat period, and whether the proposer's restart guard is on.
    pub(super) window: Duration,
    pub(super) is_guarded: bool,
    /// The window that the nodes store (M8).
    pub(super) stored: Option<Window>,
    /// Whether the proposer may connect to all nodes of the view, and whether force applies (N15).
    pub(super) knows_all: bool,
    pub(super) may_force: bool,
}

/// One node in a [`Survey`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SurveyedNode {
    /// The node's address.
    pub address: Arc<str>,
    /// The version of the view that it stores; 0 if it stores none. `None` if it did not answer.
    pub version: Option<u64>,
    /// Why it gives no locks. `None` if nothing is known to prevent that.
    pub fault: Option<Fault>,
}

impl Survey {
    /// Returns the latest view that was found.
    pub fn view(&self) -> &Arc<AgreedView> {
        &self.view
    }

    /// Returns a view that was proposed, and may have been decided: the next step of any change completes it. `None` if the
    /// answers show none.
    pub fn proposed(&self) -> Option<Arc<AgreedView>> {
        let deciders = self
            .view
            .members
            .nodes
            .iter()
            .filter_map(|member| self.decider(member).ok());
        let acceptors = deciders.map(|reading| &reading.acceptor);
        let acceptors: Vec<_> = acceptors.filter(|acceptor| acceptor.stores(&self.view)).collect();
        possibly_decided(&acceptors, self.view.members.nodes.len())
            // Before the first change, a node may also be in another proposer's list.
            .filter(|proposed| proposed.is_of_same_set(&self.view))
    }

    /// Returns the nodes that were asked, in the order of their addresses.
    pub fn nodes(&self) -> Vec<SurveyedNode> {
        let version = |reading: &Reading| reading.acceptor.view.as_ref().map_or(0, |view| view.version());
        let node = |address: &Arc<str>| {
            let pinned = self
                .view
                .destination()
                .find(address)
                .filter(|_| self.view.is_pinned());
            let excluded = pinned.and_then(|member| self.same_incarnation(member).err());
            SurveyedNode {
                address: address.clone(),
                version: self.of(address).ok().map(version),
                fault: excluded.or(self.past_guard(address).err()),
            }
        };
        self.readings.keys().map(node).collect()
    }

    pub(super) fn of(&self, address: &str) -> Result<&Reading, Fault> {
        self.readings
            .get(address)
            .ok_or(Fault::NoMember)?
            .as_ref()
            .map_err(Fault::clone)
    }

    /// Returns a node's answer, unless the node belongs to another set (N14).
    pub(super) fn available(&self, address: &str) -> Result<&Reading, Fault> {
        let reading = self.of(address)?;
        match reading.other_set(&self.view) {
            Some(view) if !(self.may_force && reading.has_left_other_set(&self.view)) => {
                Err(Fault::OtherView(view.clone()))
            }
            _ => Ok(reading),
        }
    }

    /// Returns how long leases that these nodes have confirmed may last.
    pub(super) fn longest_lease(&self) -> Duration {
        let registered = self
            .readings
            .values()
            .flatten()
            .map(|reading| reading.node.registered_for);
        registered.fold(self.window, Duration::max).min(2 * MAX_TTL)
    }

    /// Returns how long nodes outside the view may keep keys of locks. Releases do not reach these nodes (N9).
    pub(super) fn longest_leftover(&self) -> Duration {
        let of_view = self.view.addresses();
        let outside = self
            .readings
            .iter()
            .filter(|(address, _)| !of_view.contains(address));
        let registered = outside.filter_map(|(_, reading)| Some(reading.as_ref().ok()?.node.registered_for));
        registered.max().unwrap_or_default().min(2 * MAX_TTL)
    }

    /// Returns the answer of a node that the restart guard does not leave out.
    pub(super) fn past_guard(&self, address: &str) -> Result<&Reading, Fault> {
        let reading = self.available(address)?;
        let ago = reading.node.age;
        match self.longest_lease().saturating_sub(ago) {
            remaining if self.is_guarded && !remaining.is_zero() => Err(Fault::Restarted { ago, remaining }),
            _ => Ok(reading),
        }
    }

    /// Returns the answer of a node that is still the incarnation which the view names.
    pub(super) fn same_incarnation(&self, member: &Member) -> Result<&Reading, Fault> {
        let reading = self.available(&member.address)?;
        (member.incarnation == Some(reading.node.memory))
            .then_some(reading)
            .ok_or(Fault::NoMember)
    }

    /// Returns the answer of a node that votes in this list, at the latest after its guard.
    pub(super) fn voter(&self, list: &List, member: &Member) -> Result<&Reading, Fault> {
        match list.is_pinned {
            true => self.same_incarnation(member),
            false => self.available(&member.address),
        }
    }

    pub(super) fn has_voters(&self, list: &List) -> bool {
        quorum_of(list, |member| self.voter(list, member)).is_ok()
    }

    /// Returns the answer of a member that may decide the next view. A new incarnation may have forgotten a promise, so it never
    /// helps to end a change.
    pub(super) fn decider(&self, member: &Member) -> Result<&Reading, Fault> {
        // The view cannot be installed in place of a rival, so the node would never promise.
        let is_rival = |stored: &Arc<AgreedView>| {
            !stored.is_of_same_set(&self.view)
                || stored.version() == self.view.version() && stored.id != self.view.id
        };
        if let Some(rival) = self.of(&member.address)?.acceptor.view.clone().filter(is_rival) {
            return Err(Fault::OtherView(rival));
        }
        match self.view.target.is_some() || self.view.is_pinned() {
            true => self.same_incarnation(member),
            false => self.past_guard(&member.address),
        }
    }

    /// Returns the answer if its node stores the view.
    pub(super) fn installed<'a>(&self, reading: &'a Reading) -> Result<&'a Reading, Fault> {
        let other = || {
            reading
                .acceptor
                .view
                .clone()
                .map_or(Fault::OtherMemory, Fault::OtherView)
        };
        reading
            .acceptor
            .stores(&self.view)
            .then_some(reading)
            .ok_or_else(other)
    }

    /// Returns the answers of the members that may decide, if they are a quorum.
    pub(super) fn deciders(&self) -> Result<Vec<&Reading>, ChangeError> {
        quorum_of(&self.view.members, |member| self.installed(self.decider(member)?))
    }

    /// Checks that a quorum of the list would give locks under the next view (N8).
    pub(super) fn check_ready(&self, list: &List) -> Result<(), ChangeError> {
        let ready = |member: &Member| match list.is_pinned {
            true => self.same_incarnation(member),
            false => self.past_guard(&member.address),
        };
        quorum_of(list, ready).map(drop)
    }
}

/// Returns how long the restart guard leaves a node out. Passes any other fault on.
pub(super) fn guard_left(part: Result<&Reading, Fault>) -> Result<Duration, Fault> {
    part.map_or_else(
        |fault| fault.gives_locks_in().ok_or(fault),
        |_| Ok(Duration::ZERO),
    )
}

/// Returns the successes, if a quorum of the list has one.
pub(super) fn quorum_of<T>(
    list: &List,
    outcome: impl FnMut(&Member) -> Result<T, Fault>,
) -> Result<Vec<T>, ChangeError> {
    require_quorum(list, list.nodes.iter().map(outcome).collect())
}

/// Like `quorum_of`, for outcomes in the order of the list.
pub(super) fn require_quorum<T>(list: &List, outcomes: Vec<Result<T, Fault>>) -> Result<Vec<T>, ChangeError> {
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
