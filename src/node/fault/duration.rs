//! Formats the waiting times in the messages of faults.

use std::time::Duration;

use crate::sys::millis;

/// Formats a duration for a message, rounded up to a tenth of a second.
pub(super) fn seconds(duration: Duration) -> humantime::FormattedDuration {
    let tenths = millis(duration).div_ceil(100);
    humantime::format_duration(Duration::from_millis(tenths.saturating_mul(100)))
}
