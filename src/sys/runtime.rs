//! A handle to the tokio runtime of a client: the caller's, or one on the client's own thread.
//! The client's connections, renewals and key deletions run there.

use std::future::pending;
use std::net;
use std::ops::Deref;
use std::panic::catch_unwind;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, mpsc};
use std::task::Waker;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use futures_util::future::{BoxFuture, FutureExt};
use tokio::net::UdpSocket;
use tokio::runtime::{Builder, Handle, RuntimeFlavor};
use tokio::task;
use tokio::time::Sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::alarm::Alarm;
use super::fork::Origin;
#[cfg(feature = "simulation")]
use super::host::{self, Stalls};
#[cfg(feature = "blocking")]
use super::mutex::lock;
use super::reports;
use super::supervisor::{Supervision, Supervisor};

/// Why a client cannot use the current runtime.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RuntimeError {
    /// The caller is not inside a tokio runtime.
    Missing,
    /// The runtime was built without calling this builder method.
    BuiltWithout(&'static str),
    /// The client's own thread, or its runtime, could not be started.
    NoThread,
}

/// How far a runtime is from its end.
#[derive(Clone, Copy)]
pub(crate) enum Stage {
    Running,
    DroppingTasks,
    /// All tasks are gone. Blocking threads may still run.
    Ended,
}

/// How many tasks a worker of tokio's multi-threaded runtime can queue.
pub(crate) const WORKER_QUEUE: usize = 256;

/// The runtime's global queue, in which tasks from other threads wait.
#[derive(Clone, Copy)]
pub(crate) struct GlobalQueue {
    pub(crate) tasks: usize,
    /// Whether the runtime's own tasks go there, too, if a worker's queue is full.
    pub(crate) takes_overflow: bool,
}

/// A reading of those counters of tokio that show whether a runtime runs tasks.
#[derive(Default)]
pub(crate) struct Activity {
    /// A worker adds to this time only when it parks, or after 61 polls by default.
    busy: Duration,
    /// Falls as soon as a task ends, unless others are spawned.
    alive_tasks: usize,
}

impl Activity {
    /// `false` proves nothing, because the counters can lag.
    pub(crate) fn has_run_tasks_since(&self, earlier: &Activity) -> bool {
        self.busy > earlier.busy || self.alive_tasks < earlier.alive_tasks
    }
}

/// Dropping it cancels a call of [`Runtime::wake_after`].
pub(crate) type Timer = Box<dyn Send>;

/// A runtime handle that also tracks whether the runtime has shut down.
#[derive(Clone)]
pub(crate) struct Runtime(Arc<Shared>);

/// Behind a single `Arc`, because every timer clones the `Runtime`.
struct Shared {
    handle: Handle,
    has_ended: Arc<AtomicBool>,
    /// `None` unless the runtime has several workers.
    supervisor: Option<Arc<Supervisor>>,
    own_thread: Option<OwnThread>,
    origin: Origin,
    /// Holds this handle's tasks back while a simulation stalls them.
    #[cfg(feature = "simulation")]
    stalls: Option<Stalls>,
}

struct OwnThread {
    stop: CancellationToken,
    _stop_on_drop: DropGuard,
    #[cfg_attr(not(feature = "blocking"), allow(dead_code))]
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl OwnThread {
    fn new(stop: CancellationToken, thread: Option<JoinHandle<()>>) -> OwnThread {
        OwnThread {
            _stop_on_drop: stop.clone().drop_guard(),
            stop,
            thread: Mutex::new(thread),
        }
    }
}

impl Runtime {
    /// Returns the current runtime, which must have timers.
    pub(crate) fn current() -> Result<Runtime, RuntimeError> {
        let handle = Handle::try_current().map_err(|_| RuntimeError::Missing)?;
        if !has_timers() {
            return Err(RuntimeError::BuiltWithout("enable_time"));
        }
        Ok(Runtime::new(handle, None))
    }

    /// Starts a runtime on a new thread. It ends with the work of [`watch`](Self::watch), or with its last handle.
    ///
    /// If the caller [must not wait](reports::may_wait) for a log subscriber, neither does the new thread.
    pub(crate) fn on_own_thread() -> Result<Runtime, RuntimeError> {
        let stop = CancellationToken::new();
        // A simulated thread shares the runtime and its clock, but not its stalls.
        #[cfg(feature = "simulation")]
        if host::stalls().is_some() {
            let own_thread = OwnThread::new(stop, None);
            return Ok(Runtime::new(Handle::current(), Some(own_thread)));
        }
        let stopped = stop.clone().cancelled_owned();
        let (started, handle) = mpsc::channel();
        let run = move || {
            // The runtime is built on the new thread, because tokio panics if a runtime is dropped within another one.
            if let Ok(runtime) = Builder::new_current_thread().enable_all().build() {
                let _ = started.send(runtime.handle().clone());
                runtime.block_on(stopped);
                // Do not wait for blocking tasks: a hung DNS lookup would block the caller that joins this thread.
                runtime.shutdown_background();
            }
        };
        let thread = thread::Builder::new().name("quorlock".into());
        let thread = thread.spawn(reports::for_new_thread(run));
        let own_thread = OwnThread::new(stop, thread.ok());
        let handle = handle.recv().map_err(|_| RuntimeError::NoThread)?;
        Ok(Runtime::new(handle, Some(own_thread)))
    }

    fn new(handle: Handle, own_thread: Option<OwnThread>) -> Runtime {
        let has_workers = handle.runtime_flavor() != RuntimeFlavor::CurrentThread;
        Runtime(Arc::new(Shared {
            supervisor: has_workers.then(|| Supervisor::new(handle.clone())),
            handle,
            has_ended: Arc::default(),
            #[cfg(feature = "simulation")]
            stalls: host::stalls().filter(|_| own_thread.is_none()),
            own_thread,
            origin: Origin::default(),
        }))
    }

    /// Returns the current runtime, which must have timers and I/O.
    pub(crate) fn current_with_io() -> Result<Runtime, RuntimeError> {
        let runtime = Runtime::current()?;
        if !has_io() {
            return Err(RuntimeError::BuiltWithout("enable_io"));
        }
        Ok(runtime)
    }

    /// Spawns `work`. When `work` completes, or is dropped because the runtime shuts down, marks the runtime as ended and calls `on_end`.
    pub(crate) fn watch(
        &self,
        work: impl Future<Output = ()> + Send + 'static,
        on_end: impl Fn() + Send + 'static,
    ) {
        let guard = ShutdownGuard {
            has_ended: self.0.has_ended.clone(),
            on_end,
        };
        self.stop_after(async move {
            work.await;
            drop(guard);
        });
    }

    /// Spawns `work`, and afterwards ends the client's own thread, if it has one.
    pub(crate) fn stop_after(&self, work: impl Future + Send + 'static) {
        let stop = self
            .0
            .own_thread
            .as_ref()
            .map(|own| own.stop.clone().drop_guard());
        self.spawn_supervised(async move {
            work.await;
            drop(stop);
        });
    }

    /// Returns whether this is a forked child, and an ancestor has created this handle (L12).
    #[inline]
    pub(crate) fn is_inherited(&self) -> bool {
        self.0.origin.is_inherited()
    }

    /// Returns whether this is a forked child, and the runtime's threads have stayed in the parent (L12). A
    /// runtime without threads of its own can go on in the child.
    #[inline]
    pub(crate) fn has_lost_threads(&self) -> bool {
        self.is_inherited() && (self.0.own_thread.is_some() || self.0.supervisor.is_some())
    }

    /// Blocks until the client's own thread has ended.
    #[cfg(feature = "blocking")]
    pub(crate) fn join(&self) {
        let own = self.0.own_thread.as_ref();
        if let Some(thread) = own.and_then(|own| lock(&own.thread).take()) {
            // If the thread panicked, the panic hook has already reported it.
            let _ = thread.join();
        }
    }

    /// Spawns `work`, and discards its output. Boxed, because tokio compiles a whole task for each type of future.
    pub(crate) fn spawn(&self, work: impl Future + Send + 'static) -> task::JoinHandle<()> {
        self.spawn_boxed(work.map(drop).boxed())
    }

    pub(crate) fn spawn_boxed<T: Send + 'static>(&self, work: BoxFuture<'static, T>) -> task::JoinHandle<T> {
        #[cfg(feature = "simulation")]
        let work = match self.0.stalls.clone() {
            Some(stalls) => host::with_stalls(stalls, work),
            None => work,
        };
        self.0.handle.spawn(work)
    }

    /// Spawns one of the few tasks on which all leases depend.
    pub(crate) fn spawn_supervised(&self, work: impl Future + Send + 'static) {
        match &self.0.supervisor {
            Some(supervisor) => supervisor.spawn(work.map(drop).boxed()),
            None => drop(self.spawn(work)),
        }
    }

    /// Spawns supervised work of which there may be much, such as a lease's watchdog.
    pub(crate) fn spawn_pooled(&self, work: impl Future<Output = ()> + Send + 'static) {
        match &self.0.supervisor {
            Some(supervisor) => supervisor.add_to_pool(work.boxed()),
            None => drop(self.spawn_boxed(work.boxed())),
        }
    }

    /// Keeps the supervised work running beside blocked workers, until the result is dropped.
    pub(crate) fn supervise(&self) -> Option<Supervision> {
        self.0.supervisor.as_ref().map(Supervisor::supervise)
    }

    /// Returns whether the user's program can block or end this runtime.
    pub(crate) fn may_stall(&self) -> bool {
        #[cfg(feature = "simulation")]
        if host::is_simulated() {
            return self.0.stalls.is_some();
        }
        self.0.own_thread.is_none()
    }

    /// Wakes `waker` after `delay`, on the timer thread, even if this runtime is stalled or has ended.
    pub(crate) fn wake_after(&self, delay: Duration, waker: &Waker) -> Timer {
        #[cfg(feature = "simulation")]
        if self.0.stalls.is_some() {
            let waker = waker.clone();
            let task = self.0.handle.spawn(async move {
                tokio::time::sleep(delay).await;
                waker.wake();
            });
            return Box::new(tokio_util::task::AbortOnDropHandle::new(task));
        }
        let mut alarm = Alarm::at(Instant::now() + delay);
        // Without a thread, the alarm waits until another alarm has started one.
        alarm.register(waker);
        Box::new(alarm)
    }

    /// Returns whether this runtime's clock differs from that of other threads, because a test has paused it.
    pub(crate) fn has_own_time(&self) -> bool {
        #[cfg(feature = "simulation")]
        if self.0.stalls.is_some() {
            return false;
        }
        let _entered = self.enter();
        let (before, own) = (Instant::now(), tokio::time::Instant::now().into_std());
        own < before || own > Instant::now()
    }

    /// Returns whether the runtime has dropped the task of [`watch`](Self::watch). Other tasks may be dropped earlier or later.
    pub(crate) fn has_ended(&self) -> bool {
        self.0.has_ended.load(SeqCst)
    }

    /// Returns the stage, in whatever order the runtime drops its tasks. This costs a spawn.
    pub(crate) fn stage(&self, end_of_tasks: &EndOfTasks) -> Stage {
        // tokio has no query for this. But before it drops its first task, it begins to cancel new tasks within `spawn`.
        let task = self.spawn_boxed(pending::<()>().boxed());
        if !task.is_finished() {
            task.abort();
            Stage::Running
        } else if end_of_tasks.has_passed() {
            Stage::Ended
        } else {
            Stage::DroppingTasks
        }
    }

    /// Lets the supervised work overtake the runtime's other tasks, if it has not run since the last call.
    pub(crate) fn hurry_supervised(&self) {
        if let Some(supervisor) = &self.0.supervisor {
            supervisor.hurry();
        }
    }

    pub(crate) fn activity(&self) -> Activity {
        // A simulated stall holds only this handle's tasks back, and tokio would count the others.
        #[cfg(feature = "simulation")]
        if self.0.stalls.is_some() {
            return Activity::default();
        }
        let metrics = self.0.handle.metrics();
        let workers = 0..metrics.num_workers();
        Activity {
            busy: workers
                .map(|worker| metrics.worker_total_busy_duration(worker))
                .sum(),
            alive_tasks: metrics.num_alive_tasks(),
        }
    }

    pub(crate) fn global_queue(&self) -> GlobalQueue {
        GlobalQueue {
            tasks: self.0.handle.metrics().global_queue_depth(),
            takes_overflow: self.0.supervisor.is_some(),
        }
    }

    /// Returns whether the caller is running on this runtime, and the runtime has not shut down. Only then can tokio's timers be used.
    pub(crate) fn is_current(&self) -> bool {
        // A handle can still be entered after its runtime has shut down, or in a forked child.
        Handle::try_current().is_ok_and(|current| current.id() == self.0.handle.id())
            && !self.has_ended()
            && !self.has_lost_threads()
    }
}

/// As [`Runtime::spawn`], on the caller's runtime.
pub(crate) fn spawn(work: impl Future + Send + 'static) -> task::JoinHandle<()> {
    tokio::spawn(work.map(drop).boxed())
}

impl Deref for Runtime {
    type Target = Handle;

    fn deref(&self) -> &Handle {
        &self.0.handle
    }
}

/// Detects that a runtime shuts down. tokio drops its tasks before it stops its timers, so this guard is dropped before polling a
/// timer would panic.
struct ShutdownGuard<F: Fn()> {
    has_ended: Arc<AtomicBool>,
    on_end: F,
}

impl<F: Fn()> Drop for ShutdownGuard<F> {
    fn drop(&mut self) {
        self.has_ended.store(true, SeqCst);
        (self.on_end)();
    }
}

/// Tells whether a runtime that ends has dropped its last task. tokio has no query for this, but fires all timers right afterwards.
pub(crate) struct EndOfTasks(Pin<Box<Sleep>>);

impl EndOfTasks {
    pub(crate) fn of(runtime: &Runtime) -> EndOfTasks {
        let _entered = runtime.enter();
        let mut timer = Box::pin(tokio::time::sleep(Duration::MAX));
        // A reset registers the timer. A poll would do so too, but panics if the runtime has ended.
        let deadline = timer.deadline();
        timer.as_mut().reset(deadline);
        EndOfTasks(timer)
    }

    fn has_passed(&self) -> bool {
        self.0.is_elapsed()
    }
}

/// Returns whether the current runtime has timers. tokio has no query for this, so create a timer and catch the panic.
fn has_timers() -> bool {
    catch_unwind(|| drop(tokio::time::sleep(Duration::ZERO))).is_ok()
}

/// Returns whether the current runtime has an I/O driver, by registering a socket and catching the panic.
fn has_io() -> bool {
    // Simulated connections are streams in memory, which need no I/O driver.
    #[cfg(feature = "simulation")]
    if host::is_simulated() {
        return true;
    }
    let Ok(socket) = net::UdpSocket::bind((net::Ipv4Addr::LOCALHOST, 0)) else {
        // Without a socket there is no way to check. A missing driver then shows when the client connects.
        return true;
    };
    if socket.set_nonblocking(true).is_err() {
        return true;
    }
    catch_unwind(|| drop(UdpSocket::from_std(socket))).is_ok()
}
