//! The words for a time to wait, and for the restart guard. Every message about the guard is made of these.

use std::time::Duration;

use crate::protocol::ttl::whole_seconds;

/// The common causes of the restart guard. `doctor` names the rare ones, too.
pub const GUARD_CAUSES: &str = "a server start, flush or failover";

/// Formats a time to wait. It is rounded up to seconds, so that a retry after that time is never early.
pub fn seconds(wait: Duration) -> humantime::FormattedDuration {
    humantime::format_duration(whole_seconds(wait))
}

/// Says how long the restart guard lasts. `may_last_longer` is for a guard that another client can extend.
pub fn guard_pause(remaining: Duration, may_last_longer: bool) -> String {
    let bound = if may_last_longer { " at least" } else { "" };
    format!(
        "no locks for another {}{bound} (restart guard)",
        seconds(remaining)
    )
}

/// As [`guard_pause`], with the likely causes.
pub(crate) fn guard_pause_with_causes(remaining: Duration, may_last_longer: bool) -> String {
    let pause = guard_pause(remaining, may_last_longer);
    format!("{pause}, because of {GUARD_CAUSES}")
}
