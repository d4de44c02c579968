//! Keeps a client's tasks running while other tasks block workers of a multi-threaded runtime (T7).
//!
//! tokio can leave a ready task waiting although workers are idle. No worker takes over the I/O driver from a blocked one, and none
//! steals the task that a blocked worker has woken last (its LIFO slot). So the timer thread wakes each supervised future regularly,
//! which rouses an idle worker. A future that is not polled after that moves to a new task.

use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::coop::has_budget_remaining;

use super::alarm::Alarm;
use super::mutex::lock;

/// A blocked worker delays a supervised future by two intervals at most.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The checks that follow the last lease, so that its release gets through.
const FINAL_CHECKS: u32 = 4;

type Work = BoxFuture<'static, ()>;

pub(super) struct Supervisor {
    runtime: Handle,
    state: Mutex<State>,
    /// Each [`Supervision`] has a clone.
    users: Arc<()>,
    pool: mpsc::UnboundedSender<Work>,
}

#[derive(Default)]
struct State {
    futures: Vec<Weak<Mutex<Supervised>>>,
    next_check: Option<Alarm>,
    checks_left: u32,
}

/// The supervisor makes its checks while such a value exists.
pub(crate) struct Supervision {
    _user: Arc<()>,
}

struct Supervised {
    /// `None` once it has completed or panicked.
    work: Option<Work>,
    /// The number of the task that may poll `work`.
    task: u64,
    progress: Progress,
}

enum Progress {
    Polled(Waker),
    /// The future has not been polled since it was spawned, or since the last check woke it.
    Due,
    /// Its new task is in a queue that any worker serves, so another move would not help.
    Moved,
}

impl Supervisor {
    pub(super) fn new(runtime: Handle) -> Arc<Supervisor> {
        let (pool, added) = mpsc::unbounded_channel();
        let supervisor = Arc::new(Supervisor {
            runtime,
            state: Mutex::default(),
            users: Arc::default(),
            pool,
        });
        supervisor.spawn(run_pool(added).boxed());
        supervisor
    }

    pub(super) fn spawn(&self, work: Work) {
        let future = Arc::new(Mutex::new(Supervised {
            work: Some(work),
            task: 0,
            progress: Progress::Due,
        }));
        let mut state = lock(&self.state);
        state.futures.retain(|future| future.strong_count() > 0);
        state.futures.push(Arc::downgrade(&future));
        drop(state);
        self.spawn_task(future, 0);
    }

    pub(super) fn add_to_pool(&self, work: Work) {
        // The pool ends only with the runtime, which would drop a new task, too.
        let _ = self.pool.send(work);
    }

    pub(super) fn supervise(self: &Arc<Self>) -> Supervision {
        let _user = self.users.clone();
        let mut state = lock(&self.state);
        state.checks_left = FINAL_CHECKS;
        state.next_check.get_or_insert_with(|| self.schedule_check());
        Supervision { _user }
    }

    fn schedule_check(self: &Arc<Self>) -> Alarm {
        let mut alarm = Alarm::at(Instant::now() + CHECK_INTERVAL);
        // Without a thread, the check waits until another alarm has started one.
        alarm.register(&Waker::from(self.clone()));
        alarm
    }

    fn spawn_task(&self, future: Arc<Mutex<Supervised>>, task: u64) {
        self.runtime
            .spawn(poll_fn(move |cx| lock(&future).poll(task, cx)));
    }

    fn check(&self, future: &Arc<Mutex<Supervised>>) {
        // The mutex is taken while a worker polls the future.
        let Ok(mut supervised) = future.try_lock() else {
            return;
        };
        match std::mem::replace(&mut supervised.progress, Progress::Moved) {
            Progress::Polled(waker) => {
                supervised.progress = Progress::Due;
                drop(supervised);
                waker.wake();
            }
            Progress::Due => {
                supervised.task += 1;
                let task = supervised.task;
                drop(supervised);
                self.spawn_task(future.clone(), task);
            }
            Progress::Moved => {}
        }
    }
}

impl Wake for Supervisor {
    /// Makes one check, on the timer thread.
    fn wake(self: Arc<Self>) {
        let mut state = lock(&self.state);
        if Arc::strong_count(&self.users) == 1 {
            state.checks_left = state.checks_left.saturating_sub(1);
        }
        state.next_check = (state.checks_left > 0).then(|| self.schedule_check());
        let futures: Vec<_> = state.futures.iter().filter_map(Weak::upgrade).collect();
        drop(state);
        for future in &futures {
            self.check(future);
        }
    }
}

impl Supervised {
    fn poll(&mut self, task: u64, cx: &mut Context<'_>) -> Poll<()> {
        let Some(mut work) = self.work.take_if(|_| task == self.task) else {
            return Poll::Ready(());
        };
        if !matches!(self.progress, Progress::Polled(_)) {
            self.progress = Progress::Polled(cx.waker().clone());
        }
        let poll = work.poll_unpin(cx);
        self.work = poll.is_pending().then_some(work);
        poll
    }
}

/// Runs many futures as one, so that a check costs the same for any number of leases.
async fn run_pool(mut added: mpsc::UnboundedReceiver<Work>) {
    let mut running = FuturesUnordered::new();
    loop {
        tokio::select! {
            // A panic ends only its own future, as it would end only its own task.
            Some(work) = added.recv() => running.push(AssertUnwindSafe(within_budget(work)).catch_unwind()),
            Some(_) = running.next() => {}
            else => return,
        }
    }
}

/// Lets the pool yield once its cooperative budget is spent. `FuturesUnordered` would otherwise poll every ready future in vain.
fn within_budget(mut work: Work) -> impl Future<Output = ()> {
    poll_fn(move |cx| {
        if has_budget_remaining() {
            return work.poll_unpin(cx);
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
}
