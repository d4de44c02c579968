//! Finds the keys that matter to an inspected lock, and when they expire.

use std::time::Duration;

use quorlock::cli::{self, InspectionExt};
use quorlock::{Inspection, KeyState, KeyValue, LockStatus};

/// Returns the time until the lock ends unless it is renewed. `None` if there is no key, or one never
/// expires. Unlike [`Inspection::remaining`], this ignores other owners' stale keys while the lock is held.
pub(crate) fn time_until_expiry(lock: &Inspection) -> Option<Duration> {
    let keys = relevant_keys(lock);
    if keys.iter().any(|key| key.is_endless()) {
        return None;
    }
    let longest = keys.iter().filter_map(|key| key.remaining).max()?;
    // A key of readers or permits lasts as long as its last entry, which may be stale.
    let last_holder = lock.holding_sharers().map(|sharer| sharer.remaining).max();
    Some(last_holder.map_or(longest, |last_holder| last_holder.min(longest)))
}

/// Returns the holders' keys if the lock is held, and otherwise all keys.
pub(crate) fn relevant_keys(lock: &Inspection) -> Vec<&KeyState> {
    let holders = lock.holders();
    let is_relevant = |key: &&KeyState| match lock.status {
        LockStatus::Held => cli::holders(&key.value)
            .iter()
            .any(|claim| holders.contains(claim)),
        _ => key.value != KeyValue::Free,
    };
    lock.nodes
        .iter()
        .flat_map(|node| &node.key)
        .filter(is_relevant)
        .collect()
}
