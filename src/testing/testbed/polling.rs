//! Paces the loops that wait for another process.

use std::time::Duration;

const SHORTEST_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_PAUSE: Duration = Duration::from_millis(100);

/// Returns the pause before the next poll. It grows with the wait, because on a busy machine, polling takes the processors
/// from the process that is awaited.
pub(super) fn pause(waited: Duration) -> Duration {
    (waited / 3).clamp(SHORTEST_PAUSE, LONGEST_PAUSE)
}
