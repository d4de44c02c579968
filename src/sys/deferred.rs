//! Defers the start of tasks that are usually cancelled before they have anything to do, such as the watchdogs of short leases.
//!
//! Deferred tasks form a batch with one timer. The whole batch starts [`MAX_DELAY`] after its first task was deferred, or as soon as a
//! clock jumps or the client shuts down. A task that is cancelled before that costs no spawn, no timer and no wake-up.

use std::mem;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use slab::Slab;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::clock::Clock;
use super::mutex::lock;
use super::runtime::Runtime;

/// A deferred task starts at most this much later.
pub(crate) const MAX_DELAY: Duration = Duration::from_millis(100);

pub(crate) trait DeferredTask: Send + Sync {
    /// Spawns the task. May still be called just after the task was cancelled from another thread.
    fn start(self: Arc<Self>);
}

/// The deferred tasks of one client. Clones share them.
#[derive(Clone)]
pub(crate) struct DeferredTasks(Arc<Shared>);

struct Shared {
    runtime: Runtime,
    clock: Clock,
    closed: CancellationToken,
    batch: Mutex<Batch>,
}

#[derive(Default)]
struct Batch {
    number: u64,
    tasks: Slab<Weak<dyn DeferredTask>>,
    /// The count of clock jumps that the batch's timer knows. `None` until the first task is deferred.
    jumps: Option<u64>,
}

/// A task's place in a batch. Dropping it cancels the task, unless the task has started.
pub(crate) struct Deferral {
    tasks: DeferredTasks,
    batch: u64,
    index: usize,
}

impl DeferredTasks {
    /// `closed` is the client's shutdown signal, which the batch's timer must not outlive.
    pub(crate) fn new(runtime: Runtime, clock: Clock, closed: CancellationToken) -> DeferredTasks {
        DeferredTasks(Arc::new(Shared {
            runtime,
            clock,
            closed,
            batch: Mutex::default(),
        }))
    }

    /// Starts `task` within [`MAX_DELAY`], or once the count of clock jumps is above `jumps`. Returns `None` if a clock has just
    /// jumped: the caller must then start the task.
    pub(crate) fn defer(&self, task: Weak<dyn DeferredTask>, jumps: u64) -> Option<Deferral> {
        let mut batch = lock(&self.0.batch);
        let is_first = batch.jumps.is_none();
        if *batch.jumps.get_or_insert(jumps) != jumps {
            return None;
        }
        let deferral = Deferral {
            tasks: self.clone(),
            batch: batch.number,
            index: batch.tasks.insert(task),
        };
        drop(batch);
        if is_first {
            let due = Instant::now() + MAX_DELAY;
            self.0.runtime.spawn_pooled(self.clone().start_batch(due, jumps));
        }
        Some(deferral)
    }

    async fn start_batch(self, due: Instant, jumps: u64) {
        tokio::select! {
            biased;
            _ = self.0.clock.jumps().after(jumps) => {}
            () = self.0.closed.cancelled() => {}
            () = sleep_until(due) => {}
        }
        let tasks = {
            let mut batch = lock(&self.0.batch);
            batch.number += 1;
            batch.jumps = None;
            mem::take(&mut batch.tasks)
        };
        for task in tasks.into_iter().filter_map(|(_, task)| task.upgrade()) {
            task.start();
        }
    }
}

impl Drop for Deferral {
    fn drop(&mut self) {
        let mut batch = lock(&self.tasks.0.batch);
        if batch.number == self.batch {
            batch.tasks.try_remove(self.index);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use tokio::time::sleep;

    use super::*;

    const TICK: Duration = Duration::from_millis(1);

    impl DeferredTask for AtomicUsize {
        fn start(self: Arc<Self>) {
            self.fetch_add(1, SeqCst);
        }
    }

    fn setup() -> DeferredTasks {
        let clock = Clock::new(Arc::new(|| Duration::ZERO));
        DeferredTasks::new(Runtime::current().unwrap(), clock, CancellationToken::new())
    }

    /// Returns how often the task has started, and its deferral.
    fn defer(tasks: &DeferredTasks, jumps: u64) -> (Arc<AtomicUsize>, Option<Deferral>) {
        let starts = Arc::new(AtomicUsize::new(0));
        let task: Weak<AtomicUsize> = Arc::downgrade(&starts);
        let deferral = tasks.defer(task, jumps);
        (starts, deferral)
    }

    #[tokio::test(start_paused = true)]
    async fn tasks_start_after_the_delay_unless_cancelled() {
        let tasks = setup();
        let (cancelled, _) = defer(&tasks, 0);
        sleep(MAX_DELAY - TICK).await;
        let (kept, _deferral) = defer(&tasks, 0);
        assert_eq!(kept.load(SeqCst), 0);
        sleep(2 * TICK).await;
        assert_eq!((cancelled.load(SeqCst), kept.load(SeqCst)), (0, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn an_old_deferral_cancels_nothing_in_the_next_batch() {
        let tasks = setup();
        let (first, old) = defer(&tasks, 0);
        sleep(MAX_DELAY + TICK).await;
        let (second, _deferral) = defer(&tasks, 0);
        drop(old);
        sleep(MAX_DELAY + TICK).await;
        assert_eq!((first.load(SeqCst), second.load(SeqCst)), (1, 1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_shutdown_starts_the_batch_and_ends_its_timer() {
        let tasks = setup();
        let (starts, _deferral) = defer(&tasks, 0);
        tasks.0.closed.cancel();
        sleep(TICK).await;
        assert_eq!(starts.load(SeqCst), 1);
        assert_eq!(tasks.0.runtime.metrics().num_alive_tasks(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_clock_jump_starts_the_batch() {
        let tasks = setup();
        let (starts, _deferral) = defer(&tasks, 0);
        tasks.0.clock.jumped();
        sleep(TICK).await;
        assert_eq!(starts.load(SeqCst), 1);
        let (_, next) = defer(&tasks, 1);
        assert!(next.is_some());
        assert!(defer(&tasks, 0).1.is_none(), "the caller missed a jump");
    }
}
