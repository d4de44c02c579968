//! Checks that a node had evicted no keys since the last heartbeat when it granted or repaired a lock (M2, A10). An evicted key may have
//! been another holder's lock.
//!
//! The client sends `INFO stats` as a separate command after the writes. It does so after a call of the lock script, too, because some
//! services refuse `INFO` in a script.

use crate::redis::scripts::lock::Item;
use crate::redis::wire::resp::Value;

pub(crate) const INFO_STATS: &[u8] = b"*2\r\n$4\r\nINFO\r\n$5\r\nstats\r\n";

/// Returns the `evicted_keys` count that the node must still report after this request, or `None` if the request needs no such check.
pub(crate) fn expected_evictions(item: &Item<'_>) -> Option<u64> {
    item.guarded().and(item.guard.evictions)
}

/// Returns whether [`INFO_STATS`] must follow these requests.
pub(crate) fn needs_info<'a>(mut items: impl Iterator<Item = Item<'a>>) -> bool {
    items.any(|item| expected_evictions(&item).is_some())
}

/// Reads the count of evicted keys from the reply to [`INFO_STATS`]. `None` if the command has failed.
pub(crate) fn evicted_keys(info: &Value) -> Option<u64> {
    let (_, rest) = info.as_str()?.split_once("\nevicted_keys:")?;
    rest.lines().next()?.parse().ok()
}
