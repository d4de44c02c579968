//! A client process: a runtime with a paused clock of its own, so that it can be frozen and killed.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::{FutureExt, LocalBoxFuture};
use quorlock::{NodeConfig, RedlockBuilder};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;
use tokio::time::{Instant, advance, sleep_until};

use super::ledger::Ledger;
use super::wire::Wire;

/// Returns a node's address. It is no name, so nothing is resolved.
pub(super) fn address(node: usize) -> String {
    format!("127.0.0.{node}:6379")
}

/// Returns the node with this host or address.
pub(super) fn node_at(address: &str) -> usize {
    address.split(['.', ':']).nth(3).unwrap().parse().unwrap()
}

pub(super) fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// What a job knows of its process. Times are true ones, in milliseconds since the run began.
pub(super) struct Host {
    pub(super) number: usize,
    pub(super) ledger: Rc<RefCell<Ledger>>,
    born: (u64, Instant),
    /// How long the machine has been suspended.
    slept: Arc<AtomicU64>,
    has_ended: Cell<bool>,
    /// Returns control to the world.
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

    /// Ends the process. What it drops afterwards reaches no node.
    pub(super) async fn exit<T>(&self) -> T {
        self.has_ended.set(true);
        self.yields.notify_one();
        pending().await
    }
}

pub(super) struct Process {
    pub(super) host: Rc<Host>,
    /// The time that it has reached.
    pub(super) time: u64,
    pub(super) wires: Rc<RefCell<Vec<Wire>>>,
    /// The nodes that it does not reach.
    pub(super) cut: Vec<usize>,
    /// Whether it is meant to end by itself.
    pub(super) is_brief: bool,
    pub(super) is_frozen: bool,
    job: LocalBoxFuture<'static, ()>,
    runtime: Runtime,
}

impl Process {
    pub(super) fn new<F: Future<Output = ()> + 'static>(
        number: usize,
        time: u64,
        ledger: Rc<RefCell<Ledger>>,
        builder: RedlockBuilder,
        job: impl FnOnce(Rc<Host>, RedlockBuilder) -> F + 'static,
    ) -> Process {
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
        let (me, slept) = (host.clone(), host.slept.clone());
        let job = async move {
            job(
                me.clone(),
                builder.suspended_time(move || ms(slept.load(Relaxed))),
            )
            .await;
            me.exit().await
        };
        Process {
            host,
            time,
            wires: Rc::default(),
            cut: Vec::new(),
            is_brief: true,
            is_frozen: false,
            job: job.boxed_local(),
            runtime,
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.host.has_ended.get()
    }

    /// Runs until `horizon`, or until it sends something.
    pub(super) fn run(&mut self, horizon: u64) {
        let (wires, yields) = (self.wires.clone(), self.host.yields.clone());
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

    /// Ends a freeze. If the machine `was_suspended`, its timers have stood still.
    pub(super) fn thaw(&mut self, now: u64, was_suspended: bool) {
        match was_suspended {
            true => _ = self.host.slept.fetch_add(now - self.time, Relaxed),
            // Polled once, so that no task runs before the world is ready for it.
            false => {
                _ = self
                    .runtime
                    .block_on(async { advance(ms(now - self.time)).now_or_never() })
            }
        }
        (self.time, self.is_frozen) = (now, false);
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Leases read this process's clock when they end.
        let _inside = self.runtime.enter();
        self.job = pending().boxed_local();
    }
}
