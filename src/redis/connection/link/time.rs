//! The client's estimate of one node's clock, from the timestamps in the node's replies (A9, F5).
//!
//! Keys expire by the server's clock, so the client must notice when that clock jumps. Server times are in microseconds since 1970.
//! Local times are in microseconds of the client's uptime.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use crate::protocol::node::uptime::Uptime;
use crate::protocol::node_clock::NodeClock;
use crate::protocol::timeouts::REGISTRATION_TIMEOUT;
use crate::sys::clock::{Clock, Moment};
use crate::sys::mutex::lock;
use crate::sys::{log, micros};

const LOG_TARGET: &str = "quorlock::redis";

/// Measures [`Uptime`]. The nodes of a set and their heartbeat share one, so that their times are comparable.
#[derive(Clone, Debug)]
pub(crate) struct UptimeClock {
    pub(crate) clock: Clock,
    started: Moment,
}

impl UptimeClock {
    pub(crate) fn start(clock: Clock) -> UptimeClock {
        UptimeClock {
            started: clock.now(),
            clock,
        }
    }

    pub(crate) fn now(&self) -> Uptime {
        Uptime(self.clock.now().since(self.started))
    }
}

/// One reading of a server's clock, which was taken between two local times.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockSample {
    pub(crate) sent: i64,
    pub(crate) received: i64,
    pub(crate) server_time: i64,
}

#[derive(Debug)]
pub(crate) struct ServerTime {
    node: Arc<str>,
    local: UptimeClock,
    /// `None` before the first reply.
    estimate: Mutex<Option<NodeClock>>,
    /// The sum of the server clock's forward jumps, in microseconds.
    jumped_forward: AtomicU64,
    /// An upper bound of the estimate's error until the next sample, in microseconds. `u64::MAX` before the first reply.
    uncertainty: AtomicU64,
    /// The shortest time that a sample has taken, in microseconds. `u64::MAX` before the first reply.
    shortest_round_trip: AtomicU64,
}

impl ServerTime {
    pub(crate) fn new(node: Arc<str>, local: UptimeClock) -> Self {
        ServerTime {
            node,
            local,
            estimate: Mutex::default(),
            jumped_forward: AtomicU64::new(0),
            uncertainty: AtomicU64::new(u64::MAX),
            shortest_round_trip: AtomicU64::new(u64::MAX),
        }
    }

    pub(crate) fn node(&self) -> &Arc<str> {
        &self.node
    }

    /// Returns the local time in microseconds.
    pub(crate) fn now(&self) -> i64 {
        micros(self.local.now().0)
    }

    /// Converts a recent instant without reading a clock, which matters for each request. Right after the machine has resumed from
    /// suspension, the result may be too early. That is safe: it widens the estimate's error, or gets a request rejected as late.
    pub(crate) fn uptime(&self, now: Instant) -> Uptime {
        Uptime(self.local.clock.roughly(now).since(self.local.started))
    }

    /// Returns [`uptime`](Self::uptime) in microseconds.
    pub(crate) fn micros_at(&self, now: Instant) -> i64 {
        micros(self.uptime(now).0)
    }

    /// Records the timestamp in a reply that has just arrived, to a request that was sent at the local time `sent`.
    pub(crate) fn observe(&self, sent: i64, server_time: i64) {
        self.add_sample(ClockSample {
            sent,
            received: self.now(),
            server_time,
        });
    }

    /// Discards the estimate, and starts from this sample. For a switch to another server, whose different clock must not
    /// be taken for a jump.
    pub(crate) fn reset(&self, sample: ClockSample) {
        *lock(&self.estimate) = Some(NodeClock::new(sample.sent, sample.received, sample.server_time));
        // The same sample again changes nothing but the cached error.
        self.add_sample(sample);
    }

    /// Refines the estimate. If the sample contradicts it, the server's clock has jumped.
    pub(crate) fn add_sample(&self, sample: ClockSample) {
        let mut estimate = lock(&self.estimate);
        let jump = estimate
            .as_mut()
            .and_then(|clock| clock.observe(sample.sent, sample.received, sample.server_time));
        let clock =
            estimate.get_or_insert_with(|| NodeClock::new(sample.sent, sample.received, sample.server_time));
        // No vote counts once the last heartbeat is older than this (M3).
        let uncertainty = clock.uncertainty(sample.received.saturating_add(micros(REGISTRATION_TIMEOUT)));
        self.uncertainty
            .store(u64::try_from(uncertainty).unwrap_or(0), Relaxed);
        drop(estimate);
        self.shortest_round_trip
            .fetch_min(sample.received.abs_diff(sample.sent), Relaxed);
        if let Some(jump) = jump {
            self.record_jump(jump);
        }
    }

    /// Returns the server's network latency, which its load does not change. `None` before the first reply.
    pub(crate) fn shortest_round_trip(&self) -> Option<Duration> {
        let micros = self.shortest_round_trip.load(Relaxed);
        (micros != u64::MAX).then(|| Duration::from_micros(micros))
    }

    /// For a switch to another server, which may be further away.
    pub(super) fn forget_round_trips(&self) {
        self.shortest_round_trip.store(u64::MAX, Relaxed);
    }

    fn record_jump(&self, jump: i64) {
        let by = Duration::from_micros(jump.unsigned_abs());
        if jump <= 0 {
            log::warn!(target: LOG_TARGET, node = &*self.node, ?by, "clock was put back: keys on this node expire later than planned");
            return;
        }
        log::warn!(target: LOG_TARGET, node = &*self.node, ?by, "clock was put forward: keys on this node expire earlier than planned");
        // Saturating: a lease subtracts the growth of this sum from its validity, so the sum must never wrap around.
        self.jumped_forward
            .update(Relaxed, Relaxed, |sum| sum.saturating_add(jump.unsigned_abs()));
        self.local.clock.jumped();
    }

    /// Returns how far the server's clock has jumped forward in total.
    pub(crate) fn jumped_forward(&self) -> Duration {
        Duration::from_micros(self.jumped_forward.load(Relaxed))
    }

    /// Returns the most likely current time of the server, or `None` before the first reply.
    pub(crate) fn estimate(&self) -> Option<u64> {
        let now = self.micros_at(Instant::now());
        let time = lock(&self.estimate).as_ref()?.estimate(now);
        u64::try_from(time).ok()
    }

    /// Returns a lower bound of the server's current time, or `None` before the first reply.
    pub(crate) fn earliest(&self) -> Option<i64> {
        self.earliest_with_error(Instant::now()).map(|(time, _)| time)
    }

    /// Returns a lower bound of the server's time at `now`, and the estimate's error, which is about one round trip.
    pub(crate) fn earliest_with_error(&self, now: Instant) -> Option<(i64, Duration)> {
        let now = self.micros_at(now);
        let clock = (*lock(&self.estimate))?;
        let error = clock.uncertainty(now);
        let earliest = clock.latest(now).saturating_sub(error);
        Some((earliest, Duration::from_micros(u64::try_from(error).unwrap_or(0))))
    }

    /// Returns the server time after which a request that is made `now` with this timeout must be rejected (A9).
    pub(crate) fn deadline(&self, now: Uptime, timeout: Duration) -> i64 {
        let latest = lock(&self.estimate)
            .as_ref()
            .map_or(0, |clock| clock.latest(micros(now.0)));
        latest.saturating_add(micros(timeout))
    }

    /// Returns the estimate's error: how long after its timeout a request may still be executed. `None` before the first reply.
    ///
    /// Every round asks, so this is the value at the last sample, plus the growth until the next heartbeat's sample.
    pub(crate) fn uncertainty(&self) -> Option<Duration> {
        let micros = self.uncertainty.load(Relaxed);
        (micros != u64::MAX).then(|| Duration::from_micros(micros))
    }
}
