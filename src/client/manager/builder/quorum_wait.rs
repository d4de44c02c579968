//! The wait for a quorum of nodes, when a manager connects.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::error::ConnectError;
use crate::node::votes::{NodeVote, Votes};
use crate::node::{Fault, Node, NodeState, Nodes};
use crate::protocol::quorum::quorum;
use crate::redis::{GATHER, Participation, RedisNode, Settings};
use crate::sys::runtime::Runtime;
use crate::sys::timer::sleep_until;

const LOG_TARGET: &str = "quorlock::manager::builder::quorum_wait";

/// Waits until a quorum of nodes is up, and none is known to be misconfigured.
pub(super) async fn wait_for_quorum(
    nodes: &Nodes,
    connected: Vec<Arc<RedisNode>>,
    settings: &Settings,
    started: Instant,
    runtime: &Runtime,
) -> Result<(), ConnectError> {
    let (timeout, participation) = (settings.timeout, settings.rules.participation);
    // A short grace was spent before the first heartbeat.
    let grace = Some(settings.grace)
        .filter(|grace| *grace > GATHER)
        .unwrap_or_default();
    let guard = settings.rules.is_guarded.then_some(Duration::ZERO);
    let (mut end, last) = (started + timeout, started + settings.connect_within);
    // Cleared if the quorum is lost again, so that a brief quorum does not shorten the wait.
    let mut grace_end = None;
    let mut watches: Vec<watch::Receiver<NodeState>> = connected.iter().map(|node| node.watch()).collect();
    // During a change, one list is enough: a client that knows only the new nodes waits in its acquires until the change ends.
    let is_quorum = |counts: &dyn Fn(usize) -> bool| {
        let mut lists = [nodes.lists().members(), nodes.lists().target()].into_iter();
        lists.any(|list| list.clone().filter(|node| counts(*node)).count() >= quorum(list.len()))
    };
    loop {
        watches.iter_mut().for_each(watch::Receiver::mark_unchanged);
        let states: Vec<NodeState> = nodes.iter().map(|node| node.status()).collect();
        let is_up = |node: usize| matches!(states[node], NodeState::Up { .. });
        let all_answered = !states.iter().any(|state| matches!(state, NodeState::Connecting));
        let quorum_up = is_quorum(&is_up);
        let unknown = states.iter().find_map(|state| match state {
            NodeState::Down(Fault::OtherNodes(conflict)) if nodes.view().target.is_none() => Some(conflict),
            _ => None,
        });
        if let Some(conflict) = unknown.filter(|_| all_answered || Instant::now() >= end) {
            return Err(ConnectError::OtherNodes(conflict.clone()));
        }
        let conflict = unknown
            .cloned()
            .or(nodes.iter().find_map(|node| match node.left_out(None) {
                Some(Fault::OtherNodes(conflict)) if participation == Participation::Full => Some(conflict),
                _ => None,
            }));
        // Locks must be available on return, so nodes do not count while the list waits for its first use.
        let is_unsettled = |node: usize| matches!(nodes[node].left_out(guard), Some(Fault::Unsettled { .. }));
        let settled = is_quorum(&|node| is_up(node) && !is_unsettled(node));
        grace_end =
            (settled && conflict.is_none()).then(|| grace_end.unwrap_or_else(|| Instant::now() + grace));
        let is_outage =
            !quorum_up && conflict.is_none() && is_quorum(&|node| !is_permanently_down(&states[node]));
        if is_outage && end < last && Instant::now() >= end {
            if end == started + timeout {
                let (waited, votes) = (timeout, votes(nodes, &states));
                tracing::warn!(target: LOG_TARGET, "still waiting: {}", ConnectError::NoQuorum { waited, votes });
            }
            // One timeout at a time, so that a conflicting list is still reported within a timeout.
            end = last.min(Instant::now() + timeout);
        }
        let end = grace_end.map_or(end, |grace_end| end.min(grace_end));
        let over = Instant::now() >= end;
        if all_answered || over {
            // A demoted master is unfit only for the moment, so the other nodes may go on without it.
            let may_have_quorum = is_quorum(&|node| !is_permanently_down(&states[node]));
            let is_fatal = |state: &NodeState| match state {
                NodeState::Down(Fault::Unfit(unfit)) => !unfit.is_passing() || !may_have_quorum,
                _ => false,
            };
            if states.iter().any(is_fatal) {
                return Err(ConnectError::Misconfigured(votes(nodes, &states)));
            }
            match conflict {
                Some(conflict) if over => return Err(ConnectError::OtherNodes(conflict)),
                None if settled || quorum_up && over => return Ok(()),
                _ => {}
            }
            let is_refused = settings.fails_when_refused && !is_quorum(&|node| !has_refused(&states[node]));
            // Waiting does not correct a wrong password or certificate.
            if over || !may_have_quorum || is_refused {
                return Err(ConnectError::NoQuorum {
                    waited: started.elapsed(),
                    votes: votes(nodes, &states),
                });
            }
        }
        let mut changes: FuturesUnordered<_> = watches.iter_mut().map(|watch| watch.changed()).collect();
        tokio::select! {
            _ = changes.next() => {}
            () = sleep_until(runtime, end) => {}
        }
    }
}

/// Returns the error if no quorum is up now.
pub(super) fn missing_quorum(nodes: &Nodes) -> Option<ConnectError> {
    let states = Vec::from_iter(nodes.iter().map(|node| node.status()));
    let is_up = |node: usize| matches!(states[node], NodeState::Up { .. });
    (!nodes.lists().have_quorum(is_up)).then(|| ConnectError::NoQuorum {
        waited: Duration::ZERO,
        votes: votes(nodes, &states),
    })
}

/// Returns whether nothing listens at the node's address. The fault keeps only the system's text for ECONNREFUSED.
fn has_refused(state: &NodeState) -> bool {
    matches!(state, NodeState::Down(Fault::Disconnected { reason }) if reason.ends_with("Connection refused"))
}

fn is_permanently_down(state: &NodeState) -> bool {
    matches!(
        state,
        NodeState::Down(
            Fault::Unfit(_)
                | Fault::OtherNodes(_)
                | Fault::UnknownFormat { .. }
                | Fault::Tls { .. }
                | Fault::Auth { .. }
                | Fault::NoPermission { .. }
        )
    )
}

fn votes(nodes: &Nodes, states: &[NodeState]) -> Votes {
    let vote = |(node, state): (&Arc<dyn Node>, &NodeState)| NodeVote {
        node: node.name().clone(),
        answer: match state {
            NodeState::Down(fault) => Some(Err(fault.clone())),
            NodeState::Connecting => Some(Err(Fault::Disconnected {
                reason: "no answer yet".into(),
            })),
            NodeState::Up { .. } => None,
        },
    };
    Votes::new(nodes.iter().zip(states).map(vote).collect())
}
