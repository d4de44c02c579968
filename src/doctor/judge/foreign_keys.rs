//! Checks whether the keys of other programs slow down a node's scans.

use super::facts::NodeFacts;
use crate::redis::connection::probe::finding::Finding;

/// A scan over this many keys takes some 400 round trips.
pub(crate) const MANY_FOREIGN_KEYS: u64 = 100_000;

/// Locks are as fast as on an empty node, so `--strict` does not demand the remedy.
pub(super) fn judge(node: &NodeFacts) -> Option<Finding> {
    let keys = node
        .server
        .as_ref()
        .ok()?
        .foreign_keys
        .filter(|keys| *keys >= MANY_FOREIGN_KEYS)?;
    let seen = format!(
        "about {} keys are outside the key prefix: they slow down init, the exporter, and every listing of locks, marks or clients",
        keys - keys % 10_000
    );
    let remedy = if node.is_slot {
        "give the locks servers of their own"
    } else {
        "give the locks a database of their own, with a path such as /1 in the URL"
    };
    let advice =
        format!("{remedy}. Stop all clients before you change their URLs; completion marks stay behind");
    Some(Finding {
        is_optional: true,
        ..Finding::warning("many_foreign_keys", seen, advice)
    })
}
