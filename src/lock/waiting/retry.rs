//! When to try again, and when to give up (W4).

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::lock::deadline::Deadline;
use crate::lock::failure::FailureKind;
use crate::lock::rivals::Rivals;
use crate::protocol::backoff::Backoff;
use crate::protocol::timeouts::FAIL_OVER_TIMEOUT;

/// `forever()` outlasts every outage shorter than this.
const SHORTEST_OUTAGE_LIMIT: Duration = Duration::from_secs(10);

/// A waiter that is notified of releases still polls, slower by this factor: a notification may be lost.
const NOTIFIED_FACTOR: u32 = 16;

/// Returns how long an outage may last before `forever()` ends. Nodes that fail over recover without an operator, so the wait
/// outlasts their failover.
pub(crate) fn outage_limit(ttl: Duration, fails_over: bool) -> Duration {
    if fails_over {
        ttl.max(FAIL_OVER_TIMEOUT)
    } else {
        ttl.max(SHORTEST_OUTAGE_LIMIT)
    }
}

/// A waiter's delays between attempts.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Delays {
    /// If nothing wakes the waiter.
    pub(crate) backoff: Duration,
    /// The limit of the next backoff.
    pub(crate) next_backoff: Duration,
    /// In case a wake-up is lost.
    pub(crate) longest: Duration,
}

/// Lets a caller end its acquire's wait, if it finds that it no longer needs the lock (L5).
///
/// Dropping the acquire would abandon an attempt in flight, and the queue would take the caller for one that
/// has timed out (O7).
#[derive(Default)]
pub(crate) struct EarlyExit {
    /// The acquire has met a holder or another waiter.
    pub(crate) contended: Notify,
    /// The acquire is to fail as held, instead of waiting for its next attempt.
    pub(crate) requested: CancellationToken,
}

/// The attempts of one acquire.
#[derive(Clone)]
pub(crate) struct Retry {
    pub(crate) deadline: Deadline,
    backoff: Backoff,
    pub(crate) head_start: Duration,
    /// Set while a multi-lock waits with some of its resources, which a longer wait would keep unused (W1).
    pub(crate) holds_other_locks: bool,
    pub(crate) early_exit: Option<Arc<EarlyExit>>,
    attempts: u32,
    /// Failed attempts since the last reset of the backoff.
    failures: u32,
    pub(crate) rivals: Rivals,
    /// How long nodes may be out of reach before `forever()` ends.
    outage_limit: Duration,
    out_of_reach_since: Option<Instant>,
    is_contended: bool,
    /// Whether any attempt was refused for a writer (B12).
    pub(crate) has_met_writer: bool,
    /// How the latest attempt that was sent has failed.
    pub(crate) last_failure: Option<FailureKind>,
}

impl Retry {
    pub(crate) fn new(
        deadline: Deadline,
        backoff: Backoff,
        outage_limit: Duration,
        head_start: Duration,
    ) -> Self {
        Retry {
            deadline,
            backoff,
            rivals: Rivals::default(),
            head_start,
            holds_other_locks: false,
            early_exit: None,
            attempts: 0,
            failures: 0,
            outage_limit,
            out_of_reach_since: None,
            is_contended: false,
            has_met_writer: false,
            last_failure: None,
        }
    }

    /// Returns since when no quorum of nodes has answered; `None` if one answered last.
    pub(crate) fn out_of_reach_since(&self) -> Option<Instant> {
        self.out_of_reach_since
    }

    /// Takes over `out_of_reach_since` from another waiter.
    pub(crate) fn learn(&mut self, out_of_reach_since: Option<Instant>) {
        self.out_of_reach_since = out_of_reach_since;
    }

    /// Records that the acquire has met a holder or another waiter. Returns whether that is the first time.
    pub(crate) fn mark_contended(&mut self) -> bool {
        !std::mem::replace(&mut self.is_contended, true)
    }

    pub(crate) fn is_contended(&self) -> bool {
        self.is_contended
    }

    /// Starts with short delays again. Called when there is a reason for an attempt.
    pub(crate) fn reset_backoff(&mut self) {
        self.failures = 0;
    }

    /// Returns the delays until the next attempt without a reason.
    pub(super) fn delays(&self, random: u32) -> Delays {
        let backoff = self.backoff.delay(self.failures, random);
        let longest = self.backoff.cap().saturating_add(backoff);
        Delays {
            backoff,
            next_backoff: self.backoff.delay(self.failures.saturating_add(1), u32::MAX),
            longest: longest.saturating_mul(NOTIFIED_FACTOR),
        }
    }

    /// Records a failed attempt; `quorum` tells whether a quorum of nodes answered. Returns when to try again; `None`
    /// if waiting ends.
    ///
    /// The last attempt is made at the very end of the time, so no sleep is in vain.
    pub(crate) fn record_failure(&mut self, quorum: bool, random: u32) -> Option<Instant> {
        self.attempts = self.attempts.saturating_add(1);
        self.failures = self.failures.saturating_add(1);
        let now = Instant::now();
        self.out_of_reach_since = if quorum {
            None
        } else {
            self.out_of_reach_since.or(Some(now))
        };
        let next = now + self.backoff.delay(self.failures, random);
        if let Some(limit) = self.deadline.limit() {
            return (now < limit).then_some(next.min(limit));
        }
        // `forever()` outwaits any holder, but not a long outage.
        let is_long_outage = self
            .out_of_reach_since
            .is_some_and(|since| now - since >= self.outage_limit);
        (!(is_long_outage && self.deadline.waits_forever())).then_some(next)
    }

    pub(crate) fn attempts(&self) -> u32 {
        self.attempts
    }

    pub(crate) fn waited(&self) -> Duration {
        self.deadline.started().elapsed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Wait;
    use tokio::time::advance;

    fn retry(wait: Wait) -> Retry {
        let deadline = Deadline::new(Instant::now(), wait, Duration::ZERO, Duration::ZERO);
        Retry::new(
            deadline,
            Backoff::default(),
            Duration::from_secs(30),
            Duration::ZERO,
        )
    }

    #[tokio::test(start_paused = true)]
    async fn a_try_is_one_attempt() {
        assert_eq!(retry(Wait::Try).record_failure(true, 0), None);
    }

    #[tokio::test(start_paused = true)]
    async fn within_ends_with_an_attempt_at_its_very_end_and_no_sleep_after_it() {
        let mut retry = retry(Wait::Within(Duration::from_millis(25)));
        let start = Instant::now();
        let mut moments = Vec::new();
        while let Some(next) = retry.record_failure(true, 0) {
            advance(next - Instant::now()).await;
            moments.push((next - start).as_millis());
        }
        assert_eq!(moments, [10, 20, 25]);
        assert_eq!(retry.attempts(), 4);
    }

    #[tokio::test(start_paused = true)]
    async fn zero_time_is_one_attempt_and_huge_times_do_not_overflow() {
        assert_eq!(retry(Wait::Within(Duration::ZERO)).record_failure(true, 0), None);
        assert!(
            retry(Wait::Within(Duration::MAX))
                .record_failure(false, u32::MAX)
                .is_some()
        );
    }

    #[tokio::test(start_paused = true)]
    async fn forever_waits_for_holder_but_not_outage() {
        let mut retry = retry(Wait::Forever);
        for _ in 0..1_000 {
            assert!(retry.record_failure(true, 0).is_some());
            advance(Duration::from_secs(60)).await;
        }
        assert!(retry.record_failure(false, 0).is_some());
        advance(Duration::from_secs(29)).await;
        assert!(retry.record_failure(false, 0).is_some());
        // A quorum has answered in between, so the time counts anew.
        assert!(retry.record_failure(true, 0).is_some());
        assert!(retry.record_failure(false, 0).is_some());
        advance(Duration::from_secs(30)).await;
        assert_eq!(retry.record_failure(false, 0), None);
    }
}
