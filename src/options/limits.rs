//! The upper and lower limits of settings. A value outside them is a `ConfigError`.

use std::time::Duration;

/// Longest resource name, in bytes of UTF-8.
pub const MAX_RESOURCE_BYTES: usize = 1_024;
/// Most resources in one [`lock_all`](crate::Redlock::lock_all).
// A joint attempt must fit into one batch, which a node executes without other requests in between (C1). With 256
// names, two single attempts on a free list were both refused in up to a tenth of the rounds.
pub const MAX_RESOURCES: usize = 128;
/// Longest key prefix, in bytes of UTF-8.
pub const MAX_PREFIX_BYTES: usize = 256;
/// Shortest TTL. The TTL must also exceed the allowance for clock [`Drift`](crate::Drift).
pub const MIN_TTL: Duration = Duration::from_millis(10);
/// Longest TTL: 365 days.
pub const MAX_TTL: Duration = Duration::from_hours(365 * 24);
/// Longest connect timeout: an hour.
pub const MAX_CONNECT_TIMEOUT: Duration = Duration::from_hours(1);
/// Longest [`counter_retention`](crate::LockRequest::counter_retention), except [`Duration::MAX`]: ten times [`MAX_TTL`].
pub const MAX_RETENTION: Duration = Duration::from_hours(3_650 * 24);
/// A release that keeps the key for this long leaves its expiry unchanged.
pub(crate) const BEYOND_ANY_TTL: Duration = Duration::from_hours(366 * 24);
/// Longest [`name`](crate::RedlockBuilder::name) of a client.
pub const MAX_NAME_BYTES: usize = 200;
/// Longest [`note`](crate::LockRequest::note), in bytes of UTF-8.
pub const MAX_NOTE_BYTES: usize = 1_024;
/// Longest [`head_start`](crate::LockRequest::head_start): 365 days.
pub const MAX_HEAD_START: Duration = MAX_TTL;
/// Most nodes in a set.
pub const MAX_NODES: usize = crate::protocol::quorum::MAX_LIST_NODES;
/// Shortest retention of a fencing counter, as a multiple of the TTL. The counter must outlive the leases that got
/// their tokens from it by a wide margin (F5).
pub(super) const RETENTION_IN_TTLS: u32 = 10;
/// Shortest retention of a fencing counter. An expired counter restarts from the nodes' clocks, so tokens keep
/// increasing only if the retention exceeds the skew between those clocks.
pub(super) const MIN_RETENTION: Duration = Duration::from_secs(5);
