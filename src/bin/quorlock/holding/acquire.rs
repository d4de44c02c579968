//! Acquires the lock, and reports why it waits.

use std::time::Duration;

use quorlock::node::NodeState;
use quorlock::{AcquireError, Lease, LockRequest, NodeVote, Redlock};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{nested, ready};
use crate::args::{Locking, Wait};
use crate::connect::locking::{self, Patience};
use crate::connect::nodes::quorum;
use crate::exit::{self, Failure};
use crate::output::event::{Event, Obstacle};
use crate::output::format::millis;
use crate::output::holder;
use crate::output::report::Report;

/// How often the nodes' states are read during a wait. Reading them sends nothing.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Acquires the lock, unless this process would wait for itself. As cancel safe as the library's acquire.
pub(crate) async fn acquire(
    redlock: &Redlock,
    resource: &str,
    mut request: LockRequest,
    lock: &Locking,
    report: &Report,
) -> Result<Lease, Failure> {
    if lock.shared && nested::is_within_a_reader(redlock, resource).await {
        request = request.overtaking();
    }
    let patience = locking::wait(lock);
    let acquiring = after_the_guard(redlock, resource, request, patience, report);
    let (shared, permits) = (lock.shared, lock.permits);
    nested::refuse(
        redlock,
        resource,
        nested::Wanted { shared, permits },
        patience.wait,
        report,
        acquiring,
    )
    .await
}

/// Waits out the restart guard, and then asks for the lock.
async fn after_the_guard(
    redlock: &Redlock,
    resource: &str,
    request: LockRequest,
    patience: Patience,
    report: &Report,
) -> Result<Lease, Failure> {
    let (started, mut wait) = (Instant::now(), patience.wait);
    let limit = patience.guard.or(wait).map_or(Duration::ZERO, Wait::limit);
    loop {
        let left = |limit: Duration| limit.saturating_sub(started.elapsed());
        ready::wait_out(redlock, resource, left(limit), report).await?;
        if let (None, Some(Wait::Within(limit))) = (patience.guard, patience.wait) {
            wait = Some(Wait::Within(left(limit)));
        }
        match contend(redlock, resource, request.clone(), wait, report).await {
            // Nodes were restarted meanwhile.
            Err(failure) if failure.code == exit::NO_QUORUM && ready::remaining(redlock).is_some() => {}
            outcome => return outcome,
        }
    }
}

/// Asks for the lock. Without `wait`, tries once.
async fn contend(
    redlock: &Redlock,
    resource: &str,
    request: LockRequest,
    wait: Option<Wait>,
    report: &Report,
) -> Result<Lease, Failure> {
    let started = Instant::now();
    loop {
        let first = match request.clone().try_acquire().await {
            Ok(lease) => return Ok(lease),
            Err(error) => error,
        };
        let Some((wait, obstacle)) = wait.zip(obstacle(&first)) else {
            return Err(not_acquired(&identified(redlock, first).await));
        };
        let waiting = match wait {
            Wait::Forever => request.clone().forever(),
            Wait::Within(limit) => request.clone().within(limit.saturating_sub(started.elapsed())),
        };
        tokio::select! {
            biased;
            lease = waiting.acquire() => return match lease {
                Ok(lease) => Ok(lease),
                Err(error) => Err(not_acquired(&identified(redlock, error).await)),
            },
            // The restart guard is over. Only a new attempt shows who holds the lock now.
            () = report_obstacle(redlock, resource, obstacle, report) => {}
        }
    }
}

/// Adds the holder's details to the error.
async fn identified(redlock: &Redlock, mut error: AcquireError) -> AcquireError {
    if let AcquireError::Held { holder, .. } = &mut error
        && let Some(known) = holder.take()
    {
        *holder = Some(redlock.identify(known).await);
    }
    error
}

/// Reports the obstacle, and again when its kind changes. Returns when a restart guard that was reported has ended.
async fn report_obstacle(redlock: &Redlock, resource: &str, mut first: Obstacle, report: &Report) {
    if let Obstacle::Held(_, holder) = &mut first
        && let Some(known) = holder.take()
    {
        *holder = Some(redlock.identify(known).await);
    }
    let held = match &first {
        Obstacle::Held(votes, _) => Some(votes.clone()),
        Obstacle::NoQuorum(_) | Obstacle::Guard(_) => None,
    };
    let mut reported = first;
    report.event(&Event::Waiting {
        resource,
        why: &reported,
    });
    let mut was_guarded = false;
    loop {
        sleep(POLL_INTERVAL).await;
        let guard = ready::obstacle(redlock);
        was_guarded |= guard.is_some();
        if was_guarded && redlock.ready_in() == Some(Duration::ZERO) {
            return;
        }
        let now = match (too_few(redlock).map(Obstacle::NoQuorum).or(guard), &held) {
            (Some(obstacle), _) => obstacle,
            // The nodes have lost the keys of the earlier holder.
            (None, Some(_)) if was_guarded => continue,
            // Another client may hold it by now.
            (None, Some(votes)) => Obstacle::Held(votes.clone(), None),
            // Enough nodes are up. Only the acquire shows whether the lock is held.
            (None, None) => continue,
        };
        if !now.is_like(&reported) {
            report.event(&Event::Waiting { resource, why: &now });
            reported = now;
        }
    }
}

/// Returns which nodes are down. `None` if the others are a quorum.
fn too_few(redlock: &Redlock) -> Option<String> {
    let nodes = redlock.nodes();
    let down: Vec<String> = nodes
        .iter()
        .filter_map(|node| match &node.state {
            NodeState::Down(fault) => Some(format!("{}: {fault}", node.name)),
            _ => None,
        })
        .collect();
    (nodes.len() - down.len() < quorum(nodes.len())).then(|| {
        format!(
            "{} of {} nodes down; {}",
            down.len(),
            nodes.len(),
            down.join("; ")
        )
    })
}

/// Returns the obstacle that another attempt would wait for. `None` if waiting is useless.
fn obstacle(error: &AcquireError) -> Option<Obstacle> {
    match error {
        AcquireError::Held { votes, holder, .. } => Some(Obstacle::Held(votes.clone(), holder.clone())),
        AcquireError::NoQuorum { votes, .. } | AcquireError::TooLate { votes, .. } => {
            Some(Obstacle::NoQuorum(votes.to_string()))
        }
        AcquireError::OtherNodes { conflict, .. } => Some(Obstacle::NoQuorum(conflict.to_string())),
        _ => None,
    }
}

fn is_guarded(vote: &NodeVote) -> bool {
    matches!(&vote.answer, Some(Err(fault)) if fault.is_restart_guard())
}

pub(crate) fn not_acquired(error: &AcquireError) -> Failure {
    let (code, advice) = match error {
        AcquireError::Config(_) => (exit::USAGE, ""),
        AcquireError::Held { .. } => (exit::HELD, "; try again later, or use a longer --wait"),
        AcquireError::TooManyReaders { .. } => (exit::HELD, ""),
        AcquireError::OtherNodes { .. } | AcquireError::OtherKind { .. } => (exit::MISCONFIGURED, ""),
        AcquireError::NoQuorum { votes, .. } if votes.iter().any(is_guarded) => (
            exit::NO_QUORUM,
            "; nodes in the restart guard give locks later: use a longer --wait",
        ),
        _ => (exit::NO_QUORUM, ""),
    };
    let mut failure = Failure::new(code, format!("{error}{advice}"));
    if let AcquireError::Held {
        resource,
        holder,
        votes,
        ..
    } = error
    {
        failure.is_contention = true;
        failure.details = json!({
            "resource": &**resource, "holder": holder.as_ref().map(holder::document),
            "remaining_ms": votes.longest_remaining().map(millis),
        });
    }
    failure
}
