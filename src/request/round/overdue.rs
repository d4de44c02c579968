//! Decides whether a failed round is worth repeating, and waits until the nodes are ready for that retry.
//!
//! Some faults last only for a moment: a connection was closed and is being reopened, this process was paused and its last heartbeat has
//! expired, a slow node has reached the request only after that expiry (M3), or the node set has just changed.

use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::node::Fault;
use crate::node::votes::Votes;
use crate::request::context::Context;
use crate::request::voters::health::{self, Health};
use crate::request::voters::voter::NodeHealth;

/// Returns whether a retry may succeed. If `votes` show a transient fault, such as a closed connection, first waits up to `limit`
/// for a quorum to recover.
#[inline(never)]
pub(crate) fn may_retry<'a>(votes: &'a Votes, limit: Duration, context: &'a Context) -> BoxFuture<'a, bool> {
    Box::pin(async move {
        let nodes = context.nodes();
        let was_outdated = nodes.lists().is_joint()
            || votes.any_fault(|fault| {
                matches!(
                    fault,
                    Fault::Unregistered | Fault::TooLate | Fault::OtherView(_) | Fault::NoMember
                )
            });
        if !was_outdated {
            let was_closed = votes.any_fault(Fault::is_connection_closed);
            if !was_closed || !nodes.iter().all(|node| node.health(None).is_monitored) {
                return false;
            }
        }
        let has_quorum = |health: &Health| {
            nodes.lists().have_quorum(|number| {
                let node = &health.nodes[number];
                // A new connection does not help a node that has failed for another reason.
                let failed_otherwise =
                    fault_of(node, votes).is_some_and(|fault| !fault.is_connection_closed());
                node.grants_locks() && (was_outdated || !failed_otherwise)
            })
        };
        let health = health::wait_until(&context.runtime, &context.set, &nodes, limit, |health| {
            has_quorum(health) || !health.nodes.iter().any(|node| node.is_recovering)
        })
        .await;
        // After a change of the node set, even a failing retry is useful: its error names the new nodes that are missing.
        has_quorum(&health) || votes.any_fault(|fault| matches!(fault, Fault::OtherView(_)))
    })
}

/// Returns whether `votes` show a flushed node. If so, first waits up to `limit` until the failed nodes have been probed again.
///
/// Only a client whose restart guard is off uses this, because only that client gets locks from a flushed node at once.
pub(crate) async fn wait_for_flushed_node(votes: &Votes, limit: Duration, context: &Context) -> bool {
    if !votes.any_fault(|fault| *fault == Fault::OtherMemory) {
        return false;
    }
    let nodes = context.nodes();
    health::wait_until(&context.runtime, &context.set, &nodes, limit, |health| {
        !health
            .nodes
            .iter()
            .any(|node| node.is_recovering && fault_of(node, votes).is_some())
    })
    .await;
    true
}

/// Returns whether a node grants locks now that could not be asked for `votes`. `guard` is the guard window, if that is on.
pub(crate) fn has_returned_node(votes: &Votes, guard: Option<Duration>, context: &Context) -> bool {
    let health = Health::of(&context.set, &context.nodes(), guard);
    absent(&health, votes).any(|node| node.is_monitored && node.grants_locks())
}

/// As [`has_returned_node`], but waits up to `limit` while such a node is connecting.
pub(crate) async fn wait_for_returning_node(
    votes: &Votes,
    guard: Option<Duration>,
    limit: Duration,
    context: &Context,
) -> bool {
    let is_settled = |health: &Health| {
        has_returned_node(votes, guard, context) || !absent(health, votes).any(|node| node.is_recovering)
    };
    health::wait_until(
        &context.runtime,
        &context.set,
        &context.nodes(),
        limit,
        is_settled,
    )
    .await;
    has_returned_node(votes, guard, context)
}

/// Returns the nodes that have failed in `votes` for a reason whose end their health shows.
fn absent<'a>(health: &'a Health, votes: &'a Votes) -> impl Iterator<Item = &'a NodeHealth> {
    let shows_in_health = |fault: &Fault| {
        fault.is_connection_closed()
            || fault.gives_locks_in().is_some()
            || matches!(
                fault,
                Fault::Unregistered | Fault::Loading | Fault::OtherMemory | Fault::Unfit(_)
            )
    };
    let nodes = health.nodes.iter();
    nodes.filter(move |node| fault_of(node, votes).is_some_and(shows_in_health))
}

/// Returns the fault with which this node has answered in `votes`, if any.
fn fault_of<'a>(node: &NodeHealth, votes: &'a Votes) -> Option<&'a Fault> {
    let vote = votes.iter().find(|vote| vote.node == node.name)?;
    vote.answer.as_ref()?.as_ref().err()
}
