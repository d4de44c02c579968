//! Acquires the lock for a CLI command, and tells the user the reason for any wait.

use std::time::Duration;

use quorlock::cli::{self, RedlockExt};
use quorlock::node::NodeState;
use quorlock::{AcquireError, Lease, LockRequest, Redlock, Votes};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{nested, ready};
use crate::args::{Locking, Wait};
use crate::connect::nodes::quorum;
use crate::connect::{late_nodes, locking};
use crate::exit::{self, Failure};
use crate::output::event::{Event, Obstacle};
use crate::output::format::millis;
use crate::output::holder;
use crate::output::report::Report;

/// A change in the nodes' health is reported only if it lasts this long. A reconnect takes milliseconds, and is not worth a line.
const REPORT_DELAY: Duration = Duration::from_millis(250);

/// Acquires the lock. Fails at once if an enclosing `quorlock run` holds it, since that would deadlock. Cancel safe.
pub(crate) async fn acquire(
    redlock: &Redlock,
    resource: &str,
    mut request: LockRequest,
    lock: &Locking,
    report: &Report,
) -> Result<Lease, Failure> {
    if lock.shared && nested::may_be_inside_shared_lock(redlock, resource).await {
        request = cli::overtaking(request);
    }
    let wait = locking::wait(lock).wait;
    // An attempt counts a node that is still connecting as having no free permit (B9).
    if lock.permits.is_some() {
        late_nodes::wait_if_hasty(redlock, resource, wait, Duration::MAX).await;
    }
    let acquiring = after_the_guard(redlock, resource, request, lock, report);
    let wanted = nested::Wanted {
        shared: lock.shared,
        permits: lock.permits,
    };
    nested::refuse(redlock, resource, wanted, wait, report, acquiring).await
}

/// Waits until the restart guard has ended on enough nodes, and then acquires the lock.
async fn after_the_guard(
    redlock: &Redlock,
    resource: &str,
    request: LockRequest,
    lock: &Locking,
    report: &Report,
) -> Result<Lease, Failure> {
    let started = Instant::now();
    let limits = locking::wait(lock);
    let mut wait = limits.wait;
    let limit = limits.guard.or(wait).map_or(Duration::ZERO, Wait::limit);
    loop {
        ready::wait_out(redlock, resource, limit.saturating_sub(started.elapsed()), report).await?;
        // Without `--guard-wait`, the time spent waiting for the restart guard counts against `--wait`.
        if let (None, Some(Wait::Within(limit))) = (limits.guard, limits.wait) {
            wait = Some(Wait::Within(limit.saturating_sub(started.elapsed())));
        }
        match contend(redlock, resource, request.clone(), wait, lock, report).await {
            // Nodes were restarted in the meantime and grant no locks for a while, so loop and wait for them again.
            Err(failure) if failure.code == exit::NO_QUORUM && ready::remaining(redlock).is_some() => {}
            outcome => return outcome,
        }
    }
}

/// Acquires the lock, waiting for its holder if necessary. Without `wait`, makes a single attempt.
async fn contend(
    redlock: &Redlock,
    resource: &str,
    request: LockRequest,
    wait: Option<Wait>,
    lock: &Locking,
    report: &Report,
) -> Result<Lease, Failure> {
    let started = Instant::now();
    loop {
        let first = match request.clone().try_acquire().await {
            Ok(lease) => return Ok(lease),
            Err(error) => error,
        };
        // An attempt that has reached the limit was the last one. A further call would get extra time of its own.
        let wait = wait.filter(|wait| started.elapsed() < wait.limit());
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
            // The restarted nodes grant locks again. Only a new attempt shows who holds the lock now.
            () = report_wait(redlock, resource, obstacle, lock, report) => {}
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

/// Reports why the command waits, and reports again whenever that reason changes. Returns only if restarted nodes prevented a
/// quorum and now grant locks again.
async fn report_wait(redlock: &Redlock, resource: &str, first: Obstacle, lock: &Locking, report: &Report) {
    let mut watch = ObstacleWatch::new(first.clone());
    let mut notice = FirstNotice {
        resource,
        why: first,
        report,
    };
    if let Obstacle::Held { holder, ahead, .. } = &mut notice.why
        && !report.is_quiet()
    {
        let identifying = async { Some(redlock.identify(holder.clone()?).await) };
        (*holder, *ahead) = tokio::join!(identifying, redlock.waiters_ahead(resource));
        if !lock.contender.head_start.is_zero() {
            // The count would mislead, because it includes the waiters that this command is about to pass.
            *ahead = None;
        }
    }
    drop(notice);
    loop {
        redlock
            .wait_for_nodes(Duration::MAX, |_| {
                watch.change(redlock).is_some() || watch.has_new_guard(redlock)
            })
            .await;
        sleep(REPORT_DELAY).await;
        watch.was_guarded |= watch.has_new_guard(redlock);
        match watch.change(redlock) {
            Some(Change::GuardEnded) => return,
            Some(Change::Obstacle(obstacle)) => {
                report.event(&Event::Waiting {
                    resource,
                    why: &obstacle,
                });
                watch.reported = obstacle;
            }
            None => {}
        }
    }
}

/// Reports the wait when dropped, so also if the wait ends before the nodes have sent the details.
struct FirstNotice<'a> {
    resource: &'a str,
    why: Obstacle,
    report: &'a Report,
}

impl Drop for FirstNotice<'_> {
    fn drop(&mut self) {
        self.report.event(&Event::Waiting {
            resource: self.resource,
            why: &self.why,
        });
    }
}

/// Compares the nodes' health with what was last reported to the user.
struct ObstacleWatch {
    reported: Obstacle,
    /// The votes of the first attempt, if it found the lock held.
    held: Option<Votes>,
    /// Whether, at some point in this wait, there was no quorum because of the restart guard.
    was_guarded: bool,
}

enum Change {
    Obstacle(Obstacle),
    GuardEnded,
}

impl ObstacleWatch {
    fn new(first: Obstacle) -> ObstacleWatch {
        let held = match &first {
            Obstacle::Held { votes, .. } => Some(votes.clone()),
            Obstacle::NoQuorum(_) | Obstacle::Guard(_) => None,
        };
        ObstacleWatch {
            reported: first,
            held,
            was_guarded: false,
        }
    }

    fn has_new_guard(&self, redlock: &Redlock) -> bool {
        !self.was_guarded && ready::remaining(redlock).is_some()
    }

    fn change(&self, redlock: &Redlock) -> Option<Change> {
        let guard = ready::obstacle(redlock);
        if self.was_guarded && redlock.ready_in() == Some(Duration::ZERO) {
            return Some(Change::GuardEnded);
        }
        let obstacle = match (
            missing_quorum(redlock).map(Obstacle::NoQuorum).or(guard),
            &self.held,
        ) {
            (Some(obstacle), _) => obstacle,
            // A quorum is reachable again, so report the lock as held. Omit the holder and the expiry, because another client may
            // hold the lock by now.
            (None, Some(votes)) if !self.was_guarded => Obstacle::Held {
                votes: votes.clone(),
                holder: None,
                ahead: None,
                remaining: None,
            },
            // The first attempt saw no holder, or a restart may have erased that holder's keys. There is nothing to report until
            // the next attempt.
            (None, _) => return None,
        };
        (!obstacle.is_like(&self.reported)).then_some(Change::Obstacle(obstacle))
    }
}

/// Describes the nodes that are down. `None` if the remaining nodes still form a quorum.
fn missing_quorum(redlock: &Redlock) -> Option<String> {
    let nodes = redlock.nodes();
    let down = Vec::from_iter(nodes.iter().filter_map(|node| match &node.state {
        NodeState::Down(fault) => Some((&*node.name, fault)),
        _ => None,
    }));
    (nodes.len() - down.len() < quorum(nodes.len())).then(|| {
        let faults = cli::list_faults(down.iter().copied());
        format!("{} of {} nodes down; {faults}", down.len(), nodes.len())
    })
}

/// Returns the reason to wait after this error. `None` if waiting cannot help.
fn obstacle(error: &AcquireError) -> Option<Obstacle> {
    match error {
        AcquireError::Held { votes, holder, .. } => Some(Obstacle::Held {
            votes: votes.clone(),
            holder: holder.clone(),
            ahead: None,
            remaining: cli::remaining_of_holder(votes),
        }),
        AcquireError::NoQuorum { votes, .. }
        | AcquireError::Undecided { votes, .. }
        | AcquireError::TooLate { votes, .. } => Some(Obstacle::NoQuorum(votes.to_string())),
        AcquireError::OtherNodes { conflict, .. } => Some(Obstacle::NoQuorum(conflict.to_string())),
        _ => None,
    }
}

pub(crate) fn not_acquired(error: &AcquireError) -> Failure {
    let (code, advice) = match error {
        AcquireError::Config(_) => (exit::USAGE, ""),
        AcquireError::Held { .. } => (exit::HELD, "; try again later, or use a longer --wait"),
        AcquireError::TooManyReaders { .. } => (exit::HELD, ""),
        AcquireError::OtherNodes { .. } | AcquireError::OtherKind { .. } => (exit::MISCONFIGURED, ""),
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
            "remaining_ms": cli::remaining_of_holder(votes).map(millis),
        });
    }
    failure
}
