//! Releases a lock after the work has finished, and decides how long the exit waits for the nodes.
//!
//! The library repeats unconfirmed deletions in the background, but only while this process lives.

use std::future::pending;
use std::time::Duration;

use futures_util::future::join_all;
use quorlock::cli::{InspectionExt, time_of_long_keys};
use quorlock::node::{Fault, OwnerToken};
use quorlock::{KeyValue, LeaseHandle, NodeVote, Redlock, ReleaseOutcome};
use tokio::time::sleep;

use crate::connect::nodes::{CLEAN_UP_TIMEOUT, clean_up};
use crate::exit::{self, Failure};
use crate::output::event::{Event, EventLevel};
use crate::output::format::short;
use crate::output::report::Report;
use crate::process::signals::Signals;

/// How long to wait at exit for slow nodes to delete their keys after a release. Shorter than [`CLEAN_UP_TIMEOUT`], because
/// the release has already waited for a quorum.
pub(crate) const SHORT_CLEAN_UP_TIMEOUT: Duration = Duration::from_millis(300);
/// The longest time for which a release is retried. Kubernetes gives a pod 30 s to stop.
const MAX_RETRY_TIME: Duration = Duration::from_secs(20);
/// The pause between two checks of whether an unconfirmed release has succeeded.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Returns how long to retry the release of a lock that expires by itself after `remaining`.
pub(crate) fn retry_time(remaining: Duration) -> Duration {
    (remaining / 3).min(MAX_RETRY_TIME)
}

/// Releases a subcommand's lock, and shuts its client down.
pub(crate) struct Releaser<'a> {
    redlock: &'a Redlock,
    report: &'a Report,
    clean_up_timeout: Duration,
}

impl<'a> Releaser<'a> {
    pub(crate) fn new(redlock: &'a Redlock, report: &'a Report) -> Self {
        Releaser {
            redlock,
            report,
            clean_up_timeout: CLEAN_UP_TIMEOUT,
        }
    }

    /// Awaits `releasing`, which releases `lease`, and reports the outcome. `is_lost` says that a loss has been reported. Fails if
    /// the nodes' replies show that another client acquired the lock before this lease's deadline.
    pub(crate) async fn release(
        &mut self,
        lease: &LeaseHandle,
        releasing: impl Future<Output = ReleaseOutcome>,
        is_lost: bool,
        signals: &mut Signals,
    ) -> Result<(), Failure> {
        let limit = match time_of_long_keys(lease) {
            Some(time) => time.min(MAX_RETRY_TIME),
            None => retry_time(lease.remaining()),
        };
        let (resource, first) = (lease.resource(), releasing.await);
        let outcome = &self
            .confirm(&[resource], lease.owner(), limit, first, signals.termination())
            .await;
        if !is_lost || matches!(outcome, ReleaseOutcome::Uncertain(_)) {
            self.report.event(&Event::Released { lease, outcome });
        }
        if is_lost || lease.taken_over().is_none() {
            return Ok(());
        }
        let message = format!(
            "another client took {resource} before its release, so the two clients' work may have overlapped"
        );
        Err(Failure::new(exit::LOST, message))
    }

    /// Returns the final outcome of a release. If `outcome` is uncertain, waits for the library's retries until `limit` has
    /// passed or `interrupted` completes. The client acquires no locks afterwards.
    ///
    /// `names` has the lock's name, and then any other name that a handle with a line end may mean.
    pub(crate) async fn confirm(
        &mut self,
        names: &[&str],
        owner: OwnerToken,
        limit: Duration,
        outcome: ReleaseOutcome,
        interrupted: impl Future<Output = ()>,
    ) -> ReleaseOutcome {
        self.clean_up_timeout = SHORT_CLEAN_UP_TIMEOUT;
        // No retry helps if the set has changed to nodes that this client does not know.
        let is_conflict = |vote: &NodeVote| matches!(vote.answer, Some(Err(Fault::OtherNodes(_))));
        if !matches!(&outcome, ReleaseOutcome::Uncertain(votes) if !votes.iter().any(is_conflict)) {
            return outcome;
        }
        let resource = names[0];
        if limit.is_zero() {
            return outcome;
        }
        self.report.event(&Event::Log {
            weight: EventLevel::Notice,
            text: &format!(
                "too few nodes have confirmed the release of {resource}: trying for up to {}",
                short(limit)
            ),
        });
        tokio::select! {
            biased;
            () = interrupted => outcome,
            () = sleep(limit) => outcome,
            () = self.until_all_confirm(resource) => ReleaseOutcome::Released,
            _ = join_all(names.iter().map(|name| self.until_deleted(name, owner))) => ReleaseOutcome::Released,
        }
    }

    /// Waits until all nodes have confirmed the release. Only this shows the release of a key that stays for its minimum hold.
    async fn until_all_confirm(&self, resource: &str) {
        self.redlock.shutdown_within(Duration::MAX).await;
        // The retries also end if the nodes refuse this client for good. No quorum then answers an inspection.
        let inspection = self.redlock.inspect(resource).await;
        if !inspection.is_ok_and(|lock| !lock.lacks_answers()) {
            pending().await
        }
    }

    /// Waits until a quorum of nodes answers, and none of these nodes has the owner's key.
    async fn until_deleted(&self, resource: &str, owner: OwnerToken) {
        loop {
            sleep(CHECK_INTERVAL).await;
            let Ok(lock) = self.redlock.inspect(resource).await else {
                continue;
            };
            let mut keys = lock.nodes.iter().filter_map(|node| node.key.as_ref().ok());
            let has_key = keys.any(|key| match &key.value {
                KeyValue::Owner(other) => *other == owner,
                KeyValue::Group(entries) => entries.iter().any(|entry| entry.owner == owner),
                _ => false,
            });
            if !has_key && !lock.lacks_answers() {
                return;
            }
        }
    }

    /// Shuts the client down. Without a release, the nodes get longer, because a cancelled acquire may have left a quorum of keys.
    pub(crate) async fn clean_up(self) {
        clean_up(self.redlock, self.clean_up_timeout).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_are_bounded_and_end_before_the_lock() {
        for (remaining, expected) in [(0, 0), (3, 1), (30, 10), (600, 20)] {
            assert_eq!(retry_time(Duration::from_secs(remaining)).as_secs(), expected);
        }
    }
}
