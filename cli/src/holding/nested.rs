//! Detects self-deadlock in nested invocations, such as `quorlock run a -- quorlock run a -- ...`.
//!
//! Each `quorlock` adds its client ID to the environment variable [`HOLDERS`] of the command that it runs. An
//! inner `quorlock` compares those IDs with the lock's current holders.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use quorlock::cli::InspectionExt;
use quorlock::node::ClientId;
use quorlock::{Inspection, Lease, LeaseHandle, LockStatus, Redlock, Share};
use serde_json::json;
use tokio::time::sleep;

use super::nested_permits::{all_holders_wait, holders_of_permits, mark_waiting};
use super::reading::until_known;
use crate::args::Wait;
use crate::args::variables::HOLDERS;
use crate::exit::{self, Failure};
use crate::output::event::{Event, EventLevel};
use crate::output::expiry::time_until_expiry;
use crate::output::format::millis;
use crate::output::holder;
use crate::output::report::Report;

/// A nested request for a permit that takes longer than this is taken to be waiting.
const WAITING_AFTER: Duration = Duration::from_millis(250);

/// The kind of lock that this process requests. The default is an exclusive lock.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Wanted {
    /// Whether a shared (read) lock is requested.
    pub(crate) shared: bool,
    /// The semaphore's size, if a semaphore permit is requested.
    pub(crate) permits: Option<usize>,
}

/// Returns the value of [`HOLDERS`] for the command that runs under `lease`: the inherited client IDs,
/// followed by this client's ID.
pub(crate) fn holders(lease: &LeaseHandle) -> String {
    let own = lease.owner().client().map(|client| client.to_string());
    let all: Vec<String> = std::env::var(HOLDERS).into_iter().chain(own).collect();
    all.join(" ")
}

/// Runs `acquiring` while checking whether an enclosing `quorlock` process holds the lock.
///
/// If an enclosing process holds the lock, an unlimited wait would deadlock and fails immediately. A limited
/// wait only prints a warning, because this process may be a background job that intends to acquire the lock
/// after the enclosing command has exited.
pub(crate) async fn refuse<T>(
    redlock: &Redlock,
    resource: &str,
    wanted: Wanted,
    wait: Option<Wait>,
    report: &Report,
    acquiring: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let Ok(listed) = std::env::var(HOLDERS) else {
        return acquiring.await;
    };
    let deadlock_in = |lock: Option<Inspection>| detect_deadlock(resource, &lock?, &listed, wanted);
    let deadlock = until_known(redlock, resource).map(deadlock_in).shared();
    let mut markers = Vec::new();
    let early_failure = async {
        let Some(failure) = deadlock.clone().await else {
            return detect_permit_deadlock(redlock, resource, wanted.permits?, wait?, report, &mut markers)
                .await;
        };
        if let Some(Wait::Within(_)) = wait {
            let text = &format!(
                "{resource} is held by the quorlock that runs this command, and will not be free until that outer quorlock has exited"
            );
            let weight = EventLevel::Warning;
            report.event(&Event::Log { weight, text });
            return None;
        }
        Some(failure)
    };
    let acquired = tokio::select! {
        biased;
        Some(failure) = early_failure => Err(failure),
        acquired = acquiring => acquired,
    };
    // Other nested requests must not take this process for a waiter once it has exited.
    join_all(markers.into_iter().map(Lease::release)).await;
    match acquired {
        Err(failure) if failure.code == exit::HELD => {
            let deadlock = match deadlock.now_or_never() {
                Some(deadlock) => deadlock,
                // Only the message depends on this read, so the exit does not wait for further reads.
                None => deadlock_in(redlock.inspect(resource).await.ok()),
            };
            Err(deadlock.unwrap_or(failure))
        }
        acquired => acquired,
    }
}

/// Warns if this process waits for a permit while an enclosing one holds another. Returns the failure to report if all holders do so
/// without a time limit. `markers` gets the leases that tell other processes of this wait.
async fn detect_permit_deadlock(
    redlock: &Redlock,
    resource: &str,
    limit: usize,
    wait: Wait,
    report: &Report,
    markers: &mut Vec<Lease>,
) -> Option<Failure> {
    let listed = std::env::var(HOLDERS).ok()?;
    sleep(WAITING_AFTER).await;
    let semaphore = until_known(redlock, resource).await?;
    let mut enclosing = holders_of_permits(&semaphore, limit);
    enclosing.retain(|client| is_listed(&listed, Some(*client)));
    if enclosing.is_empty() {
        return None;
    }
    let advice =
        "leave out the inner quorlock, give it a semaphore of its own, or take a lock around the outer one";
    if wait == Wait::Forever {
        *markers = mark_waiting(redlock, resource, limit, &enclosing).await;
        if all_holders_wait(redlock, resource, limit).await {
            let message = format!(
                "deadlock: each permit of {resource} is held by a quorlock whose command waits for a further one: {advice}"
            );
            return Some(held(resource, &semaphore, message));
        }
    }
    let text = &format!(
        "the quorlock that runs this command holds a permit of {resource}, too. If all holders wait for a further permit, none gets \
         one: {advice}"
    );
    let weight = EventLevel::Warning;
    report.event(&Event::Log { weight, text });
    None
}

/// Returns whether an enclosing `quorlock` may hold the lock in shared mode. If so, this process must be allowed
/// to overtake a waiting writer: the writer waits for the enclosing process, which waits for this process.
pub(crate) async fn may_be_inside_shared_lock(redlock: &Redlock, resource: &str) -> bool {
    let Ok(listed) = std::env::var(HOLDERS) else {
        return false;
    };
    // If the holders are unknown, overtaking can only delay a writer, whereas waiting can deadlock.
    let lock = redlock.inspect(resource).await;
    lock.is_ok_and(|lock| {
        lock.is_holder_count_uncertain() || enclosing_shares(&lock, &listed).contains(&Share::Reader)
    })
}

/// Returns the shared locks and semaphore permits that the `listed` clients hold.
fn enclosing_shares(lock: &Inspection, listed: &str) -> Vec<Share> {
    let sharers = lock.holding_sharers();
    let enclosing = sharers.filter(|sharer| is_listed(listed, sharer.owner.client()));
    enclosing.map(|sharer| sharer.share).collect()
}

/// Returns whether `client` is in `holders`, a space-separated list of client IDs.
fn is_listed(holders: &str, client: Option<ClientId>) -> bool {
    let client = client.map(|client| client.to_string());
    holders.split(' ').any(|holder| Some(holder) == client.as_deref())
}

/// Counts the semaphore permits in `shares` whose number is below `limit`.
fn count_permits_below(shares: &[Share], limit: usize) -> usize {
    shares
        .iter()
        .filter(|share| matches!(share, Share::Permit { number, .. } if usize::from(*number) < limit))
        .count()
}

/// Returns the failure to report if the request can only succeed after an enclosing `quorlock` has exited.
///
/// Comparing names would not be enough, because the same name is a different lock under another key prefix or on other nodes.
fn detect_deadlock(resource: &str, lock: &Inspection, listed: &str, wanted: Wanted) -> Option<Failure> {
    let shares = enclosing_shares(lock, listed);
    let has_exclusive_lock = lock.status == LockStatus::Held
        && lock
            .owner()
            .is_some_and(|owner| is_listed(listed, owner.client()));
    let (how, advice) = match wanted.permits {
        Some(limit) if count_permits_below(&shares, limit) == limit => {
            (", with all its permits,", "raise --permits for both")
        }
        None if has_exclusive_lock => ("", "use another lock name for it"),
        None if !wanted.shared && shares.contains(&Share::Reader) => {
            (" as a reader", "run the inner one with --shared, too")
        }
        _ => return None,
    };
    let message = format!(
        "{resource} is held{how} by the quorlock that runs this command, so it would wait for itself: leave out the inner \
         quorlock, or {advice}"
    );
    Some(held(resource, lock, message))
}

fn held(resource: &str, lock: &Inspection, message: String) -> Failure {
    Failure {
        is_contention: false,
        code: exit::HELD,
        message,
        details: json!({
            "resource": resource, "holder": lock.holder.as_ref().map(holder::document),
            "remaining_ms": time_until_expiry(lock).map(millis),
        }),
    }
}
