//! The delay before the next connection attempt. It depends on how the previous connections ended (R3).

use std::time::Duration;

use super::fault::Fault;
use super::fault::reason::Cause;
use crate::protocol::backoff::Backoff;
use crate::protocol::timeouts::{
    MAX_RECONNECT_DELAY, MAX_RECONNECT_DELAY_AFTER_DROP, MAX_RECONNECT_DELAY_AFTER_HANG, MIN_RECONNECT_DELAY,
    MIN_RECONNECT_DELAY_AFTER_HANG,
};

/// After this many failed attempts in a row, a node is not expected back soon. More than one, because a server that drops
/// connections may also drop one during the probe.
const MAX_QUICK_RETRIES: u32 = 3;

/// How a connection, or a connection attempt, ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionEnd {
    /// The connection served requests, or stayed open for a while.
    Served,
    /// The connection passed the probe, and was closed before it served a request.
    Dropped,
    /// The connection could not be opened, or failed the probe.
    Failed,
    /// The connection passed the probe, and never replied again.
    Hung,
    /// The server accepted the connection, and did not finish the handshake or the probe in time.
    TimedOut,
}

impl ConnectionEnd {
    /// A timeout at an earlier stage has cost the server nothing, so a longer delay would only prolong the outage.
    pub(super) fn of_failed_attempt(fault: &Fault) -> ConnectionEnd {
        if fault.has_cause(Cause::TimeoutAfterAccept) {
            ConnectionEnd::TimedOut
        } else {
            ConnectionEnd::Failed
        }
    }
}

/// Counts the bad outcomes since the last useful connection.
#[derive(Clone, Debug, Default)]
pub(super) struct RetryHistory {
    consecutive_failures: u32,
    drops: u32,
    hangs: u32,
    has_connected: bool,
}

impl RetryHistory {
    /// Returns whether the next attempt is likely to succeed within milliseconds.
    pub(super) fn expects_quick_reconnect(&self) -> bool {
        self.has_connected && self.hangs == 0 && self.consecutive_failures < MAX_QUICK_RETRIES
    }

    /// Records an outcome, and returns the delay until the next attempt. `jitter` is a uniformly random number.
    pub(super) fn record(&mut self, outcome: ConnectionEnd, jitter: u32) -> Duration {
        match outcome {
            ConnectionEnd::Served => *self = RetryHistory::default(),
            ConnectionEnd::Dropped => {
                self.consecutive_failures = 0;
                self.drops = self.drops.saturating_add(1);
            }
            ConnectionEnd::Failed | ConnectionEnd::TimedOut => {
                self.consecutive_failures = self.consecutive_failures.saturating_add(1)
            }
            ConnectionEnd::Hung => self.hangs = self.hangs.saturating_add(1),
        }
        let after_hang = Backoff::new(MIN_RECONNECT_DELAY_AFTER_HANG, MAX_RECONNECT_DELAY_AFTER_HANG);
        let delay = if outcome == ConnectionEnd::TimedOut {
            after_hang.delay(self.consecutive_failures, jitter)
        } else if outcome == ConnectionEnd::Failed {
            Backoff::new(MIN_RECONNECT_DELAY, MAX_RECONNECT_DELAY).delay(self.consecutive_failures, jitter)
        } else {
            self.has_connected = true;
            Backoff::new(MIN_RECONNECT_DELAY, MAX_RECONNECT_DELAY_AFTER_DROP)
                .delay(self.drops.saturating_add(1), jitter)
        };
        if self.hangs == 0 {
            return delay;
        }
        delay.max(after_hang.delay(self.hangs, jitter))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn delays(history: &mut RetryHistory, outcome: ConnectionEnd) -> Vec<Duration> {
        (0..20).map(|_| history.record(outcome, u32::MAX)).collect()
    }

    #[test]
    fn failures_back_off_up_to_a_limit() {
        let mut history = RetryHistory::default();
        let delays = delays(&mut history, ConnectionEnd::Failed);
        assert!(delays.is_sorted() && delays[0] < delays[5], "{delays:?}");
        assert_eq!(delays[19], MAX_RECONNECT_DELAY);
    }

    #[test]
    fn hangs_back_off_for_longer() {
        let mut history = RetryHistory::default();
        let delays = delays(&mut history, ConnectionEnd::Hung);
        assert!(delays.is_sorted(), "{delays:?}");
        assert!(delays[0] <= MIN_RECONNECT_DELAY_AFTER_HANG * 2);
        assert_eq!(delays[19], MAX_RECONNECT_DELAY_AFTER_HANG);
        let after_failure = history.record(ConnectionEnd::Failed, u32::MAX);
        assert_eq!(after_failure, MAX_RECONNECT_DELAY_AFTER_HANG);
    }

    #[test]
    fn timeouts_back_off_with_jitter_within_the_wait_for_a_first_use() {
        let mut history = RetryHistory::default();
        let delays = delays(&mut history, ConnectionEnd::TimedOut);
        assert_eq!(delays[..3], [500, 1_000, 2_000].map(Duration::from_millis));
        assert!(delays[19] < crate::protocol::timeouts::FIRST_USE_DELAY);
        assert_eq!(
            history.record(ConnectionEnd::TimedOut, 0),
            MIN_RECONNECT_DELAY_AFTER_HANG
        );
        assert_eq!(
            history.record(ConnectionEnd::Failed, u32::MAX),
            MAX_RECONNECT_DELAY
        );
    }

    #[test]
    fn dropped_connections_reconnect_quickly() {
        let mut history = RetryHistory::default();
        let delays = delays(&mut history, ConnectionEnd::Dropped);
        assert_eq!(delays[19], MAX_RECONNECT_DELAY_AFTER_DROP);
        // The server may also drop a connection during the probe.
        for attempt in 1..=MAX_QUICK_RETRIES {
            assert!(history.record(ConnectionEnd::Failed, u32::MAX) < MAX_RECONNECT_DELAY / 4);
            assert_eq!(history.expects_quick_reconnect(), attempt < MAX_QUICK_RETRIES);
        }
    }

    #[test]
    fn useful_connection_resets_the_history() {
        let mut history = RetryHistory::default();
        delays(&mut history, ConnectionEnd::Hung);
        assert!(history.record(ConnectionEnd::Served, u32::MAX) <= MIN_RECONNECT_DELAY * 2);
        assert!(history.expects_quick_reconnect());
    }
}
