//! The clock of a simulated server, which may be offset from the true time and run at the wrong rate.

/// All times are in microseconds.
#[derive(Clone, Debug)]
pub(crate) struct Clock {
    /// The reading at the start of the run, since 1970. Changing it makes the clock jump.
    pub(super) base: i64,
    /// How much faster than the true time the clock runs, in parts per million. Negative for a slow clock.
    pub(super) ppm: i64,
    /// Limits the accumulated drift: at this distance from the true time, the drift reverses, as when NTP slews a clock.
    /// With `None`, the drift accumulates for the whole run.
    pub(super) max_drift: Option<i64>,
}

impl Clock {
    /// Returns the reading `now` milliseconds of true time after the start of the run.
    pub(super) fn read(&self, now: u64) -> i64 {
        let now = now as i64;
        let linear = now * self.ppm / 1_000;
        let drift = match self.max_drift {
            None => linear,
            // A triangle wave between `-max` and `max` that starts at zero.
            Some(max) => max - ((linear + max).rem_euclid(4 * max) - 2 * max).abs(),
        };
        self.base + now * 1_000 + drift
    }
}

#[test]
fn drift_reverses_at_its_limit() {
    let clock = Clock {
        base: 0,
        ppm: 10_000,
        max_drift: Some(5_000),
    };
    let drift = [0, 100, 500, 600, 1_500, 2_000].map(|now| clock.read(now) - now as i64 * 1_000);
    assert_eq!(drift, [0, 1_000, 5_000, 4_000, -5_000, 0]);
}
