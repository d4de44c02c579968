//! Formats the waiting times in the messages of faults.

use std::time::Duration;

/// Formats a duration for a message, rounded up to a tenth of a second.
pub(super) fn seconds(duration: Duration) -> humantime::FormattedDuration {
    let tenths = u64::try_from(duration.as_millis())
        .unwrap_or(u64::MAX)
        .div_ceil(100);
    humantime::format_duration(Duration::from_millis(tenths.saturating_mul(100)))
}
