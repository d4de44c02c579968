//! When an acquire must answer. Nothing else computes how long a call goes on.
//!
//! * A call waits for the lock until its limit, and then makes a last attempt (D1).
//! * Split votes get extra time, which depends on round trips, and not on the TTL (D2).
//! * Beyond that, the call waits only for a node that could change its answer, and is not known to be down (D3).

use std::time::Duration;

use tokio::time::Instant;

use crate::options::Wait;
use crate::protocol::split_vote::Phase;
use crate::protocol::timeouts::REGISTRATION_TIMEOUT;

/// The extra time of a client next to its nodes. The winner of the tie-break may be on another continent, or on a busy host.
pub(crate) const SHORTEST_EXTRA_TIME: Duration = Duration::from_secs(2);
/// A tie-break takes about four round trips, and may have to be repeated.
const EXTRA_TIME_ROUND_TRIPS: u32 = 8;

/// Returns how long a call waits for the outcome of a rival's attempt, on nodes that are this far away (D2, S3).
pub(crate) fn extra_time(round_trip: Duration) -> Duration {
    SHORTEST_EXTRA_TIME + EXTRA_TIME_ROUND_TRIPS * round_trip
}

#[derive(Clone, Copy)]
pub(crate) struct Deadline {
    started: Instant,
    wait: Wait,
    request_timeout: Duration,
    connect_timeout: Duration,
    is_waiting: bool,
    /// The start of the first attempt after the wait that has ended with split votes.
    extra_time_began: Option<Instant>,
}

impl Deadline {
    pub(crate) fn new(
        started: Instant,
        wait: Wait,
        request_timeout: Duration,
        connect_timeout: Duration,
    ) -> Deadline {
        Deadline {
            started,
            wait,
            request_timeout,
            connect_timeout,
            is_waiting: true,
            extra_time_began: None,
        }
    }

    pub(crate) fn started(&self) -> Instant {
        self.started
    }

    pub(crate) fn is_single_attempt(&self) -> bool {
        self.wait == Wait::Try
    }

    pub(crate) fn waits_forever(&self) -> bool {
        self.wait == Wait::Forever
    }

    /// Returns when the wait for the lock ends; `None` if it has no limit (D1).
    pub(crate) fn limit(&self) -> Option<Instant> {
        match self.wait {
            Wait::Try => Some(self.started),
            Wait::Within(limit) => self.started.checked_add(limit),
            Wait::Forever => None,
        }
    }

    /// Returns how long the call waits for the lock; `Duration::MAX` if it has no limit.
    pub(crate) fn within(&self) -> Duration {
        match self.wait {
            Wait::Try => Duration::ZERO,
            Wait::Within(limit) if self.limit().is_some() => limit,
            Wait::Within(_) | Wait::Forever => Duration::MAX,
        }
    }

    /// Returns when the wait for admission ends. A single attempt may wait for a request timeout (O4).
    pub(crate) fn limit_of_admission(&self) -> Option<Instant> {
        match self.wait {
            Wait::Try | Wait::Within(Duration::ZERO) => Some(self.started + self.request_timeout),
            Wait::Within(_) | Wait::Forever => self.limit(),
        }
    }

    pub(crate) fn has_reached_limit(&self) -> bool {
        self.limit().is_some_and(|limit| Instant::now() >= limit)
    }

    /// Records that the attempts from now on decide the call's answer, if the limit is reached.
    pub(crate) fn end_wait_if_due(&mut self) {
        self.is_waiting &= !self.has_reached_limit();
    }

    pub(crate) fn extra_time_used(&self) -> Duration {
        self.extra_time_began
            .map_or(Duration::ZERO, |began| began.elapsed())
    }

    /// Lets the extra time count from this time, unless it runs already or the call still waits.
    pub(crate) fn begin_extra_time(&mut self, at: Instant) {
        if !self.is_waiting {
            self.extra_time_began.get_or_insert(at);
        }
    }

    /// Returns for how much longer the votes of the attempt that `began` then may stay split (D2).
    pub(crate) fn extra_time_left(&self, began: Instant, round_trip: Duration) -> Duration {
        let used = self.extra_time_began.unwrap_or(began).elapsed();
        self.whole_extra_time(round_trip).saturating_sub(used)
    }

    pub(crate) fn whole_extra_time(&self, round_trip: Duration) -> Duration {
        extra_time(round_trip).min(self.request_timeout)
    }

    /// Returns the phase of the attempt that `began` then.
    pub(crate) fn phase(&self, began: Instant, round_trip: Duration) -> Phase {
        if self.is_waiting {
            Phase::Waiting
        } else if self.extra_time_left(began, round_trip).is_zero() {
            Phase::Over
        } else {
            Phase::ExtraTime
        }
    }

    /// Returns how long a node may take to connect, and to register the client (D3).
    pub(crate) fn time_to_connect(&self) -> Duration {
        (self.connect_timeout + REGISTRATION_TIMEOUT).min(self.request_timeout)
    }

    /// Returns what is left of that time for a split vote. `None` if the attempt `began` after its end, and so has asked every node
    /// that came in time.
    pub(crate) fn time_left_to_connect(&self, began: Instant) -> Option<Duration> {
        let end = self.extra_time_began.unwrap_or(began) + self.time_to_connect();
        (began < end).then(|| end.saturating_duration_since(Instant::now()))
    }
}
