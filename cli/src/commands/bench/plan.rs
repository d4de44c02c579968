//! The parameters of a benchmark run (lock names, TTLs and timeouts), and the timing of a single measurement.

use std::time::Duration;

use humantime::format_duration;
use quorlock::cli::{default_request_timeout, lease_ttl};
use quorlock::{LockRequest, MAX_TTL, Redlock};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::args::Bench;
use crate::exit::Failure;

/// The maximum TTL of the benchmark's locks, so that they expire soon if the process is killed.
const MAX_LOCK_TTL: Duration = Duration::from_secs(10);
/// The library's default retention of counter keys. The benchmark sets none, because that would select the slower way of counting.
const DEFAULT_RETENTION: Duration = Duration::from_hours(24);
/// A request timeout that is long enough even for a distant node.
const MIN_ROUND_TRIP_TIMEOUT: Duration = Duration::from_secs(1);

/// The parameters of a benchmark run, derived from the options before the first lock is acquired.
#[derive(Debug)]
pub(crate) struct Plan {
    /// The random prefix of the names of all locks of this run.
    name: String,
    /// The options, with `tasks` sorted and starting at 1.
    pub(crate) args: Bench,
    /// The TTL that the user's leases get with `args.ttl`. The advice is about this TTL.
    pub(crate) lease_ttl: Duration,
    /// The most that a longer `args.ttl` alone could raise `lease_ttl` to.
    pub(crate) longest_lease_ttl: Duration,
    /// The TTL of the benchmark's locks, which may be shorter than `lease_ttl`.
    pub(crate) lock_ttl: Duration,
    /// The request timeout for each node.
    pub(crate) request_timeout: Duration,
    /// How long the nodes keep counter keys that the benchmark has failed to remove.
    pub(crate) retention: Duration,
}

impl Plan {
    pub(crate) fn new(mut args: Bench) -> Result<Plan, Failure> {
        let Bench {
            ttl, duration, hold, ..
        } = args;
        if hold >= duration {
            return Err(Failure::usage(format!(
                "--hold {} is no shorter than --duration {}: the lock would not be handed over",
                format_duration(hold),
                format_duration(duration)
            )));
        }
        let lock_ttl = ttl.min(MAX_LOCK_TTL);
        args.tasks.push(1);
        args.tasks.sort_unstable();
        args.tasks.dedup();
        Ok(Plan {
            name: format!("bench:{:012x}:", fastrand::u64(..1 << 48)),
            args,
            lease_ttl: ttl,
            longest_lease_ttl: MAX_TTL,
            lock_ttl,
            request_timeout: default_request_timeout(ttl).min(lock_ttl / 2),
            retention: DEFAULT_RETENTION,
        })
    }

    /// Applies the guard window of the user's clients. The benchmark's own client has no restart guard, so only a
    /// stored window limits its locks.
    pub(crate) fn limit_ttl(&mut self, has_restart_guard: bool, stored_window: Option<Duration>) {
        [self.lease_ttl, self.longest_lease_ttl] = [self.args.ttl, MAX_TTL].map(|ttl| {
            lease_ttl(
                Some(ttl),
                self.args.guard_window,
                has_restart_guard,
                stored_window,
            )
        });
        self.lock_ttl = self.lock_ttl.min(stored_window.unwrap_or(Duration::MAX));
        self.request_timeout = default_request_timeout(self.lease_ttl).min(self.lock_ttl / 2);
    }

    /// Names the setting that decides `lease_ttl`.
    pub(crate) fn limit_of_leases(&self) -> &'static str {
        if self.lease_ttl < self.args.ttl {
            "guard window"
        } else {
            "TTL"
        }
    }

    /// Returns the number of measurements: one of the round trips, one for each task count, and one of a contended lock.
    pub(crate) fn measurement_count(&self) -> usize {
        self.args.tasks.len() + 2
    }

    pub(crate) fn total_duration(&self) -> Duration {
        self.args.duration * self.measurement_count() as u32
    }

    /// Returns the name of a task's own lock, or with `None` that of the lock which all tasks want.
    pub(crate) fn load_name(&self, task: Option<usize>) -> String {
        match task {
            Some(task) => format!("{}{task}", self.name),
            None => format!("{}handed-over", self.name),
        }
    }

    /// Returns the name of the lock that measures the round trip to a partition's node with this `index`.
    pub(crate) fn round_trip_name(&self, index: usize, is_fenced: bool) -> String {
        let kind = if is_fenced { "fenced" } else { "plain" };
        format!("{}{kind}-{index}", self.name)
    }

    /// Returns the names of all locks that can have a fencing counter.
    pub(crate) fn fenced_names(&self, nodes_per_lock: usize) -> Vec<String> {
        let tasks = self.args.tasks.last().copied().unwrap_or_default();
        let of_loads = (0..tasks)
            .map(Some)
            .chain([None])
            .map(|task| self.load_name(task));
        let of_round_trips = (0..nodes_per_lock).map(|index| self.round_trip_name(index, true));
        of_loads.chain(of_round_trips).collect()
    }

    pub(crate) fn lock(&self, redlock: &Redlock, resource: &str) -> LockRequest {
        redlock
            .lock(resource)
            .ttl(self.lock_ttl)
            .node_budget(self.request_timeout)
    }

    /// Returns the request timeout for measuring round trips. It has a generous lower bound, so that nodes that
    /// are too slow for a short TTL can still be measured.
    pub(crate) fn round_trip_timeout(&self) -> Duration {
        self.request_timeout
            .max(MIN_ROUND_TRIP_TIMEOUT)
            .min(self.lock_ttl / 2)
    }

    /// Returns a glob pattern that matches the Redis keys of this run's locks, for display.
    pub(crate) fn keys(&self) -> String {
        format!("{}{}*", self.args.key_prefix, self.name)
    }
}

/// The time span of one measurement. It ends after a fixed duration, or earlier if the benchmark is interrupted.
#[derive(Clone, Debug)]
pub(crate) struct MeasurementPeriod {
    from: Instant,
    until: Instant,
    stop: CancellationToken,
}

impl MeasurementPeriod {
    pub(crate) fn open(length: Duration, stop: &CancellationToken) -> MeasurementPeriod {
        let from = Instant::now();
        MeasurementPeriod {
            from,
            until: from + length,
            stop: stop.clone(),
        }
    }

    /// Returns whether the measurement has ended, so that no new request should start.
    pub(crate) fn is_over(&self) -> bool {
        self.stop.is_cancelled() || self.remaining().is_zero()
    }

    pub(crate) fn remaining(&self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }

    /// Waits until the measurement ends.
    pub(crate) async fn ended(&self) {
        tokio::select! {
            () = tokio::time::sleep_until(self.until) => {}
            () = self.stop.cancelled() => {}
        }
    }

    /// Converts `count` into a rate, based on the elapsed part of the measurement.
    pub(crate) fn per_second(&self, count: f64) -> f64 {
        let elapsed = Instant::now().min(self.until) - self.from;
        count / elapsed.as_secs_f64().max(1e-9)
    }
}
