//! The load of the part `cancelled`: a client at each site, and calls that all want one lock.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::time::Duration;
use std::{fmt, iter};

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use quorlock::Redlock;
use rslock::{LockError, LockManager};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::client::{Failures, TTL};
use crate::common::network::Addresses;
use crate::common::report::Report;
use crate::common::{self, Outcome};

const WORK: Duration = Duration::from_millis(14);
const PATIENT_TASKS: usize = 20;

pub(crate) struct Site {
    pub(crate) redlock: Redlock,
    rslock: LockManager,
}

impl Site {
    pub(crate) async fn connect(addresses: &Addresses) -> Outcome<Site> {
        let masters = addresses.masters.iter();
        let urls: Vec<_> = masters.map(|master| format!("redis://{master}")).collect();
        // The servers have just started.
        let builder = Redlock::builder().urls(&urls).ttl(TTL).restart_guard(false);
        let redlock = builder.connect().await?;
        let mut rslock = common::rslock::client(&urls)?;
        // `with_rslock` retries instead, so that a call can end between two attempts.
        rslock.set_retry(1, Duration::ZERO);
        // Opens the connections, and loads the scripts.
        common::release(redlock.lock(new_name()).acquire().await?).await?;
        rslock.lock(new_name().as_str(), TTL).await?.release().await;
        Ok(Site { redlock, rslock })
    }
}

/// How rslock's callers poll.
#[derive(Clone, Copy)]
pub(crate) struct Tuning {
    /// A client rejects further concurrent calls at once. In a queue, they would use up their time.
    pub(crate) calls: Option<usize>,
    pub(crate) retry_delay_ms: Option<u64>,
}

impl fmt::Display for Tuning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.retry_delay_ms {
            Some(delay) => write!(f, "retry delay {delay} ms")?,
            None => write!(f, "no retry")?,
        }
        match self.calls {
            Some(calls) => write!(f, ", concurrency limit {calls}"),
            None => Ok(()),
        }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Arrivals {
    pub(crate) per_second: f64,
    pub(crate) timeout: Duration,
    pub(crate) seed: u64,
}

#[derive(Clone, Copy)]
pub(crate) enum Callers {
    /// Tasks that use quorlock without a timeout, and ask again as soon as they are done.
    Patient,
    Quorlock(Arrivals),
    Rslock(Arrivals, Tuning),
}

/// One measurement, on a lock of its own.
pub(crate) struct Turn<'a> {
    sites: &'a [Site],
    name: String,
    window: Range<Instant>,
    finished: Cell<u32>,
    holders: Cell<u32>,
    overlaps: Cell<u32>,
    failures: RefCell<Failures>,
}

impl<'a> Turn<'a> {
    pub(crate) fn new(sites: &'a [Site], warm_up: Duration, window: Duration) -> Self {
        let start = Instant::now() + warm_up;
        Turn {
            sites,
            name: new_name(),
            window: start..start + window,
            finished: Cell::default(),
            holders: Cell::default(),
            overlaps: Cell::default(),
            failures: RefCell::default(),
        }
    }

    /// Returns the jobs finished a second.
    pub(crate) async fn run(self, callers: Callers, label: &str, report: &mut Report) -> f64 {
        match callers {
            Callers::Patient => {
                let task = async |number: usize| {
                    while Instant::now() < self.window.end {
                        self.with_quorlock(number % self.sites.len(), self.window.end)
                            .await;
                    }
                };
                join_all((0..PATIENT_TASKS).map(task)).await;
            }
            Callers::Quorlock(arrivals) => {
                self.offer(arrivals, async |site, deadline| {
                    self.with_quorlock(site, deadline).await
                })
                .await;
            }
            Callers::Rslock(arrivals, tuning) => {
                let calls = tuning.calls.unwrap_or(Semaphore::MAX_PERMITS);
                let limits: Vec<_> = self.sites.iter().map(|_| Semaphore::new(calls)).collect();
                let call = async |site: usize, deadline: Instant| {
                    if let Ok(_permit) = limits[site].try_acquire() {
                        self.with_rslock(site, deadline, tuning).await;
                    }
                };
                self.offer(arrivals, call).await;
            }
        }
        if let overlaps @ 1.. = self.overlaps.get() {
            report.violated(&format!("{label}: {overlaps} times a second holder"));
        }
        for (error, count) in self.failures.take() {
            report.failed(format!("{label}: {count} times {error}"));
        }
        let rate = f64::from(self.finished.get()) / (self.window.end - self.window.start).as_secs_f64();
        eprintln!("{label}: {rate:.1} jobs/s");
        rate
    }

    /// Starts calls as a Poisson process, each with a random site and its deadline.
    async fn offer(&self, arrivals: Arrivals, call: impl AsyncFn(usize, Instant)) {
        let mut random = fastrand::Rng::with_seed(arrivals.seed);
        let mut next = Instant::now();
        let schedule = iter::from_fn(|| {
            next += Duration::from_secs_f64((1.0 - random.f64()).ln().abs() / arrivals.per_second);
            (next < self.window.end).then(|| (next, random.usize(..self.sites.len())))
        });
        let call = &call;
        let calls = schedule.map(|(arrival, site)| async move {
            sleep_until(arrival).await;
            call(site, (arrival + arrivals.timeout).min(self.window.end)).await;
        });
        calls.collect::<FuturesUnordered<_>>().count().await;
    }

    async fn with_quorlock(&self, site: usize, deadline: Instant) {
        let request = self.sites[site].redlock.lock(&self.name);
        if let Ok(Err(error)) = timeout_at(deadline, request.run(|_| self.work())).await {
            self.count_failure(error);
        }
    }

    /// Never cancels an attempt or a release, because rslock would leave its keys for the whole TTL.
    async fn with_rslock(&self, site: usize, deadline: Instant, tuning: Tuning) {
        while Instant::now() < deadline {
            match self.sites[site].rslock.lock(self.name.as_str(), TTL).await {
                Ok(lock) => {
                    let _ = timeout_at(deadline, self.work()).await;
                    return lock.release().await;
                }
                Err(LockError::Unavailable) => {}
                Err(error) => return self.count_failure(error),
            }
            let Some(delay) = tuning.retry_delay_ms else {
                return;
            };
            let retry = Instant::now() + Duration::from_millis(fastrand::u64(..delay));
            sleep_until(retry.min(deadline)).await;
        }
    }

    async fn work(&self) {
        if self.holders.replace(self.holders.get() + 1) > 0 {
            self.overlaps.set(self.overlaps.get() + 1);
        }
        let _holder = Holder(&self.holders);
        sleep(WORK).await;
        if self.window.contains(&Instant::now()) {
            self.finished.set(self.finished.get() + 1);
        }
    }

    fn count_failure(&self, error: impl fmt::Display) {
        *self.failures.borrow_mut().entry(error.to_string()).or_default() += 1;
    }
}

/// Lowers the number of holders even if the work is cancelled.
struct Holder<'a>(&'a Cell<u32>);

impl Drop for Holder<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

fn new_name() -> String {
    format!("hot:{}", fastrand::u64(..))
}
