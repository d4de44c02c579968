//! How long one manager's holds and attempts have taken lately, and what it has warned of.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::protocol::ttl::{Recent, ttl_for_hold, ttl_for_round_trip, whole_seconds};
use crate::sys::metrics::Label;

/// Most semaphores whose warnings are remembered.
const MOST_WARNINGS: usize = 1_000;

#[derive(Default)]
pub(crate) struct History {
    holds: BTreeMap<&'static str, Recent>,
    /// Includes attempts that timed out, so that a TTL that is too short for the nodes corrects itself.
    attempts: Recent,
    warned: BTreeSet<Label>,
    shortened: BTreeSet<Label>,
    other_limits: BTreeSet<(Arc<str>, u16)>,
}

impl History {
    pub(crate) fn record_hold(&mut self, label: &'static str, held: Duration) {
        self.holds.entry(label).or_default().record(held);
    }

    pub(crate) fn record_attempt(&mut self, took: Duration) {
        self.attempts.record(took);
    }

    /// Returns the TTL that suits this label's holds and the nodes. `None` if too few holds are known.
    pub(crate) fn ttl(&self, label: Label) -> Option<Duration> {
        let for_holds = whole_seconds(ttl_for_hold(self.holds.get(label?)?.p99()?));
        Some(for_holds.max(ttl_for_round_trip(self.attempts.p99()?)))
    }

    /// Records a warning that another client gives a semaphore this limit. Returns whether it is the first one.
    pub(crate) fn mark_other_limit(&mut self, key: &Arc<str>, limit: u16) -> bool {
        if self.other_limits.len() == MOST_WARNINGS {
            self.other_limits.clear();
        }
        self.other_limits.insert((key.clone(), limit))
    }

    /// Records a warning that the guard window has shortened this label's TTL. Returns whether it is the first one.
    pub(crate) fn mark_shortened(&mut self, label: Label) -> bool {
        self.shortened.insert(label)
    }

    /// Records a warning about this label's TTL. Returns whether it is the first one.
    pub(crate) fn mark_warned(&mut self, label: Label) -> bool {
        self.warned.insert(label)
    }
}
