//! One node of a mock: an in-memory server that executes each request immediately, unless the test has stopped it.

use std::collections::{BTreeMap, HashMap};
use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::{BoxFuture, FutureExt};
use tokio::time::Instant;

use super::server::{self, Keyspace, Snapshot};
use crate::node::inspection::{Note, StoredQueue};
use crate::node::{
    Admin, ClientId, ClientInfo, Fault, KeyPage, KeyState, Listener, Listening, MarkPage, NodeState, Reply,
};
use crate::protocol::set::agreed_view::AgreedView;
use crate::request::{Baseline, Connector, Delivery, Inspect, NodeHealth, Responder, Voter};
use crate::sys::changes::ChangeCount;
use crate::sys::micros;
use crate::sys::mutex::lock;
use crate::testing::simulation::lock_script::{self, Exchange, Incarnation};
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
    clients: Descriptions,
    /// Counts the stops, starts and flushes of all the mock's nodes.
    changes: Arc<ChangeCount>,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    keyspace: Keyspace,
    is_down: bool,
    flushes: u64,
    restarts: u64,
    /// The subscriptions and their channels, by ID. A `BTreeMap`, so that messages are delivered in the same order in every run.
    listeners: BTreeMap<u64, (String, Listener)>,
    next_listener: u64,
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
        let mut state = State::default();
        store_record(&mut state.keyspace, &lock_script::record(number as u128 + 1, 1));
        MockNode {
            name: format!("mock:{number}").into(),
            time,
            heartbeat_period: Duration::ZERO,
            clients,
            changes,
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Returns the same node, for a client with this `heartbeat_period`.
    pub(super) fn for_client(&self, heartbeat_period: Duration) -> MockNode {
        MockNode {
            heartbeat_period,
            ..self.clone()
        }
    }

    /// Deletes all keys, and stores a new incarnation, as a client does when it finds a server flushed.
    pub(super) fn flush(&self) {
        let mut state = lock(&self.state);
        state.flushes += 1;
        let record = lock_script::record(u128::from(state.flushes) << 64, self.time.micros());
        state.keyspace.restore(Snapshot::default());
        store_record(&mut state.keyspace, &record);
        drop(state);
        self.changes.add();
    }

    /// Restarts the server with all its data, which ends its connections.
    pub(super) fn restart(&self) {
        self.set_down(true);
        let run_id = {
            let mut state = lock(&self.state);
            state.restarts += 1;
            format!("restart{}", state.restarts)
        };
        self.with_keyspace(|keyspace| {
            let before = self.incarnation(keyspace);
            if let Some(record) = before.and_then(|before| before.record_after_restart(&run_id, keyspace.now))
            {
                store_record(keyspace, &record);
            }
        });
        self.set_down(false);
    }

    /// Parses the incarnation record, which changes on a flush. Unlike real clients, a mock's clients see a new incarnation
    /// immediately.
    fn incarnation(&self, keyspace: &Keyspace) -> Option<Incarnation> {
        Incarnation::of(
            keyspace.string(&lock_script::record_key())?,
            self.heartbeat_period,
        )
    }

    pub(super) fn set_down(&self, is_down: bool) {
        let listeners = {
            let mut state = lock(&self.state);
            state.is_down = is_down;
            state.listeners.clone()
        };
        self.changes.add();
        for (_, listener) in listeners.values() {
            if is_down {
                listener.unsubscribed();
            } else {
                listener.subscribed();
            }
        }
    }

    /// Runs `work` on the keyspace, even while the node is down, and then delivers the messages that it published.
    pub(super) fn with_keyspace<T>(&self, work: impl FnOnce(&mut Keyspace) -> T) -> T {
        let mut state = lock(&self.state);
        state.keyspace.now = self.time.micros();
        let done = work(&mut state.keyspace);
        let messages = state.take_messages();
        // Unlock first, because a listener may call the node.
        drop(state);
        for (listener, message) in messages {
            lock_script::deliver(&message, &listener);
        }
        done
    }

    /// Executes a request, unless the node is down.
    pub(super) fn execute(&self, request: Request, timeout: Duration) -> Result<Reply, Fault> {
        if lock(&self.state).is_down {
            return Err(down());
        }
        self.with_keyspace(|keyspace| {
            let incarnation = &self.incarnation(keyspace).ok_or(Fault::OtherMemory)?;
            let latest = keyspace.now.saturating_add(micros(timeout));
            let (mut replies, _) = server::serve(keyspace, incarnation, &Exchange { request, latest })?;
            replies.remove(0)
        })
    }

    /// Runs `work` immediately, unless the node is down. The future yields once, so that a loop of reads
    /// cannot starve other tasks.
    fn answer<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Keyspace) -> Result<T, Fault>,
    ) -> BoxFuture<'static, Result<T, Fault>> {
        if lock(&self.state).is_down {
            return ready(Err(down())).boxed();
        }
        let answer = self.with_keyspace(work);
        tokio::task::yield_now().map(|()| answer).boxed()
    }
}

impl State {
    fn take_messages(&mut self) -> Vec<(Listener, Vec<u8>)> {
        let mut messages = Vec::new();
        for (channel, message) in std::mem::take(&mut self.keyspace.effects).published {
            if self.is_down {
                continue;
            }
            let listeners = self
                .listeners
                .values()
                .filter(|(own, _)| *own.as_bytes() == *channel);
            messages.extend(listeners.map(|(_, listener)| (listener.clone(), message.to_vec())));
        }
        messages
    }
}

fn store_record(keyspace: &mut Keyspace, record: &str) {
    keyspace.execute(&["SET", &lock_script::record_key(), record]);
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
        let reply = self.execute(Request::of(responder.request().clone()), responder.timeout);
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
            epoch: lock(&self.state).flushes,
            ..Baseline::default()
        }
    }

    fn clock(&self) -> Option<u64> {
        u64::try_from(self.time.micros()).ok()
    }

    fn listen(&self, key: &Arc<str>, listener: Listener) -> Option<Listening> {
        let (channel, mut state) = (lock_script::channel(key), lock(&self.state));
        *state.keyspace.subscribers.entry(channel.clone()).or_default() += 1;
        state.next_listener += 1;
        let (number, is_down) = (state.next_listener, state.is_down);
        state.listeners.insert(number, (channel, listener.clone()));
        drop(state);
        if !is_down {
            listener.subscribed();
        }
        Some(Box::new(Subscription(self.state.clone(), number)))
    }

    fn health(&self, guard: Option<Duration>) -> NodeHealth {
        let state = lock(&self.state);
        let incarnation = self.incarnation(&state.keyspace);
        NodeHealth {
            name: self.name.clone(),
            state: if state.is_down {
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

/// Ends a subscription when it is dropped.
struct Subscription(Arc<Mutex<State>>, u64);

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut state = lock(&self.0);
        let Some((channel, listener)) = state.listeners.remove(&self.1) else {
            return;
        };
        match state.keyspace.subscribers.get_mut(&channel) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(state.keyspace.subscribers.remove(&channel)),
        }
        drop((state, listener));
    }
}
