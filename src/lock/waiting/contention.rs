//! Whether an acquire is likely enough to be refused that it should begin with the script (W10).

use std::time::Duration;

/// The share of meetings is a moving average over about this many releases.
const REMEMBERED_RELEASES: u8 = 16;
/// What the script costs for a free lock beyond plain commands, as a time to compare with round trips.
const COST_OF_SCRIPT: Duration = Duration::from_micros(300);
/// From this share on, the refused plain commands cost the nodes more than the needless scripts would, at any distance.
const BREAK_EVEN_SHARE: f32 = 0.75;
/// A needless script costs less than a needless round trip, so nodes at an unknown distance count as far.
const ASSUMED_ROUND_TRIP: Duration = Duration::from_millis(10);

/// How often a client meets other clients, on any lock.
#[derive(Default)]
pub(super) struct Contention {
    /// The share of the releases that a meeting has preceded.
    share: f32,
    /// How many releases the share stands for.
    releases: u8,
    has_met_since_release: bool,
    /// The round trip to a quorum at the last refusal, if the nodes have told it.
    pub(super) round_trip: Option<Duration>,
}

impl Contention {
    /// Records a refusal, or a release that has found waiters.
    pub(super) fn met_others(&mut self) {
        self.has_met_since_release = true;
    }

    /// Returns whether refusals would cost more than the script does.
    pub(super) fn expects_others(&self) -> bool {
        let share = self.share.max(self.share_after_release());
        let round_trip = self.round_trip.unwrap_or(ASSUMED_ROUND_TRIP);
        share >= BREAK_EVEN_SHARE || share * round_trip.as_secs_f32() >= COST_OF_SCRIPT.as_secs_f32()
    }

    /// Counts a release. Returns whether others are expected to wait for it.
    pub(super) fn count_release(&mut self) -> bool {
        let expects_others = self.expects_others();
        self.share = self.share_after_release();
        self.releases = (self.releases + 1).min(REMEMBERED_RELEASES - 1);
        self.has_met_since_release = false;
        expects_others
    }

    fn share_after_release(&self) -> f32 {
        self.share + (f32::from(self.has_met_since_release) - self.share) / f32::from(self.releases + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the percentage of acquires that begin with the script, if one in `period` meets others.
    fn scripted(period: usize, round_trip_micros: u64) -> usize {
        let mut contention = Contention::default();
        let mut scripted = 0;
        for acquire in 0..1_100 {
            scripted += usize::from(acquire >= 100 && contention.expects_others());
            if acquire % period == 0 {
                contention.met_others();
                contention.round_trip = Some(Duration::from_micros(round_trip_micros));
            }
            contention.count_release();
        }
        scripted / 10
    }

    #[test]
    fn the_choice_follows_the_share_and_the_distance() {
        assert_eq!([1, 2, 10].map(|period| scripted(period, 100)), [100, 0, 0]);
        assert_eq!([1, 2, 10].map(|period| scripted(period, 7_000)), [100, 100, 100]);
        assert_eq!(scripted(1_000, 27_000), 2);
    }
}
