//! Detects self-deadlock in nested invocations, such as `quorlock run a -- quorlock run a -- ...`.
//!
//! Each `quorlock` adds its client ID to the environment variable [`HOLDERS`] of the command that it runs. An
//! inner `quorlock` compares those IDs with the lock's current holders.

use futures_util::FutureExt;
use quorlock::node::OwnerToken;
use quorlock::{Inspection, LeaseHandle, LockStatus, Redlock, Share};
use serde_json::json;

use crate::args::Wait;
use crate::args::variables::HOLDERS;
use crate::exit::{self, Failure};
use crate::output::event::{Event, EventLevel};
use crate::output::format::millis;
use crate::output::holder;
use crate::output::report::Report;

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
    let deadlock = detect_deadlock(redlock, resource, wanted).shared();
    let early_failure = async {
        let failure = deadlock.clone().await?;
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
        Some(failure) = early_failure => return Err(failure),
        acquired = acquiring => acquired,
    };
    match acquired {
        Err(failure) if failure.code == exit::HELD => Err(deadlock.await.unwrap_or(failure)),
        acquired => acquired,
    }
}

/// Returns whether an enclosing `quorlock` holds the lock in shared mode. If so, this process must be allowed
/// to overtake a waiting writer: the writer waits for the enclosing process, which waits for this process.
pub(crate) async fn is_inside_shared_lock(redlock: &Redlock, resource: &str) -> bool {
    let enclosing = EnclosingHolds::read(redlock, resource).await;
    enclosing.is_some_and(|enclosing| enclosing.shares.contains(&Share::Reader))
}

/// What the enclosing `quorlock` processes hold of one lock.
struct EnclosingHolds {
    lock: Inspection,
    has_exclusive_lock: bool,
    /// The shared locks and semaphore permits that the enclosing processes hold.
    shares: Vec<Share>,
}

impl EnclosingHolds {
    /// Reads the lock's holders from the nodes. Comparing names would not be enough, because the same name is
    /// a different lock under another key prefix or on other nodes. Returns `None` if there is no enclosing
    /// `quorlock`, or the lock cannot be inspected.
    async fn read(redlock: &Redlock, resource: &str) -> Option<EnclosingHolds> {
        let holders = std::env::var(HOLDERS).ok()?;
        let lock = redlock.inspect(resource).await.ok()?;

        let sharers = lock
            .holding_sharers()
            .filter(|sharer| is_listed(&holders, sharer.owner));
        Some(EnclosingHolds {
            shares: sharers.map(|sharer| sharer.share).collect(),
            has_exclusive_lock: lock.status == LockStatus::Held
                && lock.owner().is_some_and(|owner| is_listed(&holders, owner)),
            lock,
        })
    }
}

/// Returns whether the client that created `owner` is in `holders`, a space-separated list of client IDs.
fn is_listed(holders: &str, owner: OwnerToken) -> bool {
    let client = owner.client().map(|client| client.to_string());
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
async fn detect_deadlock(redlock: &Redlock, resource: &str, wanted: Wanted) -> Option<Failure> {
    let EnclosingHolds {
        lock,
        has_exclusive_lock,
        shares,
    } = EnclosingHolds::read(redlock, resource).await?;
    let (how, advice) = match wanted.permits {
        Some(limit) if count_permits_below(&shares, limit) == limit => {
            (", with all its permits,", "raise --permits")
        }
        None if has_exclusive_lock => ("", "use another lock name for it"),
        None if !wanted.shared && shares.contains(&Share::Reader) => {
            (" as a reader", "run the outer quorlock without --shared")
        }
        _ => return None,
    };
    Some(Failure {
        is_contention: false,
        code: exit::HELD,
        message: format!(
            "{resource} is held{how} by the quorlock that runs this command, so it would wait for itself: leave out the inner \
             quorlock, or {advice}"
        ),
        details: json!({
            "resource": resource, "holder": lock.holder.as_ref().map(holder::document),
            "remaining_ms": lock.remaining().map(millis),
        }),
    })
}
