//! Remembers which locks have recently needed the script, so that a busy lock does not try plain commands each time (A10).

use std::collections::btree_map::{BTreeMap, Entry};

use tokio::time::Instant;

use crate::protocol::timeouts::SCRIPT_PREFERENCE;
use crate::redis::scripts::lock::Target;
use crate::redis::scripts::table::Cell;
use crate::request::Request;

/// The cells whose locks have recently needed the script, so that their acquires go there directly. Cells stand in for the
/// locks' names, so that the size is bounded.
#[derive(Default)]
pub(super) struct ScriptedCells(BTreeMap<Cell, Preference>);

struct Preference {
    until: Instant,
    /// Whether the lock was merely held. Otherwise a check has failed, and would probably fail again.
    was_held: bool,
}

impl ScriptedCells {
    pub(super) fn insert(&mut self, target: &Target, key: &str, was_held: bool, now: Instant) {
        let until = now + SCRIPT_PREFERENCE;
        self.0.insert(target.cell(key), Preference { until, was_held });
    }

    /// Records that this client has released the lock. Its next attempt probably finds the lock free.
    pub(super) fn released(&mut self, target: &Target, key: &str) {
        if !self.0.is_empty()
            && let Entry::Occupied(entry) = self.0.entry(target.cell(key))
            && entry.get().was_held
        {
            entry.remove();
        }
    }

    pub(super) fn contains(&self, target: &Target, request: &Request) -> bool {
        // A waiter knows better whether the lock is still held.
        let applies = |preference: &Preference| !preference.was_held || request.queue_change().is_none();
        !self.0.is_empty() && self.0.get(&target.cell(&request.key)).is_some_and(applies)
    }

    pub(super) fn forget_expired(&mut self, now: Instant) {
        self.0.retain(|_, preference| now < preference.until);
    }
}
