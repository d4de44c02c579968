//! When an acquire must answer. Nothing else computes how long a call goes on.
//!
//! * A call waits for the lock until its limit, and then makes a last attempt (D1).
//! * Split votes get an overtime, which depends on round trips, and not on the TTL (D2).
//! * Beyond that, the call waits only for a node that could change its answer, and is not known to be down (D3).

use std::time::Duration;

use tokio::time::Instant;

use crate::options::Wait;
use crate::protocol::split_vote::Phase;

/// The overtime of a client next to its nodes. The winner of the tie-break may be on another continent, or on a busy host.
pub(crate) const SHORTEST_OVERTIME: Duration = Duration::from_secs(2);
/// A tie-break takes about four round trips, and may have to be repeated.
const OVERTIME_ROUND_TRIPS: u32 = 8;

#[derive(Clone, Copy)]
pub(crate) struct Deadline {
    started: Instant,
    wait: Wait,
    request_timeout: Duration,
    connect_timeout: Duration,
    /// Later than the limit if the process was frozen, or an attempt was in flight.
    overtime_began: Option<Instant>,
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
            overtime_began: None,
        }
    }

    pub(crate) fn started(&self) -> Instant {
        self.started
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

    pub(crate) fn has_reached_limit(&self) -> bool {
        self.limit().is_some_and(|limit| Instant::now() >= limit)
    }

    /// Starts the overtime if the limit is reached. A call has only one overtime.
    pub(crate) fn begin_overtime_if_due(&mut self) {
        if self.has_reached_limit() {
            self.overtime_began.get_or_insert_with(Instant::now);
        }
    }

    /// Returns for how much longer the votes may stay split (D2).
    pub(crate) fn overtime_left(&self, round_trip: Duration) -> Duration {
        self.left_of(SHORTEST_OVERTIME + OVERTIME_ROUND_TRIPS * round_trip)
    }

    /// Returns for how much longer a split vote waits for a node that is connecting (D3).
    pub(crate) fn time_to_connect(&self) -> Duration {
        self.left_of(self.connect_timeout)
    }

    /// Returns for how long an attempt without a quorum waits for nodes that are connecting (D3). The time counts from now, because
    /// the process may have been frozen during the attempt.
    pub(crate) fn time_to_regain_quorum(&self) -> Duration {
        self.connect_timeout.min(self.request_timeout)
    }

    pub(crate) fn phase(&self, round_trip: Duration) -> Phase {
        match self.overtime_began {
            None => Phase::Waiting,
            Some(_) if self.overtime_left(round_trip).is_zero() => Phase::Over,
            Some(_) => Phase::Overtime,
        }
    }

    /// Returns the rest of a time that begins with the overtime, and lasts a request timeout at most.
    fn left_of(&self, time: Duration) -> Duration {
        let used = self
            .overtime_began
            .map_or(Duration::ZERO, |began| began.elapsed());
        time.min(self.request_timeout).saturating_sub(used)
    }
}
