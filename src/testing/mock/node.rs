//! One node of a mock: an in-memory server that executes each request immediately, unless the test has stopped it.

use std::collections::HashMap;
use std::future::ready;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::{BoxFuture, FutureExt};
use tokio::runtime::Handle;
use tokio::time::Instant;

use super::server::{self, Effects, Keyspace};
use super::state::{State, Subscription};
use crate::node::inspection::{Note, StoredQueue};
use crate::node::{
    Admin, ClientId, ClientInfo, Fault, KeyPage, KeyState, Listener, Listening, MarkPage, NodeState, Reply,
};
use crate::protocol::set::agreed_view::AgreedView;
use crate::request::{Baseline, Connector, Delivery, Inspect, NodeHealth, Responder, Voter};
use crate::sys::changes::ChangeCount;
use crate::sys::micros;
use crate::sys::mutex::lock;
use crate::testing::simulation::lock_script::{self, Exchange};
use crate::testing::simulation::{Request, outcome_of};

/// The details by which each of a mock's clients is identified as a lock holder, by client ID.
pub(super) type Descriptions = Arc<Mutex<HashMap<ClientId, ClientInfo>>>;

/// The clock that all nodes of a mock share. It starts at the system's time, and advances with tokio's clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Time(Duration, Instant);

impl Time {
    pub(super) fn start() -> Time {
        Time(
            SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(),
            Instant::now(),
        )
    }

    pub(super) fn now(self) -> SystemTime {
        UNIX_EPOCH + self.0 + self.1.elapsed()
    }

    fn micros(self) -> i64 {
        micros(self.0 + self.1.elapsed())
    }
}

/// One client's handle to a node. Clones share the server.
#[derive(Clone, Debug)]
pub(super) struct MockNode {
    name: Arc<str>,
    time: Time,
    /// The heartbeat period of a real client, which is added to the restart guard.
    heartbeat_period: Duration,
    /// The client's runtime, whose clock a test may have paused. `None` in the test's own handle.
    runtime: Option<Handle>,
    clients: Descriptions,
    /// Counts the stops, starts and flushes of all the mock's nodes.
    changes: Arc<ChangeCount>,
    /// While the node is down, its subscribers are cut off.
    state: Arc<Mutex<State<Listener>>>,
    flushes: Arc<AtomicU64>,
    restarts: Arc<AtomicU64>,
}

impl MockNode {
    /// Returns a node that appears to have been running since 1970, so that it grants locks at once, unlike a freshly started
    /// server.
    pub(super) fn new(
        number: usize,
        time: Time,
        clients: Descriptions,
        changes: Arc<ChangeCount>,
    ) -> MockNode {
        let state = State::new(&lock_script::record(number as u128 + 1, 1));
        MockNode {
            name: format!("mock:{number}").into(),
            time,
            heartbeat_period: Duration::ZERO,
            runtime: None,
            clients,
            changes,
            state: Arc::new(Mutex::new(state)),
            flushes: Arc::default(),
            restarts: Arc::default(),
        }
    }

    /// Returns the same node, for a client with this `heartbeat_period` and `runtime`.
    pub(super) fn for_client(&self, heartbeat_period: Duration, runtime: &Handle) -> MockNode {
        MockNode {
            heartbeat_period,
            runtime: Some(runtime.clone()),
            ..self.clone()
        }
    }

    /// Deletes all keys, and stores a new incarnation, as a client does when it finds a server flushed.
    pub(super) fn flush(&self) {
        let mut state = lock(&self.state);
        let flushes = self.flushes.fetch_add(1, SeqCst) + 1;
        state.flush(&lock_script::record(
            u128::from(flushes) << 64,
            self.time.micros(),
        ));
        drop(state);
        self.changes.add();
    }

    /// Restarts the server with all its data, which ends its connections.
    pub(super) fn restart(&self) {
        self.set_down(true);
        let run_id = format!("restart{}", self.restarts.fetch_add(1, SeqCst) + 1);
        self.with_state(|state| {
            let (before, now) = (state.incarnation(self.heartbeat_period), state.keyspace.now);
            if let Some(record) = before.and_then(|before| before.record_after_restart(&run_id, now)) {
                state.store_record(&record);
            }
        });
        self.set_down(false);
    }

    fn is_down(&self) -> bool {
        lock(&self.state).is_cut_off()
    }

    pub(super) fn set_down(&self, is_down: bool) {
        let listeners = {
            let mut state = lock(&self.state);
            state.set_cut_off(is_down);
            state.subscribers()
        };
        self.changes.add();
        for listener in listeners {
            if is_down {
                listener.unsubscribed();
            } else {
                listener.subscribed();
            }
        }
    }

    /// Runs `work` on the keyspace, even while the node is down, and then delivers the messages that it published.
    pub(super) fn with_keyspace<T>(&self, work: impl FnOnce(&mut Keyspace) -> T) -> T {
        self.with_state(|state| work(&mut state.keyspace))
    }

    fn with_state<T>(&self, work: impl FnOnce(&mut State<Listener>) -> T) -> T {
        let mut state = lock(&self.state);
        state.keyspace.now = self.time.micros();
        let done = work(&mut state);
        let messages = state.take_messages();
        state.keyspace.effects = Effects::default();
        // Unlock first, because a listener may call the node.
        drop(state);
        for (listener, message) in messages {
            lock_script::deliver(&message, &listener);
        }
        done
    }

    /// Executes a request, unless the node is down.
    pub(super) fn execute(&self, request: Request, timeout: Duration) -> Result<Reply, Fault> {
        if self.is_down() {
            return Err(down());
        }
        self.with_state(|state| {
            let latest = state.keyspace.now.saturating_add(micros(timeout));
            state.execute(&Exchange { request, latest }, self.heartbeat_period)
        })
    }

    /// Runs `work` immediately, unless the node is down. The future yields once, so that a loop of reads
    /// cannot starve other tasks.
    fn answer<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Keyspace) -> Result<T, Fault>,
    ) -> BoxFuture<'static, Result<T, Fault>> {
        if self.is_down() {
            return ready(Err(down())).boxed();
        }
        let answer = self.with_keyspace(work);
        tokio::task::yield_now().map(|()| answer).boxed()
    }
}

fn down() -> Fault {
    Fault::disconnected("the test has stopped this node")
}

/// The nodes of one client. They never change.
pub(super) struct MockConnector {
    pub(super) nodes: Vec<Arc<dyn Voter>>,
    pub(super) changes: Arc<ChangeCount>,
}

impl Connector for MockConnector {
    fn connect(&self, addresses: &[Arc<str>], _: &Arc<AgreedView>) -> Vec<Arc<dyn Voter>> {
        let known = self.nodes.iter().filter(|node| addresses.contains(node.name()));
        known.cloned().collect()
    }

    fn health_changed(&self) -> BoxFuture<'static, ()> {
        let (changes, seen) = (self.changes.clone(), self.changes.count());
        async move { changes.after(seen).await }.map(drop).boxed()
    }
}

impl Voter for MockNode {
    fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Needs no task, so that a test gets its answers although the client's runtime is blocked or has ended.
    fn submit(&self, responder: Responder) {
        // Keys expire by the client's clock, also if another thread sends the request.
        let entered = self.runtime.as_ref().map(Handle::enter);
        let reply = self.execute(Request::of(responder.request().clone()), responder.timeout);
        drop(entered);
        if reply.is_ok() {
            responder.make_caller_yield();
        }
        let answer = reply.and_then(|reply| outcome_of(reply, responder.request()));
        responder.answer(answer);
    }

    /// Requests are executed inside `submit`, so they stay in order, as on a single connection that never
    /// breaks.
    fn delivery(&self) -> Delivery {
        Delivery {
            connection: Some(1),
            ..Delivery::default()
        }
    }

    fn baseline(&self) -> Baseline {
        Baseline {
            epoch: self.flushes.load(SeqCst),
            ..Baseline::default()
        }
    }

    fn clock(&self) -> Option<u64> {
        u64::try_from(self.time.micros()).ok()
    }

    fn listen(&self, key: &Arc<str>, listener: Listener) -> Option<Listening> {
        let subscription = Subscription::new(&self.state, key, listener.clone());
        if !self.is_down() {
            listener.subscribed();
        }
        Some(Box::new(subscription))
    }

    fn health(&self, guard: Option<Duration>) -> NodeHealth {
        let state = lock(&self.state);
        let incarnation = state.incarnation(self.heartbeat_period);
        NodeHealth {
            name: self.name.clone(),
            state: if state.is_cut_off() {
                NodeState::Down(down())
            } else {
                NodeState::Up { warnings: Vec::new() }
            },
            left_out: incarnation.and_then(|incarnation| incarnation.left_out(guard, self.time.micros())),
            is_recovering: false,
            is_monitored: true,
        }
    }

    fn admin(&self) -> &dyn Admin {
        self
    }
}

impl Inspect for MockNode {
    fn client_info(&self, client: ClientId) -> BoxFuture<'static, Result<Option<ClientInfo>, Fault>> {
        self.answer(|_| Ok(lock(&self.clients).get(&client).cloned()))
    }

    fn inspect(&self, keys: Arc<[Arc<str>]>) -> BoxFuture<'static, Result<Vec<KeyState>, Fault>> {
        self.answer(|keyspace| server::inspect(keyspace, &keys))
    }
}

impl Admin for MockNode {
    fn queues(&self, keys: &[Arc<str>]) -> BoxFuture<'static, Result<Vec<StoredQueue>, Fault>> {
        self.answer(|keyspace| server::read_queues(keyspace, keys))
    }

    fn store_note(&self, key: &Arc<str>, note: &Note) -> BoxFuture<'static, Result<(), Fault>> {
        self.answer(|keyspace| server::store_note(keyspace, key, note))
    }

    fn marks(&self, key: Arc<str>, _: u64) -> BoxFuture<'static, Result<MarkPage, Fault>> {
        self.answer(|keyspace| server::list_marks(keyspace, &key))
    }

    fn delete_mark(&self, key: Arc<str>, name: Arc<str>) -> BoxFuture<'static, Result<bool, Fault>> {
        self.answer(|keyspace| server::delete_mark(keyspace, &key, &name))
    }

    fn scan(&self, pattern: &str, _: u64) -> BoxFuture<'static, Result<KeyPage, Fault>> {
        self.answer(|keyspace| {
            let keys = keyspace.keys(pattern.as_bytes());
            let names = keys.map(|key| String::from_utf8_lossy(&key).into());
            Ok(KeyPage::new(names.collect(), None))
        })
    }

    fn check_write(&self) -> BoxFuture<'static, Result<Duration, Fault>> {
        self.answer(|_| Ok(Duration::ZERO))
    }
}
