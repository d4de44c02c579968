//! Checks that a node had evicted no keys when it granted or repaired a lock (M2, A10).
//!
//! `INFO stats` follows the writes as a plain command. That also holds for a call of the lock script, because some services refuse
//! `INFO` in a script.

use crate::redis::scripts::lock::Item;
use crate::redis::wire::resp::Value;

pub(crate) const INFO_STATS: &[u8] = b"*2\r\n$4\r\nINFO\r\n$5\r\nstats\r\n";

/// Returns the count of evicted keys that the node must still have, if the request depends on that.
pub(crate) fn expected_evictions(item: &Item<'_>) -> Option<u64> {
    item.guarded().and(item.guard.evictions)
}

/// Returns whether [`INFO_STATS`] must follow these requests.
pub(crate) fn needs_info<'a>(mut items: impl Iterator<Item = Item<'a>>) -> bool {
    items.any(|item| expected_evictions(&item).is_some())
}

/// Reads the count of evicted keys from the reply to [`INFO_STATS`]. `None` if the command has failed.
pub(crate) fn evicted_keys(info: &Value) -> Option<u64> {
    let (_, behind) = info.as_str()?.split_once("\nevicted_keys:")?;
    behind.lines().next()?.parse().ok()
}
