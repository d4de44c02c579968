//! How long a heartbeat waits for slow nodes (M3).
//!
//! A heartbeat decides about all nodes at once, so a slow node delays the others, whose votes expire meanwhile. A minority therefore gets
//! only the time that the others can spare. If the quorum needs the slow nodes, they get the whole heartbeat period, after which their
//! replies would be too old to count.

use std::time::Duration;

use tokio::time::Instant;

use crate::protocol::timeouts::MIN_HEARTBEAT_TIMEOUT;

/// How long a heartbeat waits at least for each node, if the heartbeat period has its maximum length. An idle client sends heartbeats so
/// rarely that a longer wait for a slow node would let the other nodes' votes expire.
const USUAL_TIMEOUT: Duration = Duration::from_secs(1);
/// In percent of the period: the longest heartbeat after which the next one still has time.
const LONGEST_HEARTBEAT: u32 = 40;
/// In percent of the period: the age of the previous heartbeat by which this one must end. The rest is a margin for a busy machine.
const OLDEST_HEARTBEAT: u32 = 85;

/// The time limits of one heartbeat.
#[derive(Clone, Copy)]
pub(super) struct TimeLimits {
    period: Duration,
    /// Until when the other nodes' votes allow waiting for a minority.
    spare_until: Instant,
}

impl TimeLimits {
    pub(super) fn new(period: Duration, started: Instant, previous: Option<Instant>) -> TimeLimits {
        let longest = started + period * LONGEST_HEARTBEAT / 100;
        TimeLimits {
            period,
            spare_until: previous.map_or(started, |previous| {
                longest.min(previous + period * OLDEST_HEARTBEAT / 100)
            }),
        }
    }

    /// Returns the timeout of requests that were `sent` to nodes which a quorum needs, or else to a minority. `others_took` is how long
    /// the other nodes have taken.
    pub(super) fn timeout(&self, sent: Instant, is_needed: bool, others_took: Duration) -> Duration {
        if is_needed {
            return self.period;
        }
        (self.period / 4)
            .clamp(MIN_HEARTBEAT_TIMEOUT, USUAL_TIMEOUT)
            .max(self.spare_until.saturating_duration_since(sent))
            // Nodes that are all slow do not answer at the same moment.
            .max(others_took + others_took / 4)
    }
}
