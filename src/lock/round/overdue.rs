//! Waits for nodes whose votes will soon count again: after a pause of this process, a closed connection, or a change of the set.

use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::Instant;

use crate::lock::context::Context;
use crate::node::votes::Votes;
use crate::node::{Fault, NodeState};
use crate::sys::timer::{sleep_until, timeout};

/// Returns whether a retry may succeed.
///
/// After a long pause of this process, votes do not count until the next heartbeat, which starts at once. Nor do the votes of nodes
/// that have just joined, or whose connection was closed. If `votes` show such a state, or an earlier view, this waits up to
/// `limit` for a quorum that counts.
pub(crate) async fn may_retry(votes: &Votes, limit: Duration, context: &Context) -> bool {
    let nodes = context.nodes();
    let is_outdated =
        |fault: &Fault| matches!(fault, Fault::Unregistered | Fault::OtherView(_) | Fault::NoMember);
    let is_closed = Fault::is_of_closed_connection;
    let was_outdated = votes.any_fault(is_outdated) || nodes.lists().is_joint();
    let mut overdue: FuturesUnordered<_> = nodes.iter().filter_map(|node| node.overdue()).collect();
    if !was_outdated && (overdue.is_empty() || !votes.any_fault(is_closed)) {
        return false;
    }
    // New connections do not help with a node that has failed in another way.
    let has_failed = |node: usize| {
        let vote = votes.iter().find(|vote| vote.node == *nodes[node].name());
        !was_outdated
            && vote.is_some_and(|vote| matches!(&vote.answer, Some(Err(fault)) if !is_closed(fault)))
    };
    let counts = |node: usize| {
        matches!(nodes[node].status(), NodeState::Up { .. })
            && nodes[node].left_out(None).is_none()
            && !has_failed(node)
    };
    let enough = || nodes.lists().have_quorum(counts);
    let caught_up = async {
        // Twice: a connection may turn out to be closed only after its node was waited for.
        for _ in 0..2 {
            while !enough() && overdue.next().await.is_some() {}
            overdue.extend(nodes.iter().filter_map(|node| node.overdue()));
        }
    };
    tokio::select! {
        biased;
        () = caught_up => {}
        () = sleep_until(&context.runtime, Instant::now() + limit) => {}
    }
    // Under the new view, the faults at least say what is missing.
    enough() || votes.any_fault(|fault| matches!(fault, Fault::OtherView(_)))
}

/// Returns whether `votes` show an emptied node. If so, waits up to `limit` until the nodes that failed are probed again.
///
/// Only a client without the restart guard gains by this: an emptied node gives it locks at once.
pub(crate) async fn wait_for_emptied(votes: &Votes, limit: Duration, context: &Context) -> bool {
    if !votes.any_fault(|fault| *fault == Fault::OtherMemory) {
        return false;
    }
    let nodes = context.nodes();
    let failed = nodes.iter().filter(|node| {
        votes
            .iter()
            .any(|vote| vote.node == *node.name() && matches!(vote.answer, Some(Err(_))))
    });
    let probed = join_all(Vec::from_iter(failed.filter_map(|node| node.overdue())));
    timeout(&context.runtime, limit, probed).await;
    true
}
