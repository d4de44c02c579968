//! The deprecated methods of `Node` work for the nodes that override them, and for their callers.
#![allow(deprecated)]

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use quorlock::simulation::{
    self, Agreement, Export, Fault, IncarnationId, KeyPage, Node, NodeState, Request, StoredMark, Swap,
    Window,
};
use tokio::time::{Instant, sleep};

use crate::node_model::change;
use crate::scripted::nodes::{Answer, Reachable, Server, ms, seeded};

type Call<T> = BoxFuture<'static, Result<T, Fault>>;
type Calls = Arc<Mutex<BTreeSet<&'static str>>>;

/// Implements `Admin`, and notes which methods are called.
#[derive(Debug)]
struct Current {
    server: Arc<Server>,
    line: Arc<dyn Node>,
    calls: Calls,
}

impl Current {
    fn new(number: usize, calls: &Calls) -> Current {
        let server = Server::new(number, || ms(1));
        Current {
            line: server.clone().reach(),
            server,
            calls: calls.clone(),
        }
    }

    fn note<T: Send + 'static>(&self, method: &'static str, result: Result<T, Fault>) -> Call<T> {
        self.calls.lock().unwrap().insert(method);
        ready(result).boxed()
    }
}

impl Node for Current {
    fn name(&self) -> &Arc<str> {
        self.line.name()
    }

    fn call(&self, request: Request, request_timeout: Duration) -> BoxFuture<'static, Answer> {
        self.line.call(request, request_timeout)
    }

    fn admin(&self) -> &dyn simulation::Admin {
        self
    }
}

impl simulation::Admin for Current {
    fn scan(&self, _: &str, _: u64) -> Call<KeyPage> {
        self.note("scan", Err(closed()))
    }

    fn delete_counter(&self, _: Arc<str>, _: u64) -> Call<bool> {
        self.note("delete_counter", Ok(true))
    }

    fn check_write(&self) -> Call<Duration> {
        self.note("check_write", Ok(ms(7)))
    }

    fn check_address(&self) -> Call<()> {
        self.note("check_address", Err(closed()))
    }

    fn store_window(&self, _: Window) -> Call<()> {
        self.note("store_window", Ok(()))
    }

    fn shorten_registrations(&self, _: Duration) -> Call<()> {
        self.note("shorten_registrations", Ok(()))
    }

    fn declare_new(&self) -> Call<()> {
        self.note("declare_new", Ok(()))
    }

    fn agreement(&self, swap: Option<Swap>) -> Call<Agreement> {
        let result = self
            .server
            .with_keyspace(|keyspace| change::agreement(keyspace, swap));
        self.note("agreement", result)
    }

    fn export(&self, incarnation: IncarnationId, from: u64) -> Call<Export> {
        let result = self
            .server
            .with_keyspace(|keyspace| change::export(keyspace, incarnation, from));
        self.note("export", result)
    }

    fn import(&self, incarnation: IncarnationId, marks: Vec<StoredMark>) -> Call<()> {
        let result = self
            .server
            .with_keyspace(|keyspace| change::import(keyspace, incarnation, &marks));
        self.note("import", result)
    }
}

/// A wrapper as written for 0.2.1: it overrides the deprecated methods, and calls them on the inner node.
#[derive(Debug)]
struct Wrapper {
    inner: Current,
    is_connected: Arc<AtomicBool>,
    reconnects_in: Duration,
}

impl Wrapper {
    /// The node is disconnected unless `reconnects_in` is zero.
    fn around(inner: Current, reconnects_in: Duration) -> Arc<dyn Node> {
        let is_connected = Arc::new(reconnects_in.is_zero().into());
        Arc::new(Wrapper {
            inner,
            is_connected,
            reconnects_in,
        })
    }
}

fn closed() -> Fault {
    Fault::Disconnected {
        reason: "closed".into(),
    }
}

impl Node for Wrapper {
    fn name(&self) -> &Arc<str> {
        self.inner.name()
    }

    fn call(&self, request: Request, request_timeout: Duration) -> BoxFuture<'static, Answer> {
        match self.status() {
            NodeState::Down(fault) => ready(Err(fault)).boxed(),
            _ => self.inner.call(request, request_timeout),
        }
    }

    fn status(&self) -> NodeState {
        match self.is_connected.load(SeqCst) {
            true => self.inner.status(),
            false => NodeState::Down(closed()),
        }
    }

    fn clock(&self) -> Option<u64> {
        self.inner.line.clock()
    }

    fn memory(&self) -> Option<IncarnationId> {
        self.inner
            .server
            .with_keyspace(|keyspace| change::incarnation(keyspace))
    }

    fn overdue(&self) -> Option<BoxFuture<'static, ()>> {
        let is_connected = self.is_connected.clone();
        Some(
            sleep(self.reconnects_in)
                .map(move |()| is_connected.store(true, SeqCst))
                .boxed(),
        )
    }

    fn scan(&self, pattern: &str, from: u64) -> Call<KeyPage> {
        self.inner.scan(pattern, from)
    }

    fn delete_counter(&self, key: Arc<str>, least: u64) -> Call<bool> {
        self.inner.delete_counter(key, least)
    }

    fn check_write(&self) -> Call<Duration> {
        self.inner.check_write()
    }

    fn store_window(&self, window: Window) -> Call<()> {
        self.inner.store_window(window)
    }

    fn shorten_registrations(&self, longest: Duration) -> Call<()> {
        self.inner.shorten_registrations(longest)
    }

    fn declare_new(&self) -> Call<()> {
        self.inner.declare_new()
    }

    fn agreement(&self, swap: Option<Swap>) -> Call<Agreement> {
        self.inner.agreement(swap)
    }

    fn export(&self, incarnation: IncarnationId, from: u64) -> Call<Export> {
        self.inner.export(incarnation, from)
    }

    fn import(&self, incarnation: IncarnationId, marks: Vec<StoredMark>) -> Call<()> {
        self.inner.import(incarnation, marks)
    }
}

#[tokio::test(start_paused = true)]
async fn operators_calls_pass_through_deprecated_methods() {
    let calls = Calls::default();
    let nodes = Vec::from([0, 1].map(|number| Wrapper::around(Current::new(number, &calls), ms(0))));
    let redlock = seeded().custom_nodes(nodes[..1].to_vec()).unwrap();
    assert_eq!(redlock.check_writes().await, [Ok(ms(7))]);
    redlock.break_counter("job").await.unwrap();
    redlock.force_guard_window(ms(30_000)).await.unwrap();
    let _ = redlock.locks("*").next().await;
    // `Redlock::declare_new` needs a `KeyPage`, which a custom node cannot make.
    nodes[0].declare_new().await.unwrap();

    // A change imports only if there is a mark.
    let work = |_| ready(Ok::<_, quorlock::Error>(()));
    redlock
        .lock("report")
        .run_once(crate::scripted::nodes::today(), work)
        .await
        .unwrap();
    let [old, new] = [0, 1].map(|number| vec![nodes[number].name().clone()]);
    let mut proposer = seeded().custom_proposer(old, Arc::new(nodes)).unwrap();
    let plan = proposer.plan(new).await.unwrap();
    proposer.carry_out(&plan).await.unwrap();

    let all = "agreement check_write declare_new delete_counter export import scan shorten_registrations store_window";
    assert_eq!(*calls.lock().unwrap(), all.split(' ').collect());
}

#[tokio::test(start_paused = true)]
async fn attempt_waits_for_overdue_node_within_request_timeout() {
    for (reconnects_in, is_granted, waits) in [(ms(20), true, ms(20)), (ms(5_000), false, ms(1_000))] {
        let node = Wrapper::around(Current::new(0, &Calls::default()), reconnects_in);
        let redlock = seeded().custom_nodes(vec![node]).unwrap();
        let started = Instant::now();
        let acquired = redlock.lock("job").ttl(ms(10_000)).try_acquire().await;
        assert_eq!(acquired.is_ok(), is_granted, "{acquired:?}");
        let waited = started.elapsed();
        assert!((waits..waits + ms(10)).contains(&waited), "{waited:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_adapter_adds_nothing_to_a_users_node() {
    let node: Arc<dyn Node> = Arc::new(Current::new(0, &Calls::default()));
    let redlock = seeded().custom_nodes(vec![node]).unwrap();
    assert!(redlock.check_addresses().await.is_err());
    let shown = format!("{redlock:?}");
    assert!(shown.contains("nodes: [Current {"), "{shown}");
}
