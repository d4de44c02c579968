//! How large a batch may be, and how many batches may be in flight on a connection (T2).
//!
//! Few batches in flight make each batch large, which saves the server's time. But a connection carries only that many batches in a
//! round trip, so a distant node needs more.

use std::time::Duration;

use crate::options::MAX_RESOURCES;

/// The maximum number of requests in one batch. It keeps a script call well below a millisecond of the server's time.
pub(super) const MAX_BATCH_SIZE: usize = 128;
const _: () = assert!(
    MAX_RESOURCES <= MAX_BATCH_SIZE,
    "a multi-lock must fit into one batch (C1)"
);
/// An idle server gets a batch of this size at once, so that it works while the other tasks make their requests.
pub(super) const EARLY_BATCH_SIZE: usize = 32;
/// One batch is executed while the next one is on its way.
pub(super) const MIN_BATCHES: usize = 2;
const MAX_BATCHES: usize = 256;
/// A round trip adds one batch for each such time, which allows 32,000 requests a second at any latency.
const TIME_PER_BATCH: Duration = Duration::from_millis(4);

/// Follows the shortest recent round trip, which shows the network latency. Longer ones also include the wait for a busy server.
#[derive(Default)]
pub(super) struct RoundTrips {
    /// The shortest round trip before the last heartbeat, and the shortest since.
    shortest: [Option<Duration>; 2],
    latest: Option<Duration>,
}

impl RoundTrips {
    pub(super) fn observe(&mut self, round_trip: Duration) {
        self.latest = Some(round_trip);
        let current = &mut self.shortest[1];
        *current = Some(current.map_or(round_trip, |shortest| shortest.min(round_trip)));
    }

    pub(super) fn latest(&self) -> Option<Duration> {
        self.latest
    }

    /// Forgets the older round trips, because the latency may change. Called at each heartbeat.
    pub(super) fn age(&mut self) {
        self.shortest = [self.shortest[1], None];
    }

    pub(super) fn shortest(&self) -> Option<Duration> {
        self.shortest.into_iter().flatten().min()
    }

    pub(super) fn allowed_batches(&self) -> usize {
        batches_for(self.shortest().unwrap_or_default())
    }
}

pub(super) fn batches_for(round_trip: Duration) -> usize {
    let for_distance = round_trip.div_duration_f32(TIME_PER_BATCH) as usize;
    MIN_BATCHES.saturating_add(for_distance).min(MAX_BATCHES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follows_the_distance_and_ignores_slow_replies() {
        let mut round_trips = RoundTrips::default();
        for millis in [1, 900] {
            round_trips.observe(Duration::from_millis(millis));
        }
        assert_eq!(round_trips.allowed_batches(), MIN_BATCHES);
        for _ in 0..2 {
            round_trips.age();
            round_trips.observe(Duration::from_millis(302));
        }
        assert_eq!(round_trips.allowed_batches(), 77);
    }
}
