//! Estimates a node's clock from the timestamps in its replies, and detects when that clock jumps.
//!
//! The client needs the estimate to give each request a deadline in the node's time, after which the node rejects the request (A9). As in
//! Cristian's algorithm, a reply bounds the *offset*, `node clock - local clock`: the node read its clock after the request was sent and
//! before the reply arrived. All times are in microseconds. Local times count from an arbitrary fixed point.

/// The assumed maximum rate difference between the node's clock and the local clock, in parts per million. The estimate widens at this rate
/// between samples. Ordinary quartz oscillators stay below 100.
const ASSUMED_DRIFT_PPM: i64 = 500;

/// The largest rate difference between the two clocks, in per cent, that counts as drift and not as a jump. Leases
/// allow for the same drift.
const DRIFT_PERCENT: i64 = 1;
/// A change of the clock offset must exceed the allowed drift by this many microseconds to count as a jump.
const MIN_JUMP_MICROS: i64 = 2_000;
/// How long the baseline for jump detection is kept, in microseconds. Comparing only consecutive samples would miss a
/// clock that moves in many small jumps.
const BASELINE_LIFETIME_MICROS: i64 = 1_000_000;

/// An estimate of one node's clock. At the local time `at`, the offset `node clock - local clock` was between `low` and
/// `high`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NodeClock {
    low: i64,
    high: i64,
    at: i64,
    /// A wider interval for the offset, used only to detect jumps. It stays correct even if the clocks drift apart by `DRIFT_PERCENT`.
    bounds: Interval,
    /// An earlier value of `bounds`. New samples are compared with it to detect clock jumps.
    baseline: Interval,
}

/// Lower and upper bounds on the clock offset, valid at the local time `at`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Interval {
    low: i64,
    high: i64,
    at: i64,
}

impl NodeClock {
    /// Returns the estimate from a single sample: the node's clock showed `node` at some moment between the local times
    /// `sent` and `received`.
    pub(crate) fn new(sent: i64, received: i64, node: i64) -> Self {
        let low = node.saturating_sub(received);
        let high = node.saturating_sub(sent);
        let at = received;
        // The node read its clock up to one round trip before the reply arrived, and the clocks may have drifted since.
        let drift = drift(received.saturating_sub(sent));
        let bounds = Interval {
            low: low.saturating_sub(drift),
            high: high.saturating_add(drift),
            at,
        };
        NodeClock {
            low,
            high,
            at,
            bounds,
            baseline: bounds,
        }
    }

    /// Updates the estimate with another sample. The sample narrows the interval, or replaces it if the two do not
    /// overlap.
    ///
    /// If the node's clock has jumped, returns an upper bound on the jump in microseconds, which is negative for a
    /// backward jump. Returns `None` if drift explains the sample.
    pub(crate) fn observe(&mut self, sent: i64, received: i64, node: i64) -> Option<i64> {
        let sample = NodeClock::new(sent, received, node);
        let jump = self.baseline.jump_to(&sample.bounds);
        self.narrow(sample, received);
        self.bounds = self.bounds.narrowed(&sample.bounds);
        if jump.is_some() || received.saturating_sub(self.baseline.at) >= BASELINE_LIFETIME_MICROS {
            self.baseline = self.bounds;
        }
        jump
    }

    /// Intersects the offset interval with the sample's, or restarts from the sample if the two do not overlap.
    fn narrow(&mut self, sample: NodeClock, received: i64) {
        let slack = self.drift_since_sample(received);
        let low = sample.low.max(self.low.saturating_sub(slack));
        let high = sample.high.min(self.high.saturating_add(slack));
        *self = if low <= high {
            NodeClock {
                low,
                high,
                at: received.max(self.at),
                ..*self
            }
        } else {
            NodeClock {
                bounds: self.bounds,
                baseline: self.baseline,
                ..sample
            }
        };
    }

    /// Returns the latest time that the node's clock can show at the local time `local`.
    pub(crate) fn latest(&self, local: i64) -> i64 {
        local
            .saturating_add(self.high)
            .saturating_add(self.drift_since_sample(local))
    }

    /// Returns how far the node's clock can be behind [`latest`](Self::latest) at the local time `local`.
    pub(crate) fn uncertainty(&self, local: i64) -> i64 {
        let width = self.high.saturating_sub(self.low);
        width.saturating_add(self.drift_since_sample(local).saturating_mul(2))
    }

    /// Returns the best guess for the node's clock at the local time `local`, using the middle of the offset interval.
    pub(crate) fn estimate(&self, local: i64) -> i64 {
        local
            .saturating_add(self.low)
            .saturating_add(self.high.saturating_sub(self.low) / 2)
    }

    /// Returns how far the offset may have moved between the last sample and the local time `local`.
    fn drift_since_sample(&self, local: i64) -> i64 {
        local
            .saturating_sub(self.at)
            .max(0)
            .saturating_mul(ASSUMED_DRIFT_PPM)
            / 1_000_000
    }
}

impl Interval {
    /// Returns the intersection of the two intervals, allowing for drift between them. Returns the sample if they do
    /// not overlap.
    fn narrowed(&self, sample: &Interval) -> Interval {
        let drift = drift(sample.at.saturating_sub(self.at));
        let low = sample.low.max(self.low.saturating_sub(drift));
        let high = sample.high.min(self.high.saturating_add(drift));
        let at = sample.at.max(self.at);
        if low <= high {
            Interval { low, high, at }
        } else {
            *sample
        }
    }

    /// Returns an upper bound on how far the offset between the node's clock and the client's has jumped. `self` is the range of
    /// offsets known so far, and `sample` is a newer measurement. `None` if ordinary drift explains the difference.
    fn jump_to(&self, sample: &Interval) -> Option<i64> {
        let slack = drift(sample.at.saturating_sub(self.at)).saturating_add(MIN_JUMP_MICROS);
        let has_jumped_forward = sample.low > self.high.saturating_add(slack);
        let has_jumped_backward = sample.high < self.low.saturating_sub(slack);
        if has_jumped_forward || has_jumped_backward {
            Some(sample.high.saturating_sub(self.low))
        } else {
            None
        }
    }
}

/// Returns the largest drift that is allowed over `elapsed` microseconds.
fn drift(elapsed: i64) -> i64 {
    elapsed.max(0).saturating_mul(DRIFT_PERCENT) / 100
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000;

    #[test]
    fn latest_is_an_upper_bound() {
        // The node is 7 s ahead; it reads its clock anywhere between send and receive.
        for delay in 0..=10 {
            let mut clock = NodeClock::new(100, 110, 100 + delay + 7 * SECOND);
            for round in 1..50 {
                let sent = round * 1_000;
                clock.observe(sent, sent + 10, sent + (delay + round) % 11 + 7 * SECOND);
                let now = sent + 500;
                assert!(clock.latest(now) >= now + 7 * SECOND);
                assert!(clock.latest(now) <= now + 7 * SECOND + 11);
                assert!(clock.latest(now) - clock.uncertainty(now) <= now + 7 * SECOND);
            }
        }
    }

    #[test]
    fn slow_reply_does_not_widen_estimate() {
        let mut clock = NodeClock::new(0, 1_000, 500);
        clock.observe(2_000, 2_010, 2_005);
        let tight = clock;
        clock.observe(3_000, 9_000, 8_999);
        assert!(clock.high - clock.low <= tight.high - tight.low + 8);
    }

    #[test]
    fn jump_resets_estimate() {
        for jump in [-3_600 * SECOND, 3_600 * SECOND] {
            let mut clock = NodeClock::new(0, 10, 5);
            let step = clock.observe(SECOND, SECOND + 10, SECOND + 5 + jump).unwrap();
            assert!((step - jump).abs() < 100, "jump {jump}, seen as {step}");
            let now = 2 * SECOND;
            assert!((clock.latest(now) - (now + jump)).abs() < 1_000, "jump {jump}");
        }
    }

    #[test]
    fn drift_is_not_a_jump_at_any_sample_rate() {
        // The node is faster by 0.9 %, then by 10 %.
        for (percent, steps) in [(9, false), (100, true)] {
            for every in [1_000, 50_000, 3 * SECOND] {
                let mut clock = NodeClock::new(0, 10, 5);
                let mut stepped = 0;
                for round in 1..5_000 {
                    let now = round * every;
                    stepped += clock
                        .observe(now, now + 10, now + 5 + now * percent / 1_000)
                        .unwrap_or(0);
                }
                assert_eq!(
                    stepped > 0,
                    steps,
                    "{percent} per mille, every {every} us: {stepped}"
                );
            }
        }
    }

    #[test]
    fn drift_is_not_a_jump_at_any_latency() {
        let mut state = 7_i64;
        let mut random_below = |most: i64| {
            state = (state * 1_103_515_245 + 12_345) & 0x7fff_ffff;
            state % most
        };
        for (drift, slowest) in [
            (4_000, 12_000),
            (-4_000, 12_000),
            (9_000, 30_000),
            (-9_000, 200_000),
        ] {
            for _ in 0..200 {
                let mut clock = NodeClock::new(0, 10, 5);
                let mut now = 10;
                for _ in 0..100 {
                    let sent = now + random_below(200_000);
                    let read = sent + random_below(slowest);
                    now = read + random_below(slowest);
                    let step = clock.observe(sent, now, read + read * drift / 1_000_000);
                    assert_eq!(
                        step, None,
                        "{drift} millionths, answers in up to {slowest} us each way"
                    );
                }
            }
        }
    }

    #[test]
    fn slow_reply_is_not_a_jump() {
        let mut clock = NodeClock::new(0, 10, 5);
        assert_eq!(clock.observe(SECOND, 6 * SECOND, 6 * SECOND), None);
        assert_eq!(clock.observe(7 * SECOND, 12 * SECOND, 7 * SECOND), None);
    }

    /// Slow replies keep the estimate imprecise while drift accumulates. The next fast reply must not look like a jump.
    #[test]
    fn drift_is_not_a_jump_after_slow_replies() {
        for per_mille in [-9, 9] {
            for delay in 0..=10 {
                let node = |now: i64| now + now * per_mille / 1_000;
                let mut clock = NodeClock::new(0, 10, node(5));
                for second in 1..=60 {
                    let (sent, received) = (second * SECOND, second * SECOND + SECOND * 9 / 10);
                    let read = sent + (received - sent) * delay / 10;
                    assert_eq!(clock.observe(sent, received, node(read)), None);
                }
                let now = 61 * SECOND;
                assert_eq!(
                    clock.observe(now, now + 10, node(now + 5)),
                    None,
                    "{per_mille} per mille, {delay}"
                );
            }
        }
    }

    #[test]
    fn estimate_widens_with_age() {
        let clock = NodeClock::new(0, 0, 0);
        assert_eq!(clock.latest(60 * SECOND), 60 * SECOND + 30_000);
        assert_eq!(clock.latest(-5), -5, "asking about the past widens nothing");
    }

    #[test]
    fn extremes_saturate() {
        let mut clock = NodeClock::new(i64::MIN, i64::MAX, i64::MAX);
        clock.observe(i64::MAX, i64::MIN, i64::MIN);
        let _ = clock.latest(i64::MAX);
    }
}
