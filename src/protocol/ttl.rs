//! How long a TTL should be, for given holds and round trips.

use std::time::Duration;

/// A TTL should be so many round trips: a node has a tenth of it, and load makes answers ten times slower.
pub const ROUND_TRIPS_IN_A_TTL: u32 = 100;
/// Fewer samples say nothing about the longest ones.
const FEWEST_SAMPLES: u32 = 20;
/// With so many samples, all counts are halved, so that old samples fade.
const MOST_SAMPLES: u32 = 1_000;
/// The bound of the first bucket. Each further bucket has twice the bound of the one before.
const FIRST_BOUND: Duration = Duration::from_millis(1);
/// Enough for the longest TTL.
const BUCKETS: usize = 36;

/// Returns the TTL for work of this length without renewals: three times as long, plus two seconds.
pub(crate) fn ttl_for_hold(hold: Duration) -> Duration {
    hold.saturating_mul(3).saturating_add(Duration::from_secs(2))
}

/// Returns the shortest TTL that suits nodes with this round trip, in whole seconds.
pub fn ttl_for_round_trip(round_trip: Duration) -> Duration {
    whole_seconds(round_trip.saturating_mul(ROUND_TRIPS_IN_A_TTL))
}

/// Returns whether work of this length comes near the end of a TTL, or outlasts it.
pub(crate) fn is_tight(hold: Duration, ttl: Duration) -> bool {
    hold >= ttl / 5 * 4
}

/// Rounds up.
pub(crate) fn whole_seconds(time: Duration) -> Duration {
    Duration::from_secs(time.as_secs().saturating_add(u64::from(time.subsec_nanos() > 0)))
}

/// A histogram of recent durations. Its buckets are coarse, so that TTLs change rarely: waiters share a queue only if their TTLs are
/// equal (W1).
#[derive(Clone, Debug)]
pub(crate) struct Recent {
    counts: [u32; BUCKETS],
    total: u32,
}

impl Default for Recent {
    fn default() -> Self {
        Recent {
            counts: [0; BUCKETS],
            total: 0,
        }
    }
}

impl Recent {
    pub(crate) fn record(&mut self, sample: Duration) {
        if self.total == MOST_SAMPLES {
            self.counts.iter_mut().for_each(|count| *count /= 2);
            self.total = self.counts.iter().sum();
        }
        let bucket = bounds().position(|bound| sample <= bound);
        self.counts[bucket.unwrap_or(BUCKETS - 1)] += 1;
        self.total += 1;
    }

    /// Returns the 99th percentile, rounded up to the bound of its bucket. `None` with too few samples.
    pub(crate) fn p99(&self) -> Option<Duration> {
        let mut above = self.total;
        let (bound, _) = bounds().zip(self.counts).find(|(_, count)| {
            above -= count;
            above <= self.total / 100
        })?;
        (self.total >= FEWEST_SAMPLES).then_some(bound)
    }
}

fn bounds() -> impl Iterator<Item = Duration> {
    std::iter::successors(Some(FIRST_BOUND), |bound| Some(*bound * 2)).take(BUCKETS)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn the_percentile_ignores_outliers_and_follows_a_change() {
        let mut recent = Recent::default();
        let mut after = |times, sample| {
            (0..times).for_each(|_| recent.record(sample));
            recent.p99()
        };
        assert_eq!(after(19, 100 * MS), None);
        assert_eq!(after(479, 100 * MS), Some(128 * MS));
        assert_eq!(after(2, Duration::MAX), Some(128 * MS));
        assert_eq!(after(4, 1_000 * MS), Some(1_024 * MS));
        assert_eq!(after(4_000, 3 * MS), Some(4 * MS));
    }

    #[test]
    fn advice_is_rounded_up_and_does_not_overflow() {
        assert_eq!(ttl_for_hold(1_000 * MS), 5_000 * MS);
        assert_eq!(ttl_for_round_trip(21 * MS), 3_000 * MS);
        assert!(ttl_for_round_trip(Duration::MAX) <= ttl_for_hold(Duration::MAX));
    }
}
