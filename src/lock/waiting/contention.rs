//! Whether an acquire is likely enough to be refused that it should begin with the script (W10).

use std::sync::Arc;
use std::time::Duration;

/// The share of meetings is a moving average over about this many releases.
const REMEMBERED_RELEASES: u8 = 16;
/// How many meetings may await their releases. Acquires that time out have none.
const MOST_OPEN_MEETINGS: u8 = 32;
const REMEMBERED_BUSY_LOCKS: usize = 8;
/// What the script costs for a free lock beyond plain commands, as a time to compare with round trips.
const COST_OF_SCRIPT: Duration = Duration::from_micros(300);
/// From this share on, the refused plain commands cost the nodes more than the needless scripts would, at any distance.
const BREAK_EVEN_SHARE: f32 = 0.75;
/// A needless script costs less than a needless round trip, so nodes at an unknown distance count as far.
const ASSUMED_ROUND_TRIP: Duration = Duration::from_millis(10);

/// How often a client meets other clients, and on which locks.
#[derive(Default)]
pub(super) struct Contention {
    /// The share of the released leases that have met others.
    share: f32,
    /// How many releases the share stands for.
    releases: u8,
    /// The meetings that no release has added to the share yet.
    open_meetings: u8,
    /// The keys for which this client has last waited behind other waiters. Plain commands would overtake such waiters.
    busy_locks: Vec<Arc<str>>,
    /// The round trip to a quorum at the last refusal, or else at the first grant, if the nodes have told it.
    pub(super) round_trip: Option<Duration>,
}

impl Contention {
    /// Records a refusal, or a release that has found waiters. An acquire's further refusals are not `new`.
    pub(super) fn met_others(&mut self, is_new: bool) {
        self.open_meetings = (self.open_meetings + u8::from(is_new)).clamp(1, MOST_OPEN_MEETINGS);
    }

    pub(super) fn waited_behind_others(&mut self, key: &Arc<str>) {
        if !self.busy_locks.contains(key) {
            self.busy_locks.insert(0, key.clone());
            self.busy_locks.truncate(REMEMBERED_BUSY_LOCKS);
        }
    }

    /// Returns whether the lock is busy, or refusals would cost more than the script does.
    pub(super) fn expects_others(&self, key: &Arc<str>) -> bool {
        let share = (0..self.open_meetings).fold(self.share, |share, _| self.with_sample(share, true));
        let round_trip = self.round_trip.unwrap_or(ASSUMED_ROUND_TRIP);
        share >= BREAK_EVEN_SHARE
            || share * round_trip.as_secs_f32() >= COST_OF_SCRIPT.as_secs_f32()
            || self.busy_locks.contains(key)
    }

    /// Counts a release. Returns whether others are expected to wait for it.
    pub(super) fn count_release(&mut self, key: &Arc<str>, has_seen_others: bool) -> bool {
        let expects_others = has_seen_others || self.expects_others(key);
        self.share = self.with_sample(self.share, self.open_meetings > 0);
        self.releases = (self.releases + 1).min(REMEMBERED_RELEASES - 1);
        self.open_meetings = self.open_meetings.saturating_sub(1);
        if !has_seen_others {
            self.busy_locks.retain(|busy| busy != key);
        }
        expects_others
    }

    fn with_sample(&self, share: f32, has_met: bool) -> f32 {
        share + (f32::from(has_met) - share) / f32::from(self.releases + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a client that has met nobody for a while.
    fn at_distance(micros: u64) -> Contention {
        Contention {
            releases: REMEMBERED_RELEASES - 1,
            round_trip: Some(Duration::from_micros(micros)),
            ..Contention::default()
        }
    }

    /// Returns the percentage of acquires that begin with the script, if one in `period` meets others.
    fn scripted(period: usize, round_trip_micros: u64) -> usize {
        let mut contention = at_distance(round_trip_micros);
        let key = "job".into();
        let mut scripted = 0;
        for acquire in 0..1_100 {
            scripted += usize::from(acquire >= 100 && contention.expects_others(&key));
            if acquire % period == 0 {
                contention.met_others(true);
            }
            contention.count_release(&key, false);
        }
        scripted / 10
    }

    #[test]
    fn the_choice_follows_the_share_and_the_distance() {
        assert_eq!([1, 2, 10].map(|period| scripted(period, 100)), [100, 0, 0]);
        assert_eq!([1, 2, 10].map(|period| scripted(period, 7_000)), [100, 100, 100]);
        assert_eq!(scripted(1_000, 27_000), 2);
    }

    #[test]
    fn each_refusal_of_a_burst_counts() {
        let mut contention = at_distance(100);
        let key = "job".into();
        for _ in 0..32 {
            contention.met_others(true);
        }
        assert!((0..32).all(|_| contention.count_release(&key, false)));
        assert!(contention.expects_others(&key));
    }

    #[test]
    fn a_busy_lock_is_remembered_among_free_ones_until_it_is_free() {
        let mut contention = at_distance(100);
        let [busy, free] = ["busy", "free"].map(Arc::from);
        contention.waited_behind_others(&busy);
        contention.count_release(&busy, true);
        assert!((0..1_000).all(|_| !contention.count_release(&free, false)));
        assert!(contention.count_release(&busy, false));
        assert!(!contention.expects_others(&busy));
    }
}
