//! Per-client statistics: how long recent locks were held and how long acquire attempts took.
//!
//! They are used to choose a TTL automatically. The history also records which warnings were logged, so that they
//! do not flood the log.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::panic::Location;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::protocol::ttl::{Recent, ttl_for_hold, ttl_for_round_trip, whole_seconds};
use crate::sys::metrics::Label;

/// `limit_warnings` is cleared at this size, because the number of semaphore names is unbounded.
const MAX_LIMIT_WARNINGS: usize = 1_000;
const RECURRING_WARNING_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct History {
    /// Recent hold times, by the label of the request.
    holds: BTreeMap<&'static str, Recent>,
    /// Recent durations of acquire attempts. Attempts that timed out are included, so that a learned TTL grows if it is
    /// too short for the nodes' latency.
    attempts: Recent,
    warnings: HashSet<Warning>,
    limit_warnings: BTreeSet<(Arc<str>, u16)>,
    last_logged: BTreeMap<Recurring, Instant>,
}

/// A warning that is logged at most once a minute, because each call of a busy service may have cause for it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Recurring {
    /// A lock's queue passes over calls.
    Overload,
    /// No quorum has confirmed the release of long keys.
    UncertainRelease,
}

/// A warning that is logged once for each label, or for each place in the caller's source.
#[derive(PartialEq, Eq, Hash)]
enum Warning {
    TightTtl(Label),
    ShortenedTtl(Label),
    IgnoredWait(&'static Location<'static>),
}

impl History {
    pub(crate) fn record_hold(&mut self, label: &'static str, held: Duration) {
        self.holds.entry(label).or_default().record(held);
    }

    pub(crate) fn record_attempt(&mut self, took: Duration) {
        self.attempts.record(took);
    }

    /// Returns a TTL that covers this label's recent hold times and the nodes' latency. `None` if there are too few
    /// samples.
    pub(crate) fn ttl(&self, label: Label) -> Option<Duration> {
        let for_holds = whole_seconds(ttl_for_hold(self.holds.get(label?)?.p99()?));
        Some(for_holds.max(ttl_for_round_trip(self.attempts.p99()?)))
    }

    /// Records the warning that another client uses a different `limit` for the semaphore `key`. Returns `true` the
    /// first time, when the caller should log it.
    pub(crate) fn mark_other_limit(&mut self, key: &Arc<str>, limit: u16) -> bool {
        if self.limit_warnings.len() == MAX_LIMIT_WARNINGS {
            self.limit_warnings.clear();
        }
        self.limit_warnings.insert((key.clone(), limit))
    }

    /// Records the warning that this label's TTL was shortened to the guard window. Returns `true` the first time, when the
    /// caller should log it.
    pub(crate) fn mark_shortened(&mut self, label: Label) -> bool {
        self.warnings.insert(Warning::ShortenedTtl(label))
    }

    /// Records the warning that the request from this place in the source has a wait without effect. Returns `true` the first time.
    pub(crate) fn mark_ignored_wait(&mut self, location: &'static Location<'static>) -> bool {
        self.warnings.insert(Warning::IgnoredWait(location))
    }

    /// Records the warning that a lock with this label was held for most of its TTL without renewal. Returns `true` the
    /// first time, when the caller should log it.
    pub(crate) fn mark_tight_ttl_warned(&mut self, label: Label) -> bool {
        self.warnings.insert(Warning::TightTtl(label))
    }

    /// Records this warning. Returns `true` at most once a minute, when the caller should log it.
    pub(crate) fn mark_due(&mut self, warning: Recurring, now: Instant) -> bool {
        let last = self.last_logged.get(&warning);
        let is_due = last.is_none_or(|last| now >= *last + RECURRING_WARNING_INTERVAL);
        if is_due {
            self.last_logged.insert(warning, now);
        }
        is_due
    }
}
