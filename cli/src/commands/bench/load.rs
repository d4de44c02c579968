//! Measures acquires and releases on all nodes by concurrent tasks. Either each task has its own lock (uncontended), or
//! all tasks compete for one lock (contended, the "handover").
//!
//! The load is a closed loop: a task sends its next request only after the previous reply. A stall therefore adds only
//! one slow sample for each task, however long the stall lasts.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorlock::Redlock;
use rustix::time::ClockId;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::plan::{MeasurementPeriod, Plan};
use super::tally::{Failures, Latencies, VoteCounter, lock};
use crate::process::reaper::time;

/// The delay after a failed acquire or release. An immediate retry would only repeat the same error.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// The configuration and the results of one load measurement.
#[derive(Clone, Debug, Default)]
pub(crate) struct Load {
    pub(crate) tasks: usize,
    /// Whether all tasks compete for the same lock.
    pub(crate) is_contended: bool,
    pub(crate) acquire: Latencies,
    pub(crate) release: Latencies,
    /// For a contended lock, the time from the start of a release until the next task acquires the lock.
    pub(crate) gap: Latencies,
    /// For a contended lock, the time from the acquire until the start of its release.
    pub(crate) held: Latencies,
    /// For a contended lock, how many times each task acquired the lock.
    pub(crate) grants: Vec<u64>,
    pub(crate) failures: Failures,
    /// Completed acquire and release pairs per second, excluding those that finish after the measurement has ended.
    pub(crate) per_second: f64,
    /// The CPU usage of this process, as a percentage of one core.
    pub(crate) cpu_percent: f64,
    /// When the latest release of the contended lock started. The next acquire measures `gap` from this time.
    released_at: Option<Instant>,
}

impl Load {
    /// Returns the load measurements to run, with empty results: an uncontended one for each task count, then the
    /// contended handover.
    pub(crate) fn planned(plan: &Plan) -> impl Iterator<Item = Load> {
        let uncontended = plan.args.tasks.iter().map(|&tasks| (tasks, false));
        let loads = uncontended.chain([(plan.args.waiters, true)]);
        loads.map(|(tasks, is_contended)| Load {
            tasks,
            is_contended,
            grants: vec![0; if is_contended { tasks } else { 0 }],
            ..Load::default()
        })
    }

    pub(crate) fn name(&self) -> String {
        let tasks = self.tasks;
        if self.is_contended {
            // The JSON event `measuring` has this name, so its spelling must stay.
            format!("hand-over, {tasks} waiters")
        } else if tasks == 1 {
            "one task".to_owned()
        } else {
            format!("{tasks} tasks")
        }
    }
}

/// Runs the `planned` measurement, and returns it with its results filled in.
pub(crate) async fn measure(
    plan: &Arc<Plan>,
    redlock: &Redlock,
    vote_counter: &VoteCounter,
    planned: Load,
    stop: &CancellationToken,
) -> Load {
    let tasks = planned.tasks;
    let is_contended = planned.is_contended;
    let results = Arc::new(Mutex::new(planned));
    let new_task = |number: usize| Task {
        plan: plan.clone(),
        redlock: redlock.clone(),
        vote_counter: vote_counter.clone(),
        is_contended,
        number,
        name: plan.load_name((!is_contended).then_some(number)),
        results: results.clone(),
    };
    let mut running = JoinSet::new();
    // Warm up: acquire each uncontended lock once, so that creating its fencing counter is not measured.
    if !is_contended {
        for number in 0..tasks {
            let task = new_task(number);
            running.spawn(async move {
                task.acquire_and_release(None).await;
            });
        }
    }
    std::mem::take(&mut running).join_all().await;

    let period = MeasurementPeriod::open(plan.args.duration, stop);
    let cpu = time(ClockId::ProcessCPUTime);
    for number in 0..tasks {
        let task = new_task(number);
        let period = period.clone();
        running.spawn(async move {
            while !period.is_over() {
                if !task.acquire_and_release(Some(&period)).await {
                    sleep(RETRY_DELAY).await;
                }
            }
        });
    }
    period.ended().await;
    {
        let cpu = time(ClockId::ProcessCPUTime).saturating_sub(cpu);
        let mut results = lock(&results);
        results.per_second = period.per_second(results.release.count() as f64);
        results.cpu_percent = period.per_second(100.0 * cpu.as_secs_f64());
    }
    // Wait for the operations still in flight. Dropping them would remove the slowest samples from the latencies.
    running.join_all().await;
    lock(&results).clone()
}

/// One of the concurrent tasks of a measurement. All tasks record into the same `results`.
struct Task {
    plan: Arc<Plan>,
    redlock: Redlock,
    vote_counter: VoteCounter,
    is_contended: bool,
    number: usize,
    name: String,
    results: Arc<Mutex<Load>>,
}

impl Task {
    /// Acquires and releases the task's lock, and returns whether both succeeded. `period` is `None` during the
    /// warm-up, which records only failures.
    async fn acquire_and_release(&self, period: Option<&MeasurementPeriod>) -> bool {
        let acquire_started = Instant::now();
        let request = self.plan.lock(&self.redlock, &self.name);
        let acquired = match period {
            Some(period) if self.is_contended => {
                // Wait beyond the end of the measurement, so that tasks still queued at that point get the lock instead
                // of timing out.
                let limit = period.remaining() + 2 * self.plan.request_timeout.max(Duration::from_secs(1));
                request.within(limit).acquire().await
            }
            _ => request.try_acquire().await,
        };
        let acquired_at = Instant::now();
        let lease = match acquired {
            Ok(lease) => lease,
            Err(error) => {
                lock(&self.results).failures.acquire(&error);
                self.vote_counter.count(error.votes());
                return false;
            }
        };
        if let Some(period) = period {
            {
                let mut results = lock(&self.results);
                results.acquire.record(acquired_at - acquire_started);
                if let Some(grants) = results.grants.get_mut(self.number) {
                    *grants += 1;
                }
                if let Some(released) = results.released_at.take() {
                    results.gap.record(acquired_at - released);
                }
            }
            self.vote_counter.count(Some(lease.votes()));
            if self.is_contended && !self.plan.args.hold.is_zero() {
                tokio::select! {
                    () = sleep(self.plan.args.hold) => {}
                    () = period.ended() => {}
                }
            }
        }
        let release_started = Instant::now();
        if self.is_contended {
            let mut results = lock(&self.results);
            results.held.record(release_started - acquired_at);
            results.released_at = Some(release_started);
        }
        let outcome = lease.release().await;
        let took = release_started.elapsed();
        let mut results = lock(&self.results);
        let is_released = results.failures.release(&outcome);
        if is_released && period.is_some() {
            results.release.record(took);
        }
        is_released
    }
}
