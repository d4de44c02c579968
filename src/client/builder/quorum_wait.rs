//! The wait in `connect`: until a quorum of nodes is up, or until it is clear that the configuration is wrong.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::Instant;

use super::replicas::several_servers;
use crate::error::ConnectError;
use crate::node::votes::{NodeVote, Votes, once_each, short};
use crate::node::{Fault, ListConflict, NodeState, Unfit};
use crate::options::MAX_TTL;
use crate::protocol::node::fault::reason::Cause;
use crate::protocol::quorum::quorum;
use crate::protocol::timeouts::{FIRST_HEARTBEAT_DELAY, MAX_TIMER_DELAY, PASSING_STATE_TIMEOUT};
use crate::redis::{Participation, RedisConnector, Settings};
use crate::request::health::{self, Health};
use crate::request::{NodeHealth, NodeSet, Nodes};
use crate::sys::log;
use crate::sys::runtime::Runtime;

const LOG_TARGET: &str = module_path!();
/// A target of its own lets the tool show this warning under `--quiet`.
const MISCONFIGURED_TARGET: &str = "quorlock::misconfigured";

/// Waits until a quorum of `nodes` is up, and no node is known to be misconfigured. The timeouts count from `started`.
pub(super) async fn wait_for_quorum(
    set: &NodeSet,
    connector: &RedisConnector,
    nodes: &Nodes,
    settings: &Settings,
    started: Instant,
    runtime: &Runtime,
) -> Result<(), ConnectError> {
    let mut wait = QuorumWait {
        connector,
        nodes,
        settings,
        started,
        deadline: started + settings.timeout,
        grace_deadline: None,
        passing_deadline: None,
        suspect_from: None,
    };
    // `connect` does not wait for the restart guard, hence zero. `Some` still makes it wait for the short check, on the first use
    // of a node list, that no other client uses these servers with a different list.
    let guard = settings.rules.is_guarded.then_some(Duration::ZERO);
    let mut was_frozen = false;
    loop {
        let health = Health::of(set, nodes, guard);
        match wait.check(&health) {
            Some(Err(ConnectError::Misconfigured(votes))) => {
                let explained = several_servers(nodes, &votes).await;
                return Err(ConnectError::Misconfigured(explained.unwrap_or(votes)));
            }
            Some(outcome) => return outcome,
            None => {}
        }
        let limit = wait.next_check().saturating_duration_since(Instant::now());
        let due = Instant::now() + limit;
        health::outdated(runtime, vec![health], limit).await;
        if due.elapsed() > MAX_TIMER_DELAY && !was_frozen {
            // The nodes have not had their time. Only once, so that the wait ends in a process that keeps freezing.
            was_frozen = true;
            wait.deadline = wait.deadline.max(Instant::now() + settings.timeout);
        }
    }
}

/// Returns the error for a node set in which no quorum is up at present.
pub(super) fn missing_quorum(set: &NodeSet) -> Option<ConnectError> {
    let (nodes, health) = Health::current(set, None);
    if nodes.lists().have_quorum(|number| health.nodes[number].is_up()) {
        return None;
    }
    Some(ConnectError::NoQuorum {
        waited: Duration::ZERO,
        votes: votes(&health, |_| Fault::not_connected_yet()),
    })
}

struct QuorumWait<'a> {
    connector: &'a RedisConnector,
    nodes: &'a Nodes,
    settings: &'a Settings,
    started: Instant,
    /// The end of the connect timeout. It is extended during an outage or a passing state.
    deadline: Instant,
    /// While a quorum is ready: until when the remaining nodes are awaited.
    grace_deadline: Option<Instant>,
    /// Once passing states have been the only obstacle: until when their end is awaited.
    passing_deadline: Option<Instant>,
    /// From when those states are more likely a mistake than a failover, and get a second warning.
    suspect_from: Option<Instant>,
}

impl QuorumWait<'_> {
    /// Returns the result of `connect`, or `None` to keep waiting.
    fn check(&mut self, health: &Health) -> Option<Result<(), ConnectError>> {
        let now = Instant::now();
        let all_answered = health
            .nodes
            .iter()
            .all(|node| node.state != NodeState::Connecting);
        let unknown_nodes = self.unknown_nodes(health);
        if let Some(conflict) = &unknown_nodes
            && (all_answered || now >= self.deadline)
        {
            return Some(Err(ConnectError::OtherNodes(conflict.clone())));
        }
        let conflict = unknown_nodes.or_else(|| self.conflict(health));
        let is_quorum_up = self.has_quorum(health, NodeHealth::is_up);
        let is_quorum_ready = self.has_quorum(health, is_ready);
        let is_quorum_possible = self.has_quorum(health, |node| !needs_reconfiguration(node));
        if is_quorum_ready && conflict.is_none() {
            let grace = self.grace();
            self.grace_deadline.get_or_insert(now + grace);
        } else {
            // A quorum that was lost again must not shorten the wait.
            self.grace_deadline = None;
        }
        if !is_quorum_up && is_quorum_possible && conflict.is_none() && now >= self.deadline {
            self.extend_for_outage(health, now);
        }

        let is_time_up = now >= self.next_deadline();
        if !all_answered && !is_time_up {
            return None;
        }
        // A demoted master may be unable to vote only for a moment, during a failover, so it is an error only if no quorum is
        // possible without it.
        let mut unfit_states = health.nodes.iter().filter_map(unfit);
        if unfit_states.any(|unfit| !unfit.is_passing() || !is_quorum_possible) {
            if self.has_only_passing_obstacles(health) && self.extend_for_passing_states(health, now) {
                return None;
            }
            return Some(Err(ConnectError::Misconfigured(self.votes(health))));
        }
        match conflict {
            Some(conflict) if is_time_up || self.settings.fails_when_refused => {
                return Some(Err(ConnectError::OtherNodes(conflict)));
            }
            None if is_quorum_ready || (is_quorum_up && is_time_up) => return Some(Ok(())),
            _ => {}
        }
        let is_refused =
            self.settings.fails_when_refused && !self.has_quorum(health, |node| !has_refused(node));
        if is_time_up || !is_quorum_possible || is_refused {
            return Some(Err(ConnectError::NoQuorum {
                waited: self.started.elapsed(),
                votes: self.votes(health),
            }));
        }
        None
    }

    /// Returns whether `connect` could succeed once the states have ended that a failover or a setup passes
    /// through (R1).
    fn has_only_passing_obstacles(&self, health: &Health) -> bool {
        let is_tolerable = |unfit: &Unfit| unfit.may_end_by_itself() || unfit.is_passing();
        let may_come_up = |node: &NodeHealth| {
            !needs_reconfiguration(node) || unfit(node).is_some_and(Unfit::may_end_by_itself)
        };
        health.nodes.iter().filter_map(unfit).all(is_tolerable) && self.has_quorum(health, may_come_up)
    }

    /// Extends the deadline as for an outage. Returns `false` if the caller has no time left.
    fn extend_for_passing_states(&mut self, health: &Health, now: Instant) -> bool {
        let (timeout, within) = (self.settings.timeout, self.settings.passing_states_within);
        let mut limit = *self.passing_deadline.get_or_insert(if within > MAX_TTL {
            // A wrong address looks the same, and must be reported even to a caller without a limit.
            now + PASSING_STATE_TIMEOUT.max(timeout)
        } else {
            self.started + within
        });
        let suspect_from = *self.suspect_from.get_or_insert(now + PASSING_STATE_TIMEOUT);
        if now < limit {
            self.warn_of_passing_states(health, limit - now);
            if now >= suspect_from {
                self.warn_of_lasting_states(health);
            }
        }
        // Even a single attempt tries again, because a load balancer may lead to another sentinel next time.
        if health.nodes.iter().any(is_unknown_to_sentinels) {
            limit = limit.max(self.started + timeout);
        }
        if now >= self.deadline {
            self.deadline = limit.min(now + timeout);
        }
        self.grace_deadline = None;
        now < limit
    }

    fn warn_of_passing_states(&self, health: &Health, left: Duration) {
        if self.settings.has_warned_of_passing_state.swap(true, Relaxed) {
            return;
        }
        // A node has its own warning for each state that the client can work around.
        let unreported = once_each(health.nodes.iter().filter_map(|node| {
            let unfit = unfit(node).filter(|unfit| !unfit.is_passing())?;
            Some((&*node.name, unfit))
        }));
        let separator = if unreported.is_empty() { "" } else { ": " };
        log::warn!(
            target: LOG_TARGET,
            "waiting up to {} for the nodes, in case a failover or a setup is under way{separator}{unreported}",
            short(left)
        );
    }

    /// Names all causes again, because a quiet job has not shown the earlier warnings, and may wait for hours.
    fn warn_of_lasting_states(&self, health: &Health) {
        if self.settings.has_warned_of_lasting_state.swap(true, Relaxed) {
            return;
        }
        let causes = once_each(
            health
                .nodes
                .iter()
                .filter_map(|node| Some((&*node.name, unfit(node)?))),
        );
        log::warn!(
            target: MISCONFIGURED_TARGET,
            "still waiting after a minute, so the configuration may be wrong: {causes}"
        );
    }

    fn votes(&self, health: &Health) -> Votes {
        if self.started.elapsed() < self.settings.timeout {
            return votes(health, |_| Fault::not_connected_yet());
        }
        // A first attempt has the same timeout as this wait, and may not have reported its stage yet.
        votes(health, |address| self.connector.timed_out(address))
    }

    fn next_deadline(&self) -> Instant {
        self.grace_deadline
            .map_or(self.deadline, |grace| grace.min(self.deadline))
    }

    /// Returns when to check again, even if no node changes.
    fn next_check(&self) -> Instant {
        let deadline = self.next_deadline();
        let warning = self.suspect_from.filter(|from| *from > Instant::now());
        warning.map_or(deadline, |warning| warning.min(deadline))
    }

    /// Returns how long slow nodes are awaited after a quorum is ready. Zero for a short grace period, because the first
    /// heartbeat has already waited that long for slow nodes.
    fn grace(&self) -> Duration {
        if self.settings.grace > FIRST_HEARTBEAT_DELAY {
            self.settings.grace
        } else {
            Duration::ZERO
        }
    }

    /// Extends the deadline by one connect timeout at a time, so that a conflict with another client's node list which appears
    /// later is still reported promptly.
    fn extend_for_outage(&mut self, health: &Health, now: Instant) {
        let timeout = self.settings.timeout;
        let own_limit = self.started + self.settings.connect_within;
        // A server may be down for a moment at the end of a passing state.
        let limit = self
            .passing_deadline
            .map_or(own_limit, |passing| passing.max(own_limit));
        if self.deadline >= limit {
            return;
        }
        if self.deadline == self.started + timeout {
            let error = ConnectError::NoQuorum {
                waited: timeout,
                votes: self.votes(health),
            };
            log::warn!(target: LOG_TARGET, "still waiting: {error}");
        }
        self.deadline = limit.min(now + timeout);
    }

    /// While the node set is being changed, a quorum of either the old or the new list is enough to connect. A client that knows only
    /// the new nodes then waits in its acquires until the change has ended.
    fn has_quorum(&self, health: &Health, counts: impl Fn(&NodeHealth) -> bool) -> bool {
        let lists = self.nodes.lists();
        [lists.members(), lists.target()].into_iter().any(|list| {
            let nodes = &health.nodes[list];
            nodes.iter().filter(|node| counts(node)).count() >= quorum(nodes.len())
        })
    }

    /// Returns the error for a node set that has been changed to include nodes that this client may not connect to.
    fn unknown_nodes(&self, health: &Health) -> Option<Arc<ListConflict>> {
        if self.nodes.view().target.is_some() {
            return None;
        }
        health.nodes.iter().find_map(|node| match &node.state {
            NodeState::Down(Fault::OtherNodes(conflict)) => Some(conflict.clone()),
            _ => None,
        })
    }

    /// Returns the conflict if another client uses these servers with a different node list. Clients that only inspect or benchmark
    /// ignore that.
    fn conflict(&self, health: &Health) -> Option<Arc<ListConflict>> {
        if self.settings.rules.participation != Participation::Full {
            return None;
        }
        health.nodes.iter().find_map(|node| match &node.left_out {
            Some(Fault::OtherNodes(conflict)) => Some(conflict.clone()),
            _ => None,
        })
    }
}

/// Returns whether the node is up, and the client has finished checking that no other client uses it with a different node list.
/// Until then, an acquire right after `connect` would be rejected.
fn is_ready(node: &NodeHealth) -> bool {
    node.is_up() && !matches!(node.left_out, Some(Fault::Unsettled { .. }))
}

fn unfit(node: &NodeHealth) -> Option<&Unfit> {
    match &node.state {
        NodeState::Down(Fault::Unfit(unfit)) => Some(unfit),
        _ => None,
    }
}

/// Returns whether the sentinels that have answered do not know the group's name.
fn is_unknown_to_sentinels(node: &NodeHealth) -> bool {
    matches!(unfit(node), Some(Unfit::UnknownService { .. }))
}

/// Returns whether nothing listens at the node's address.
fn has_refused(node: &NodeHealth) -> bool {
    matches!(&node.state, NodeState::Down(fault) if fault.has_cause(Cause::Refused))
}

/// Returns whether the node is down for a reason that waiting does not fix, such as a wrong password or certificate.
fn needs_reconfiguration(node: &NodeHealth) -> bool {
    matches!(&node.state, NodeState::Down(fault) if fault.needs_reconfiguration())
}

/// Describes the nodes that are not up, in the form that errors use. `connecting` gives the fault of a node in its first attempt.
fn votes(health: &Health, connecting: impl Fn(&Arc<str>) -> Fault) -> Votes {
    let votes = health.nodes.iter().map(|node| NodeVote {
        node: node.name.clone(),
        answer: match &node.state {
            NodeState::Down(fault) => Some(Err(fault.clone())),
            NodeState::Connecting => Some(Err(connecting(&node.name))),
            NodeState::Up { .. } => None,
        },
    });
    Votes::new(votes.collect())
}
