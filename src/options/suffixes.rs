//! The ends of keys that are not locks.

/// The end of a counter's key (`src/redis/scripts/lock.lua`).
pub(crate) const COUNTER_SUFFIX: &str = "#fence";
/// The end of the key of a node's record, after the prefix.
pub(crate) const RECORD_SUFFIX: &str = "#node";
/// The end of the key of the lists of nodes in use, after the prefix.
pub(crate) const VIEWS_SUFFIX: &str = "#views";
/// The end of the key of a node's set record, after the prefix. It ends in `#views`, so earlier versions do not list it as a lock.
pub(crate) const SET_SUFFIX: &str = "#set#views";
/// The end of the key of a cluster's number of partitions, after the prefix and a home slot's tag.
pub(crate) const PARTITIONS_SUFFIX: &str = "#partitions#views";
/// The end of the keys that describe clients.
pub(crate) const CLIENT_SUFFIX: &str = "#client";
/// The end of the key that tells until when a resource's work counts as done (`lock.lua`).
pub(crate) const DONE_SUFFIX: &str = "#done";
/// The end of the key of a leader's term (`lock.lua`).
pub(crate) const TERM_SUFFIX: &str = "#term";
/// The end of the keys that are written to see whether a node accepts writes.
pub(crate) const PROBE_SUFFIX: &str = "#probe";
/// Ends that a lock's key must not have. Version 0.1 uses the last one.
pub(super) const RESERVED: [&str; 8] = [
    TERM_SUFFIX,
    COUNTER_SUFFIX,
    DONE_SUFFIX,
    RECORD_SUFFIX,
    VIEWS_SUFFIX,
    CLIENT_SUFFIX,
    PROBE_SUFFIX,
    "#memory",
];

/// Returns what the keys with this end are for.
pub(super) fn reserved_for(suffix: &str) -> &'static str {
    match suffix {
        COUNTER_SUFFIX => "fencing counters",
        TERM_SUFFIX => "the terms of leaders",
        DONE_SUFFIX => "periods that are done",
        _ => "records and checks of nodes and clients",
    }
}
