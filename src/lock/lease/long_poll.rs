//! Ends the leases of work that stays within one poll for `max_stall` (L16).
//!
//! Such work may have deadlocked one worker of its runtime. The other workers, or the client's own thread, would then
//! renew its leases for ever.

use std::sync::{Arc, Mutex, Weak};
use std::task::{Wake, Waker};
use std::time::{Duration, Instant};

use super::LeaseHandle;
use crate::sys::mutex::lock;
use crate::sys::runtime::Timer;

/// A limit such as `Duration::MAX` would overflow the clock, so a longer wait takes several checks.
const MAX_CHECK_DELAY: Duration = Duration::from_secs(3_600);

/// Times the polls of one piece of work. A poll only notes its start, because work may be polled very often, and all
/// threads share the timer thread's mutex.
pub(super) struct PollTimer {
    leases: Vec<LeaseHandle>,
    limit: Duration,
    /// `None` between two polls.
    polled_since: Mutex<Option<Instant>>,
    next_check: Mutex<Option<Timer>>,
}

/// Lasts as long as one poll.
pub(super) struct RunningPoll<'a>(&'a PollTimer);

/// Weak, because the timer thread owns this waker until the timer is dropped.
struct Check(Weak<PollTimer>);

impl PollTimer {
    /// Returns `None` if the client of the `leases` has no limit.
    pub(super) fn start(leases: &[LeaseHandle]) -> Option<Arc<PollTimer>> {
        let limit = leases.first()?.shared.leases.max_stall?;
        let timer = Arc::new(PollTimer {
            leases: leases.to_vec(),
            limit,
            polled_since: Mutex::default(),
            next_check: Mutex::default(),
        });
        timer.check_after(limit);
        Some(timer)
    }

    pub(super) fn begin_poll(&self) -> RunningPoll<'_> {
        *lock(&self.polled_since) = Some(Instant::now());
        RunningPoll(self)
    }

    fn check_after(self: &Arc<Self>, delay: Duration) {
        let check = Waker::from(Arc::new(Check(Arc::downgrade(self))));
        let runtime = self.leases[0].shared.runtime();
        // Locked first, so that this timer cannot replace the one that its own check has set.
        let mut next_check = lock(&self.next_check);
        *next_check = Some(runtime.wake_after(delay.min(MAX_CHECK_DELAY), &check));
    }

    fn check(self: &Arc<Self>) {
        let polled_for = lock(&self.polled_since).map_or(Duration::ZERO, |since| since.elapsed());
        if polled_for < self.limit {
            return self.check_after(self.limit - polled_for);
        }
        // A lease without a watchdog stays held, and may get a watchdog later.
        self.check_after(self.limit);
        let leases = self.leases.iter().map(|lease| &lease.shared);
        for lease in leases.filter(|lease| lease.settings().watchdog && !lease.runtime().has_own_time()) {
            lease.lose_to_stall();
        }
    }
}

impl Drop for RunningPoll<'_> {
    fn drop(&mut self) {
        *lock(&self.0.polled_since) = None;
    }
}

impl Wake for Check {
    fn wake(self: Arc<Self>) {
        if let Some(timer) = self.0.upgrade() {
            timer.check();
        }
    }
}
