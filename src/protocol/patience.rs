//! Learns at which age callers cancel their waiting calls, and says which calls a queue should pass over (O7).
//!
//! An overloaded FIFO queue serves only calls that are about to be cancelled. Adaptive LIFO (Ben Maurer, "Fail at Scale") serves young
//! calls instead. Here a call is passed over only for a limited time, so that patient callers are still served.
//!
//! `T` is a point in time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Add, Sub};
use std::time::Duration;

/// A series of cancellations ends after a pause of this length.
const MEMORY: Duration = Duration::from_secs(2);
const MIN_CANCELLATIONS: usize = 6;
/// How often the queue must move between a series' cancellations. Calls that are cancelled behind one holder show no overload.
const MIN_MOVES: u8 = 2;
const KEPT_AGES: usize = 16;

/// Estimates how long the callers of one queue wait before they cancel.
pub(crate) struct Patience<T> {
    last_move: Option<T>,
    last_cancellation: Option<T>,
    has_moved_since_cancellation: bool,
    moves: u8,
    /// The ages of the series' latest cancelled calls.
    ages: VecDeque<Duration>,
}

impl<T> Default for Patience<T> {
    fn default() -> Self {
        Patience {
            last_move: None,
            last_cancellation: None,
            has_moved_since_cancellation: false,
            moves: 0,
            ages: VecDeque::new(),
        }
    }
}

impl<T: Copy + Ord + Add<Duration, Output = T> + Sub<Output = Duration>> Patience<T> {
    /// Records that a call has got its turn.
    pub(crate) fn queue_moved(&mut self, now: T) {
        self.last_move = Some(now);
        self.has_moved_since_cancellation = true;
    }

    /// Records that a caller has dropped a call that began at `since`.
    pub(crate) fn cancelled(&mut self, since: T, now: T) {
        if self.last_move < Some(since) {
            // No order would have served this call.
            return;
        }
        if !self.remembers_series(now) {
            self.ages.clear();
            self.moves = 0;
        } else if self.has_moved_since_cancellation {
            self.moves = self.moves.saturating_add(1);
        }
        self.last_cancellation = Some(now);
        self.has_moved_since_cancellation = false;
        self.ages.truncate(KEPT_AGES - 1);
        self.ages.push_front(now - since);
    }

    /// Returns the age at which callers cancel, or `None` if calls must keep their order.
    ///
    /// Clients that hang up do so before the timeout, so a high age is closest to that timeout. The highest may be an outlier.
    pub(crate) fn estimate(&self, now: T) -> Option<Estimate> {
        if !self.remembers_series(now) || self.moves < MIN_MOVES || self.ages.len() < MIN_CANCELLATIONS {
            return None;
        }
        let (mut highest, mut second_highest) = (Duration::ZERO, Duration::ZERO);
        for &age in &self.ages {
            second_highest = second_highest.max(age.min(highest));
            highest = highest.max(age);
        }
        Some(Estimate {
            patience: second_highest,
        })
    }

    fn remembers_series(&self, now: T) -> bool {
        self.last_cancellation.is_some_and(|last| now < last + MEMORY)
    }
}

/// What a series of cancellations shows about the callers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Estimate {
    /// The age at which callers cancel.
    pub(crate) patience: Duration,
}

impl Estimate {
    /// Returns until when to pass over a call that began at `since`, and gives up by itself at `limit`. `None` if the call keeps its place.
    pub(crate) fn pass_over_until<T>(&self, since: T, limit: Option<T>, now: T) -> Option<T>
    where
        T: Copy + Ord + Add<Duration, Output = T>,
    {
        let patience = self.patience;
        let (from, until) = (since + patience / 4, since + patience * 5 / 4);
        // The call needs some time at the front after its return.
        let has_time = limit.is_none_or(|limit| limit > since + patience * 3 / 2);
        (has_time && (from..until).contains(&now)).then_some(until)
    }
}

/// The calls that a queue passes over, by their places `P` in that queue.
pub(crate) struct PassedOver<T, P, C> {
    calls: BTreeMap<P, (T, C)>,
    /// When each call gets its place back. That order can differ from the order of places, because the estimate changes.
    returns: BTreeSet<(T, P)>,
}

impl<T, P, C> Default for PassedOver<T, P, C> {
    fn default() -> Self {
        PassedOver {
            calls: BTreeMap::new(),
            returns: BTreeSet::new(),
        }
    }
}

impl<T: Copy + Ord, P: Copy + Ord, C> PassedOver<T, P, C> {
    pub(crate) fn len(&self) -> usize {
        self.calls.len()
    }

    pub(crate) fn insert(&mut self, place: P, call: C, until: T) {
        self.calls.insert(place, (until, call));
        self.returns.insert((until, place));
    }

    pub(crate) fn get_mut(&mut self, place: P) -> Option<&mut C> {
        self.calls.get_mut(&place).map(|(_, call)| call)
    }

    pub(crate) fn remove(&mut self, place: P) -> Option<C> {
        let (until, call) = self.calls.remove(&place)?;
        self.returns.remove(&(until, place));
        Some(call)
    }

    pub(crate) fn youngest(&self) -> Option<P> {
        self.calls.last_key_value().map(|(place, _)| *place)
    }

    pub(crate) fn next_return(&self) -> Option<T> {
        self.returns.first().map(|(until, _)| *until)
    }

    /// Returns a call that must get its place back by now. Without an `estimate` of the patience, every call must.
    pub(crate) fn due(&self, estimate: Option<Estimate>, now: T) -> Option<P> {
        if estimate.is_none() {
            return self.youngest();
        }
        let (until, place) = self.returns.first()?;
        (*until <= now).then_some(*place)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(100);

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    impl Patience<Duration> {
        fn patience_at(&self, now: Duration) -> Option<Duration> {
            Some(self.estimate(now)?.patience)
        }
    }

    /// The queue moves before each of the first `moves` cancellations.
    fn after(ages: &[u64], moves: u64) -> Patience<Duration> {
        let mut patience = Patience::default();
        for (age, number) in ages.iter().zip(0..) {
            let now = NOW - ms(ages.len() as u64 - number);
            if number < moves {
                patience.queue_moved(now);
            }
            patience.cancelled(now - ms(*age), now);
        }
        patience
    }

    #[test]
    fn only_a_recent_series_in_a_moving_queue_counts() {
        assert_eq!(after(&[1_000; 6], 3).patience_at(NOW), Some(ms(1_000)));
        assert_eq!(after(&[1_000; 6], 3).patience_at(NOW + MEMORY), None);
        assert_eq!(after(&[1_000; 5], 5).patience_at(NOW), None);
        assert_eq!(after(&[1_000; 50], 2).patience_at(NOW), None);
    }

    #[test]
    fn hang_ups_and_an_outlier_do_not_move_the_estimate() {
        let patience = after(&[1_000, 300, 1_000, 60_000, 700, 20, 5], 7);
        assert_eq!(patience.patience_at(NOW), Some(ms(1_000)));
    }

    #[test]
    fn young_calls_old_calls_and_calls_near_their_limit_keep_their_places() {
        let estimate = after(&[1_000; 6], 6).estimate(NOW).unwrap();
        for (age, limit, is_passed_over) in [
            (249, None, false),
            (250, None, true),
            (1_249, None, true),
            (1_250, None, false),
            (500, Some(1_500), false),
            (500, Some(1_501), true),
        ] {
            let since = NOW - ms(age);
            let until = estimate.pass_over_until(since, limit.map(|limit| since + ms(limit)), NOW);
            assert_eq!(
                until,
                is_passed_over.then_some(since + ms(1_250)),
                "{age}, {limit:?}"
            );
        }
    }
}
