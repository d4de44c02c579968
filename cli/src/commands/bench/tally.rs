//! The benchmark's statistics: latency histograms, failure counts, and vote counts for each node.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hdrhistogram::Histogram;
use quorlock::cli::FaultExt;
use quorlock::{AcquireError, ReleaseOutcome, Votes};

pub(crate) const PERCENTILES: [(&str, f64); 5] = [
    ("p50", 50.0),
    ("p90", 90.0),
    ("p99", 99.0),
    ("p99.9", 99.9),
    ("max", 100.0),
];

/// Returns a duration in milliseconds, with three decimals.
pub(crate) fn ms(duration: Duration) -> String {
    format!("{:.3}", duration.as_secs_f64() * 1e3)
}

/// Locks `mutex`, ignoring poisoning by a task that panicked.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A histogram of an operation's latencies, in nanoseconds, with three significant digits.
#[derive(Clone, Debug)]
pub(crate) struct Latencies(Histogram<u64>);

impl Default for Latencies {
    #[allow(clippy::expect_used)] // `Histogram::new` fails only for more than five significant digits.
    fn default() -> Self {
        Latencies(Histogram::new(3).expect("a histogram of three digits"))
    }
}

impl Latencies {
    pub(crate) fn record(&mut self, took: Duration) {
        // The histogram grows as needed, so this cannot fail.
        let _ = self
            .0
            .record(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX >> 1));
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.len()
    }

    /// Returns the latency at a percentile (0 to 100), or `None` if there are no samples.
    pub(crate) fn percentile(&self, percent: f64) -> Option<Duration> {
        (self.count() > 0).then(|| Duration::from_nanos(self.0.value_at_percentile(percent)))
    }

    pub(crate) fn median(&self) -> Option<Duration> {
        self.percentile(50.0)
    }

    /// Returns quantiles (ascending from 0 to 1) with their latencies. The steps get smaller towards 1, to show the
    /// tail in detail.
    pub(crate) fn quantiles(&self) -> impl Iterator<Item = (f64, Duration)> {
        let steps = self.0.iter_quantiles(10);
        steps.map(|step| (step.quantile(), Duration::from_nanos(step.value_iterated_to())))
    }
}

/// For each operation and kind of error, the number of failures and the first error message.
#[derive(Clone, Debug, Default)]
pub(crate) struct Failures(BTreeMap<(&'static str, &'static str), (u64, String)>);

impl Failures {
    /// Records a failed acquire.
    pub(crate) fn acquire(&mut self, error: &AcquireError) {
        let kind = match error {
            AcquireError::Held { .. } => "held",
            AcquireError::NoQuorum { .. } | AcquireError::Undecided { .. } => "no_quorum",
            AcquireError::TooLate { .. } => "too_late",
            _ => "other",
        };
        self.add("acquire", kind, error);
    }

    /// Returns whether the release succeeded. Records any outcome other than [`ReleaseOutcome::Released`] as a failure.
    pub(crate) fn release(&mut self, outcome: &ReleaseOutcome) -> bool {
        let kind = match outcome {
            ReleaseOutcome::Released => return true,
            ReleaseOutcome::AlreadyGone => "already_gone",
            ReleaseOutcome::Uncertain(_) => "uncertain",
            _ => "other",
        };
        self.add("release", kind, outcome);
        false
    }

    pub(crate) fn add(&mut self, operation: &'static str, kind: &'static str, message: &dyn Display) {
        let failed = self.0.entry((operation, kind));
        failed.or_insert_with(|| (0, message.to_string())).0 += 1;
    }

    pub(crate) fn append(&mut self, mut others: Failures) {
        self.0.append(&mut others.0);
    }

    /// Returns the error message of the first entry in sort order, or `None` if nothing failed.
    pub(crate) fn first(&self) -> Option<&str> {
        self.iter().next().map(|(_, _, _, first)| first)
    }

    /// Yields the operation, the kind of error, the count and the first error message of each entry.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&'static str, &'static str, u64, &str)> {
        let failed = self.0.iter();
        failed.map(|(&(operation, kind), (count, first))| (operation, kind, *count, &**first))
    }
}

/// How one node took part in the acquires that were sent to all nodes.
#[derive(Clone, Debug, Default)]
pub(crate) struct VoteCounts {
    /// The number of votes that arrived before the acquire was decided.
    pub(crate) received: u64,
    /// The number of acquires that were decided before this node replied.
    pub(crate) not_waited_for: u64,
    /// The errors that the node returned instead of a vote.
    pub(crate) faults: Failures,
}

/// Collects the [`VoteCounts`] of each node. Clones share the same counts.
#[derive(Clone, Debug, Default)]
pub(crate) struct VoteCounter(Arc<Mutex<BTreeMap<Arc<str>, VoteCounts>>>);

impl VoteCounter {
    pub(crate) fn count(&self, votes: Option<&Votes>) {
        let mut all = lock(&self.0);
        for vote in votes.into_iter().flat_map(Votes::iter) {
            let counts = all.entry(vote.node.clone()).or_default();
            match &vote.answer {
                Some(Ok(_)) => counts.received += 1,
                Some(Err(fault)) => counts.faults.add("vote", fault.kind(), fault),
                None => counts.not_waited_for += 1,
            }
        }
    }

    pub(crate) fn take(&self, node: &str) -> VoteCounts {
        lock(&self.0).remove(node).unwrap_or_default()
    }
}
