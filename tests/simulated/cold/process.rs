//! A simulated client process: a tokio runtime with its own paused clock, so that the simulation can freeze and kill it.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, UNIX_EPOCH};

use fastrand::Rng;
use futures_util::future::{FutureExt, LocalBoxFuture};
use quorlock::simulation::simulate_host_on_this_thread;
use quorlock::{NodeConfig, Redlock, RedlockBuilder};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;
use tokio::time::{Instant, advance, sleep_until};

use super::SharedLedger;
use super::network::Routes;
use super::plan::CLIENT_EPOCH;
use super::wire::Wire;

/// Returns a node's address. It is an IP address, so that the library resolves no name.
pub(super) fn address(node: usize) -> String {
    format!("127.0.0.{node}:6379")
}

/// Returns the node with this host or address.
pub(super) fn node_at(address: &str) -> usize {
    address.split(['.', ':']).nth(3).unwrap().parse().unwrap()
}

/// Returns a builder for a client of these nodes.
pub(super) fn builder(nodes: &[usize]) -> RedlockBuilder {
    Redlock::builder()
        .urls(nodes.iter().map(|node| format!("redis://{}", address(*node))))
        // The default is the name of the executable, which differs between builds.
        .name("simulated")
        .suspended_time(|| Duration::ZERO)
}

pub(super) fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A job's handle to its process. Times are true times, in milliseconds since the run began.
pub(super) struct Host {
    pub(super) number: usize,
    pub(super) ledger: SharedLedger,
    /// When the process started, in true time and on its runtime's clock.
    born: (u64, Instant),
    /// How long the machine has been suspended.
    slept: Arc<AtomicU64>,
    has_ended: Cell<bool>,
    /// Notified to return control to the world.
    yields: Arc<Notify>,
}

impl Host {
    pub(super) fn now(&self) -> u64 {
        self.time_of(Instant::now().into_std())
    }

    pub(super) fn time_of(&self, instant: std::time::Instant) -> u64 {
        let since = (instant + ms(self.born.0 + self.slept.load(Relaxed))) - self.born.1.into_std();
        since.as_millis() as u64
    }

    pub(super) fn note(&self, event: &'static str, detail: impl std::fmt::Display) {
        let detail = format_args!("client {} {detail}", self.number);
        self.ledger.borrow_mut().note(self.now(), event, detail);
    }

    /// Returns a builder for a client of these nodes, which sees the suspensions of this process.
    pub(super) fn builder(&self, nodes: &[usize]) -> RedlockBuilder {
        let slept = self.slept.clone();
        builder(nodes).suspended_time(move || ms(slept.load(Relaxed)))
    }

    /// Ends the process. Destructors that run afterwards cannot send anything.
    pub(super) async fn exit<T>(&self) -> T {
        self.has_ended.set(true);
        self.yields.notify_one();
        pending().await
    }
}

pub(super) struct Process {
    pub(super) host: Rc<Host>,
    /// The true time up to which the process has run.
    pub(super) time: u64,
    /// The connections that the process has opened since the network last took them.
    pub(super) new_wires: Rc<RefCell<Vec<Wire>>>,
    pub(super) routes: Routes,
    /// Whether the job is expected to end by itself.
    pub(super) is_brief: bool,
    pub(super) is_frozen: bool,
    /// The source of everything random in this process, so that its draws do not affect other processes.
    rng: Rng,
    job: LocalBoxFuture<'static, ()>,
    runtime: Runtime,
}

impl Process {
    /// Returns a process without a job.
    pub(super) fn new(number: usize, time: u64, rng: Rng, ledger: SharedLedger) -> Process {
        // Without an I/O driver, an attempt to use a real socket panics and fails the run.
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        let host = Rc::new(Host {
            number,
            ledger,
            born: (time, runtime.block_on(async { Instant::now() })),
            slept: Arc::default(),
            has_ended: Cell::new(false),
            yields: Arc::default(),
        });
        Process {
            host,
            time,
            new_wires: Rc::default(),
            routes: Routes::default(),
            is_brief: true,
            is_frozen: false,
            rng,
            job: pending().boxed_local(),
            runtime,
        }
    }

    /// Sets the main function of the process. The process exits when `job` returns.
    pub(super) fn set_job(&mut self, job: impl Future<Output = ()> + 'static) {
        let host = self.host.clone();
        self.job = Box::pin(async move {
            job.await;
            host.exit().await
        });
    }

    pub(super) fn has_ended(&self) -> bool {
        self.host.has_ended.get()
    }

    pub(super) fn alive_tasks(&self) -> usize {
        self.runtime.metrics().num_alive_tasks()
    }

    /// Calls `read` with this process's clock as tokio's clock.
    pub(super) fn inside<T>(&self, read: impl FnOnce() -> T) -> T {
        let _inside = self.runtime.enter();
        read()
    }

    /// Runs the process until `horizon`, or until it sends something.
    pub(super) fn run(&mut self, horizon: u64) {
        fastrand::seed(self.rng.u64(..));
        let host = self.host.clone();
        simulate_host_on_this_thread(move || UNIX_EPOCH + ms(CLIENT_EPOCH + host.now()));
        let (wires, yields) = (self.new_wires.clone(), self.host.yields.clone());
        NodeConfig::simulate_on_this_thread(move |host| {
            let (wire, stream) = Wire::open(node_at(host), yields.clone());
            wires.borrow_mut().push(wire);
            stream
        });
        self.time = self.runtime.block_on(async {
            tokio::select! {
                biased;
                () = &mut self.job => {}
                () = self.host.yields.notified() => {}
                () = sleep_until(Instant::now() + ms(horizon - self.time)) => {}
            }
            self.host.now()
        });
    }

    /// Ends a freeze. If the machine `was_suspended`, its timers have not advanced meanwhile.
    pub(super) fn thaw(&mut self, now: u64, was_suspended: bool) {
        let gap = now - self.time;
        if was_suspended {
            self.host.slept.fetch_add(gap, Relaxed);
        } else {
            // Polled only once, so that no task runs outside of `run`.
            self.runtime.block_on(async { advance(ms(gap)).now_or_never() });
        }
        self.time = now;
        self.is_frozen = false;
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Leases read this process's clock when they are dropped.
        let _inside = self.runtime.enter();
        self.job = pending().boxed_local();
    }
}
