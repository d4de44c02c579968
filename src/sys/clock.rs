//! The clock for lease deadlines. It keeps running while the machine is suspended (R4).
//!
//! On Linux and macOS, [`Instant`] and all timers stop during a suspension, but the lock's keys still expire on the servers. So [`Clock`] adds
//! the time spent suspended to each `Instant`. While leases are held, a background task polls for suspensions and wakes the tasks
//! whose timers would otherwise fire too late.

use std::fmt;
use std::ops::Add;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed, Ordering::SeqCst};
use std::time::{Duration, SystemTime};

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::changes::ChangeCount;
use super::{host, millis};

/// How often to check whether the machine was suspended. After a suspension, timers may fire up to this late, whereas
/// [`Clock::now`] is correct at once.
const SUSPENSION_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A point in time like an [`Instant`], but on a clock that keeps running while the machine is suspended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment(Instant);

impl Moment {
    /// Returns the time elapsed since `earlier`, or zero if `earlier` is after `self`.
    pub(crate) fn since(self, earlier: Moment) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }

    /// Returns `self + duration`, or `None` on overflow.
    pub(crate) fn checked_add(self, duration: Duration) -> Option<Moment> {
        self.0.checked_add(duration).map(Moment)
    }

    /// Returns `self - duration`, or `None` on underflow.
    pub(crate) fn checked_sub(self, duration: Duration) -> Option<Moment> {
        self.0.checked_sub(duration).map(Moment)
    }
}

impl Add<Duration> for Moment {
    type Output = Moment;

    fn add(self, duration: Duration) -> Moment {
        Moment(self.0 + duration)
    }
}

/// Returns the total time for which the machine has been suspended since a fixed point. The result never decreases.
pub(crate) type Slept = Arc<dyn Fn() -> Duration + Send + Sync>;

/// Returns the wall-clock time.
pub(crate) type WallClock = Arc<dyn Fn() -> SystemTime + Send + Sync>;

/// The clock that one client shares with its nodes and leases. It also counts the client's leases, because suspensions only need
/// to be detected while a lease is held.
#[derive(Clone)]
pub(crate) struct Clock {
    slept: Slept,
    /// Replaces the system's date and time in a mock.
    wall_clock: Option<WallClock>,
    /// The last result of `slept`, in milliseconds.
    last_slept: Arc<AtomicU64>,
    /// Incremented when the machine was suspended or a server's clock jumped. Tasks must then recompute their deadlines.
    jumps: Arc<ChangeCount>,
    leases: Arc<Leases>,
    /// Whether a lease was ever detached, so that another process can take it over. That process may still be using the lease.
    has_detached: Arc<AtomicBool>,
    leases_so_far: Arc<AtomicU64>,
}

#[derive(Default)]
struct Leases {
    held: AtomicUsize,
    /// Wakes the task that polls for suspensions: when `held` rises from zero, and when this value is dropped.
    wake: Arc<Notify>,
}

impl Drop for Leases {
    fn drop(&mut self) {
        self.wake.notify_one();
    }
}

impl Clock {
    pub(crate) fn new(slept: Slept) -> Self {
        Clock {
            slept,
            wall_clock: None,
            last_slept: Arc::default(),
            jumps: Arc::default(),
            leases: Arc::default(),
            has_detached: Arc::default(),
            leases_so_far: Arc::default(),
        }
    }

    pub(crate) fn with_wall_clock(mut self, wall_clock: WallClock) -> Self {
        self.wall_clock = Some(wall_clock);
        self
    }

    /// Returns the date and time, for calendar periods. Lease deadlines never use the wall clock, because it can be set.
    pub(crate) fn wall_time(&self) -> SystemTime {
        self.wall_clock.as_ref().map_or_else(host::wall_time, |now| now())
    }

    pub(crate) fn now(&self) -> Moment {
        self.now_at(Instant::now())
    }

    /// As [`now`](Self::now), for a caller that has just read `now`.
    pub(crate) fn now_at(&self, now: Instant) -> Moment {
        // The suspended time is read last, so that the result includes a suspension between the two readings.
        Moment(now + self.slept())
    }

    /// Converts an instant using the cached suspended time, so the result misses a suspension that has not been detected yet. This is for
    /// the request path, where the extra clock readings of [`now`](Self::now) would cost too much.
    pub(crate) fn roughly(&self, now: Instant) -> Moment {
        Moment(now + Duration::from_millis(self.last_slept.load(Relaxed)))
    }

    /// Returns how long the machine has been suspended so far.
    pub(crate) fn slept(&self) -> Duration {
        let slept = (self.slept)();
        let known_ms = self.last_slept.load(Relaxed);
        if millis(slept) == known_ms {
            return slept;
        }
        self.last_slept.store(millis(slept), Relaxed);
        // Without a lease, no task polls for suspensions, so report this one here. Otherwise the next heartbeat would wait for its timer,
        // although the last heartbeat may have expired during the suspension.
        if slept > Duration::from_millis(known_ms) + SUSPENSION_CHECK_INTERVAL && !self.has_leases() {
            self.jumped();
        }
        slept
    }

    /// Converts `moment` to an instant for a timer. After the next suspension, the result is too late and must be recomputed.
    pub(crate) fn instant(&self, moment: Moment) -> Instant {
        moment.0.checked_sub(self.slept()).unwrap_or(moment.0)
    }

    /// Reports that a server's clock has jumped or this machine was suspended. Wakes the tasks that wait on [`jumps`](Self::jumps).
    pub(crate) fn jumped(&self) {
        self.jumps.add();
    }

    /// Returns the counter that is incremented when a server's clock has jumped or this machine was suspended.
    pub(crate) fn jumps(&self) -> &ChangeCount {
        &self.jumps
    }

    /// Counts a lease until the returned value is dropped.
    pub(crate) fn count_lease(&self) -> LeaseCount {
        self.leases_so_far.fetch_add(1, Relaxed);
        if self.leases.held.fetch_add(1, SeqCst) == 0 {
            self.leases.wake.notify_one();
        }
        LeaseCount(self.leases.clone())
    }

    /// Returns the number of leases that are held.
    pub(crate) fn leases(&self) -> usize {
        self.leases.held.load(SeqCst)
    }

    pub(crate) fn has_leases(&self) -> bool {
        self.leases() > 0
    }

    /// Returns how many leases this client has ever had.
    pub(crate) fn leases_so_far(&self) -> u64 {
        self.leases_so_far.load(Relaxed)
    }

    /// Records that a lease was detached. The lease stays valid, but [`leases`](Self::leases) does not count it.
    pub(crate) fn lease_detached(&self) {
        self.has_detached.store(true, Relaxed);
    }

    /// Returns whether a lease of this client may still be valid, in this process or detached to another process.
    pub(crate) fn may_have_leases(&self) -> bool {
        self.has_leases() || self.has_detached.load(Relaxed)
    }

    /// Returns a task that polls for suspensions while leases are held. The task ends when the client and all its leases are dropped.
    pub(crate) fn watch_for_suspension(&self) -> impl Future<Output = ()> + Send + use<> {
        let slept = self.slept.clone();
        let jumps = Arc::downgrade(&self.jumps);
        let leases = Arc::downgrade(&self.leases);
        let wake = self.leases.wake.clone();
        let mut before = slept();
        async move {
            while let Some(held) = leases.upgrade().map(|leases| leases.held.load(SeqCst)) {
                if held == 0 {
                    wake.notified().await;
                    if leases.strong_count() == 0 {
                        return;
                    }
                }
                // Sleep even if the lease has ended already, so that a series of short leases wakes this task only once.
                sleep(SUSPENSION_CHECK_INTERVAL).await;
                let now = slept();
                if now > before {
                    before = now;
                    let Some(jumps) = jumps.upgrade() else { return };
                    jumps.add();
                }
            }
        }
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Clock")
            .field("slept", &self.slept())
            .finish_non_exhaustive()
    }
}

/// Keeps one lease counted in its [`Clock`] until dropped.
pub(crate) struct LeaseCount(Arc<Leases>);

impl Drop for LeaseCount {
    fn drop(&mut self) {
        self.0.held.fetch_sub(1, SeqCst);
    }
}

/// Returns the function that measures how long this machine has been suspended.
pub(crate) fn machine() -> Slept {
    cfg_select! {
        any(target_os = "linux", target_os = "android", target_vendor = "apple") => super::suspension::slept(),
        // On Windows, `Instant` reads the performance counter, which keeps running during a suspension.
        _ => Arc::new(|| Duration::ZERO),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

    fn suspendable_clock() -> (Clock, Arc<AtomicU64>) {
        let seconds = Arc::new(AtomicU64::new(0));
        let slept = seconds.clone();
        let clock = Clock::new(Arc::new(move || Duration::from_secs(slept.load(SeqCst))));
        (clock, seconds)
    }

    #[tokio::test(start_paused = true)]
    async fn a_suspension_counts_as_time() {
        let (clock, seconds) = suspendable_clock();
        let end = clock.now() + Duration::from_secs(10);
        assert_eq!(clock.instant(end), Instant::now() + Duration::from_secs(10));
        seconds.store(7, SeqCst);
        assert_eq!(end.since(clock.now()), Duration::from_secs(3));
        assert_eq!(clock.instant(end), Instant::now() + Duration::from_secs(3));
        seconds.store(70, SeqCst);
        assert_eq!(end.since(clock.now()), Duration::ZERO);
        assert!(clock.now() > end);
    }

    #[tokio::test(start_paused = true)]
    async fn a_suspension_is_noticed_while_there_is_a_lease() {
        let (clock, seconds) = suspendable_clock();
        let watching = tokio::spawn(clock.watch_for_suspension());
        let lease = clock.count_lease();
        seconds.store(7, SeqCst);
        clock.jumps().after(0).await;
        drop(lease);
        sleep(Duration::from_secs(1)).await;
        seconds.store(8, SeqCst);
        sleep(Duration::from_secs(60)).await;
        assert_eq!(
            clock.jumps().count(),
            1,
            "suspensions are not polled without a lease"
        );
        drop(clock);
        watching.await.unwrap();
    }

    #[test]
    fn this_machine_reports_suspensions() {
        let slept = machine();
        let first = slept();
        assert!(
            first < Duration::from_secs(1),
            "suspended time counts from the call of `machine`"
        );
        assert!(slept() >= first);
    }
}
