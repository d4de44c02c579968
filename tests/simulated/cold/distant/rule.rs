//! How long a call may take beyond its limit (D2, D3). Times are in milliseconds.

use super::run::Run;

/// A node that hangs counts as down after this time: the default connect timeout, and the longest heartbeat period.
pub(super) const TIME_TO_NOTICE: u64 = 5_000;
const EXTRA_TIME: u64 = 2_000;
const EXTRA_TIME_ROUND_TRIPS: u64 = 8;
/// Two attempts may be in flight outside of the extra time: at the limit, and at the extra time's end. Each may need the script after a
/// plain `SET`, a tie-break, and a second round for its fencing token.
const ROUND_TRIPS_IN_FLIGHT: u64 = 12;

/// Returns by how much a call may exceed its limit. `may_hang` tells whether a node may hang that the client does not know to be down.
pub(super) fn longest_overrun(run: &Run, may_hang: bool) -> u64 {
    let timeout = run.layout.timeout();
    let extra_time = timeout.min(EXTRA_TIME + EXTRA_TIME_ROUND_TRIPS * run.slowest_reply);
    let for_hung_node = if may_hang { timeout.min(TIME_TO_NOTICE) } else { 0 };
    // A multi-lock takes the partitions one after another (C7).
    let round_trips = ROUND_TRIPS_IN_FLIGHT + run.layout.partitions.unwrap_or(0) as u64;
    extra_time + for_hung_node + round_trips * run.slowest_reply
}
