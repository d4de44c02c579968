//! How many requests one client lets wait at a node (O6).
//!
//! A distant node needs many requests in flight, and a busy node only makes them wait. The two differ in whether the round trip grows
//! with the number of requests, so the limit keeps the round trip near that of a light load.

use std::time::Duration;

/// A light load never waits because of a few late replies.
pub(crate) const MIN_LIMIT: usize = 32;
/// Fewer requests than this are not what makes a reply late.
const FEW_REQUESTS: usize = 8;
/// The factor by which a raised limit may exceed what certainly meets the target. A silence is partly distance, so a factor of one would
/// leave distant nodes idle.
const MAX_OVERESTIMATE: usize = 3;
/// The scheduling delays of a busy host, which say nothing about the node.
const MARGIN: Duration = Duration::from_millis(50);
/// Half of the longest heartbeat period. Slower replies do not count, whatever their timeout is (M3).
const LONGEST_TIMEOUT: Duration = Duration::from_millis(2_500);

/// What is in flight on a connection.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Flight {
    pub(crate) requests: usize,
    /// The acquires and reads among the requests. A lower limit does nothing about the others.
    pub(crate) admitted: usize,
}

#[derive(Debug)]
pub(crate) struct LoadLimit {
    limit: usize,
    /// The round trip under a light load.
    base: Option<Duration>,
    /// The shortest round trip since the client has last made next to no calls.
    shortest: Duration,
    recent: Replies,
}

/// The replies since the last heartbeat.
#[derive(Debug, Default)]
struct Replies {
    all: Mean,
    under_light_load: Mean,
    peak: Flight,
    has_late_one: bool,
}

#[derive(Debug, Default)]
struct Mean {
    sum: Duration,
    count: u32,
}

impl Mean {
    fn add(&mut self, time: Duration) {
        self.sum += time;
        self.count = self.count.saturating_add(1);
    }

    fn get(&self) -> Option<Duration> {
        self.sum.checked_div(self.count)
    }
}

impl LoadLimit {
    pub(crate) fn new() -> LoadLimit {
        LoadLimit {
            limit: usize::MAX,
            base: None,
            shortest: Duration::MAX,
            recent: Replies::default(),
        }
    }

    pub(crate) fn get(&self) -> usize {
        self.limit
    }

    pub(crate) fn base(&self) -> Duration {
        self.base.unwrap_or_default()
    }

    /// Takes the reply to requests with this `timeout`. `flight` is what was in flight once they had been sent, and `prior_silence` is
    /// how long the earlier requests had then gone without any reply.
    pub(crate) fn observe(
        &mut self,
        round_trip: Duration,
        prior_silence: Duration,
        flight: Flight,
        timeout: Duration,
    ) {
        self.recent.add(round_trip, flight);
        self.shortest = self.shortest.min(round_trip);
        let target = target(*self.base.get_or_insert(round_trip), self.shortest, timeout);
        // The conversion saturates, also for a round trip of zero.
        let fitting = |time: Duration| (flight.requests as f64 * target.div_duration_f64(time)) as usize;
        if round_trip <= target {
            // The node may have done most of the earlier requests during the silence.
            let certain = fitting(prior_silence + round_trip);
            let estimate = fitting(round_trip).min(certain.saturating_mul(MAX_OVERESTIMATE));
            self.limit = self.limit.max(estimate);
        } else if flight.requests >= FEW_REQUESTS {
            self.limit = self.limit.min(fitting(round_trip).max(MIN_LIMIT));
            self.recent.has_late_one = true;
        }
    }

    /// Updates the base, and lets the limit recover without a load that would test it. Called at each heartbeat. A base that followed
    /// each reply would follow the queue of a node that many clients overload together.
    pub(crate) fn age(&mut self) {
        let recent = std::mem::take(&mut self.recent);
        let Some(mean) = recent.all.get() else {
            return;
        };
        // Beside a heavy load, the replies to a few requests are late, too.
        let was_light = self.limit == MIN_LIMIT || recent.peak.requests <= MIN_LIMIT;
        if recent.peak.admitted < FEW_REQUESTS {
            // No limit could shorten these round trips. They may be those of many renewals.
            self.base = Some(mean);
            self.shortest = mean;
        } else if let Some(light) = recent.under_light_load.get().filter(|_| was_light) {
            self.base = Some(light);
        } else {
            self.base = self.base.min(Some(mean));
        }
        if !recent.has_late_one && recent.peak.requests < self.limit / 2 {
            self.limit = self.limit.saturating_mul(2);
        }
    }
}

impl Replies {
    fn add(&mut self, round_trip: Duration, flight: Flight) {
        self.all.add(round_trip);
        if flight.requests <= MIN_LIMIT {
            self.under_light_load.add(round_trip);
        }
        self.peak.requests = self.peak.requests.max(flight.requests);
        self.peak.admitted = self.peak.admitted.max(flight.admitted);
    }
}

/// Returns the round trip to aim for. The base may include other clients' queues, so the target stays clear of the timeout, unless even
/// the `shortest` round trip does not.
fn target(base: Duration, shortest: Duration, timeout: Duration) -> Duration {
    let ceiling = (timeout.min(LONGEST_TIMEOUT) / 2).max(shortest * 5 / 4);
    (base * 3 / 2 + MARGIN).min(ceiling)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOST: usize = 10_000;

    /// Keeps the limit's number of requests in flight for 20 heartbeats. Returns that number.
    fn saturate(limit: &mut LoadLimit, millis_for: impl Fn(usize) -> usize) -> usize {
        for _ in 0..20 {
            let requests = limit.get().min(MOST);
            reply(limit, requests, requests, millis_for(requests));
            limit.age();
        }
        limit.get().min(MOST)
    }

    fn reply(limit: &mut LoadLimit, requests: usize, admitted: usize, millis: usize) {
        let flight = Flight { requests, admitted };
        limit.observe(
            Duration::from_millis(millis as u64),
            Duration::ZERO,
            flight,
            Duration::from_secs(3),
        );
    }

    fn with_base(millis: usize) -> LoadLimit {
        let mut limit = LoadLimit::new();
        reply(&mut limit, 1, 1, millis);
        limit.age();
        limit
    }

    #[test]
    fn a_busy_node_gets_what_it_serves_within_the_target() {
        assert_eq!(saturate(&mut with_base(100), |requests| requests.max(100)), 200);
    }

    #[test]
    fn a_quick_reply_just_behind_a_slow_batch_at_most_triples_the_limit() {
        let mut limit = with_base(100);
        reply(&mut limit, 400, 400, 400);
        let flight = Flight {
            requests: 200,
            admitted: 200,
        };
        let [round_trip, prior_silence, timeout] = [10, 190, 3_000].map(Duration::from_millis);
        limit.observe(round_trip, prior_silence, flight, timeout);
        assert_eq!(limit.get(), 600);
    }

    #[test]
    fn a_node_that_has_moved_away_gets_its_throughput_back() {
        assert_eq!(saturate(&mut with_base(1), |_| 500), MOST);
    }

    #[test]
    fn one_late_reply_to_an_idle_client_changes_nothing() {
        let mut limit = with_base(150);
        reply(&mut limit, 1, 1, 900);
        assert_eq!(limit.get(), usize::MAX);
    }

    #[test]
    fn many_renewals_on_a_node_that_has_moved_away_leave_room() {
        let mut limit = with_base(1);
        for _ in 0..2 {
            reply(&mut limit, 300, 0, 100);
            limit.age();
        }
        assert!(limit.get() >= 600, "{limit:?}");
    }
}
