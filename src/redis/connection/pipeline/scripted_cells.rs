//! Remembers which locks have recently needed the script, so that a busy lock does not try plain commands each time (A10).

use std::collections::BTreeMap;

use tokio::time::Instant;

use crate::protocol::timeouts::SCRIPT_PREFERENCE;
use crate::redis::scripts::lock::Target;
use crate::redis::scripts::table::Cell;

/// The cells whose locks have recently needed the script, each with the time until which its acquires go there directly. Cells stand in
/// for the locks' names, so that the size is bounded.
#[derive(Default)]
pub(super) struct ScriptedCells(BTreeMap<Cell, Instant>);

impl ScriptedCells {
    pub(super) fn insert(&mut self, target: &Target, key: &str, now: Instant) {
        self.0
            .insert(Cell::of(&target.prefix, key), now + SCRIPT_PREFERENCE);
    }

    pub(super) fn contains(&self, target: &Target, key: &str) -> bool {
        !self.0.is_empty() && self.0.contains_key(&Cell::of(&target.prefix, key))
    }

    pub(super) fn forget_expired(&mut self, now: Instant) {
        self.0.retain(|_, until| now < *until);
    }
}
