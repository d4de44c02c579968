//! The time type of the node state machine.

use std::ops::Add;
use std::time::Duration;

/// A point in time, measured from the client's start. It keeps running while the machine is suspended, as the servers' clocks do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Uptime(pub(crate) Duration);

impl Uptime {
    /// Returns the time since `earlier`, or zero if `earlier` is in fact later.
    pub(crate) fn since(self, earlier: Uptime) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

impl Add<Duration> for Uptime {
    type Output = Uptime;

    fn add(self, duration: Duration) -> Uptime {
        Uptime(self.0.saturating_add(duration))
    }
}
