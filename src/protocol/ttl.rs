//! Recommends a TTL from how long locks are held and from the nodes' round-trip time.

use std::time::Duration;

/// A TTL should last at least this many round trips. The request timeout is a tenth of the TTL, and load can make
/// replies ten times slower.
pub const ROUND_TRIPS_IN_A_TTL: u32 = 100;
/// The minimum number of samples for estimating the 99th percentile.
const MIN_SAMPLES: u32 = 20;
/// When the histogram reaches this many samples, all counts are halved, so that old samples lose weight.
const MAX_SAMPLES: u32 = 1_000;
/// The upper bound of the histogram's first bucket. The bound doubles with each further bucket.
const FIRST_BOUND: Duration = Duration::from_millis(1);
/// The number of histogram buckets, which is enough to cover the longest allowed TTL.
const BUCKETS: usize = 36;

/// Returns a TTL that covers holding a lock for `hold` without renewals: three times as long, plus two seconds.
pub(crate) fn ttl_for_hold(hold: Duration) -> Duration {
    hold.saturating_mul(3).saturating_add(Duration::from_secs(2))
}

/// Returns the shortest TTL that suits nodes with this round trip, in whole seconds.
pub(crate) fn ttl_for_round_trip(round_trip: Duration) -> Duration {
    whole_seconds(round_trip.saturating_mul(ROUND_TRIPS_IN_A_TTL))
}

/// Names the settings that suit nodes with this round trip. A TTL above the guard window does not lengthen the
/// request timeout, so the window must then grow, too.
#[cfg(feature = "_tool")]
pub fn setting_for_round_trip(round_trip: Duration, longest_lease_ttl: Duration) -> String {
    let ttl = ttl_for_round_trip(round_trip);
    let and_window = if ttl > longest_lease_ttl {
        " and a guard window"
    } else {
        ""
    };
    format!("a TTL{and_window} of {} or more", humantime::format_duration(ttl))
}

/// Returns whether holding a lock for `hold` uses at least 80 % of the TTL.
pub(crate) fn is_tight(hold: Duration, ttl: Duration) -> bool {
    hold >= ttl / 5 * 4
}

/// Returns how long the nodes keep a holder's note and a leader's term, which must last as long as the keys. The
/// extra lease TTL covers renewals that extend the keys, but fail to store the note or the term again (H7, V2).
pub(crate) fn description_ttl(key_ttl: Duration, lease_ttl: Duration) -> Duration {
    key_ttl + lease_ttl
}

/// Rounds a duration up to whole seconds.
pub(crate) fn whole_seconds(time: Duration) -> Duration {
    Duration::from_secs(time.as_secs().saturating_add(u64::from(time.subsec_nanos() > 0)))
}

/// A histogram of recent durations, from which TTLs are derived. The buckets are coarse so that the derived TTL rarely
/// changes: waiters for a lock share a queue only if their TTLs are equal (W1).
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
        if self.total == MAX_SAMPLES {
            for count in &mut self.counts {
                *count /= 2;
            }
            self.total = self.counts.iter().sum();
        }
        debug_assert!(self.total < MAX_SAMPLES);
        self.counts[bucket(sample)] += 1;
        self.total += 1;
    }

    /// Returns the 99th percentile, rounded up to the bound of its bucket. `None` with too few samples.
    pub(crate) fn p99(&self) -> Option<Duration> {
        if self.total < MIN_SAMPLES {
            return None;
        }
        let mut above = self.total;
        let (bound, _) = bounds().zip(self.counts).find(|(_, count)| {
            above -= count;
            above <= self.total / 100
        })?;
        Some(bound)
    }
}

/// Returns the first bucket whose bound is at least `sample`, or else the last bucket.
fn bucket(sample: Duration) -> usize {
    let nanos = u64::try_from(sample.as_nanos()).unwrap_or(u64::MAX);
    let multiple = nanos.div_ceil(FIRST_BOUND.as_nanos() as u64);
    (multiple.next_power_of_two().ilog2() as usize).min(BUCKETS - 1)
}

/// Returns the upper bounds of the histogram's buckets, in ascending order.
fn bounds() -> impl Iterator<Item = Duration> {
    std::iter::successors(Some(FIRST_BOUND), |bound| Some(*bound * 2)).take(BUCKETS)
}

/// Returns whether a renewal is overdue. It is due when two thirds of the TTL are left (E2).
pub(crate) fn is_renewal_overdue(remaining: Duration, ttl: Duration) -> bool {
    remaining < ttl * 3 / 5
}

/// Returns whether a lease has so little time left that a rescue might come too late for work that blocks at
/// once (A5).
pub(crate) fn is_too_short_for_rescue(remaining: Duration, validity: Duration) -> bool {
    remaining < validity / 3
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_includes_its_bound() {
        assert_eq!((bucket(Duration::ZERO), bucket(Duration::MAX)), (0, BUCKETS - 1));
        for (number, bound) in bounds().enumerate() {
            assert_eq!(bucket(bound), number);
            assert_eq!(
                bucket(bound + Duration::from_nanos(1)),
                (number + 1).min(BUCKETS - 1)
            );
        }
    }

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn p99_ignores_outliers_and_adapts() {
        let mut recent = Recent::default();
        let mut after = |times, sample| {
            for _ in 0..times {
                recent.record(sample);
            }
            recent.p99()
        };
        assert_eq!(after(19, 100 * MS), None);
        assert_eq!(after(479, 100 * MS), Some(128 * MS));
        assert_eq!(after(2, Duration::MAX), Some(128 * MS));
        assert_eq!(after(4, 1_000 * MS), Some(1_024 * MS));
        assert_eq!(after(4_000, 3 * MS), Some(4 * MS));
    }

    #[test]
    fn recommended_ttl_rounds_up_and_saturates() {
        assert_eq!(ttl_for_hold(1_000 * MS), 5_000 * MS);
        assert_eq!(ttl_for_round_trip(21 * MS), 3_000 * MS);
        assert!(ttl_for_round_trip(Duration::MAX) <= ttl_for_hold(Duration::MAX));
    }
}
