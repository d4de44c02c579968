//! One node of a mock: a server in memory that answers at once, or is down.

use std::collections::{BTreeMap, HashMap};
use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::{BoxFuture, FutureExt};
use tokio::time::Instant;

use super::server::{self, Keyspace, Snapshot};
use crate::node::{
    Announcement, ClientId, ClientInfo, Fault, KeyPage, KeyState, Listener, Listening, MarkPage, Node,
    NodeState, Reply, Request,
};
use crate::redis::scripts::exchange::{self, Exchange, Incarnation};
use crate::sys::mutex::lock;

/// The descriptions of a mock's clients.
pub(super) type Descriptions = Arc<Mutex<HashMap<ClientId, ClientInfo>>>;

/// The time of all nodes of a mock: it begins at the real time, and goes by tokio's clock.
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
        i64::try_from((self.0 + self.1.elapsed()).as_micros()).unwrap_or(i64::MAX)
    }
}

/// A node as one client reaches it. Clones share the server.
#[derive(Clone, Debug)]
pub(super) struct MockNode {
    name: Arc<str>,
    time: Time,
    /// The client's heartbeat period, which is a part of the restart guard.
    heartbeat_period: Duration,
    clients: Descriptions,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    keyspace: Keyspace,
    is_down: bool,
    flushes: u64,
    restarts: u64,
    /// By their numbers, with their channels. Ordered, so that a test repeats exactly.
    listeners: BTreeMap<u64, (String, Listener)>,
    next_listener: u64,
}

impl MockNode {
    /// Returns a node whose incarnation began in 1970, so that no restart guard applies.
    pub(super) fn new(number: usize, time: Time, clients: Descriptions) -> MockNode {
        let mut state = State::default();
        store_record(&mut state.keyspace, &exchange::record(number as u128 + 1, 1));
        MockNode {
            name: format!("mock:{number}").into(),
            time,
            heartbeat_period: Duration::ZERO,
            clients,
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Returns the same node, for a client with this heartbeat period.
    pub(super) fn for_client(&self, heartbeat_period: Duration) -> MockNode {
        MockNode {
            heartbeat_period,
            ..self.clone()
        }
    }

    /// Deletes all keys. Another incarnation begins, as it does when a client finds a server emptied.
    pub(super) fn flush(&self) {
        let mut state = lock(&self.state);
        state.flushes += 1;
        let record = exchange::record(u128::from(state.flushes) << 64, self.time.micros());
        state.keyspace.restore(Snapshot::default());
        store_record(&mut state.keyspace, &record);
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

    /// Returns the incarnation that the node's record names. A mock's clients know of each new one at once.
    fn incarnation(&self, keyspace: &Keyspace) -> Option<Incarnation> {
        Incarnation::of(keyspace.string(&exchange::record_key())?, self.heartbeat_period)
    }

    pub(super) fn set_down(&self, is_down: bool) {
        let listeners = {
            let mut state = lock(&self.state);
            state.is_down = is_down;
            Vec::from_iter(state.listeners.values().map(|(_, listener)| listener.clone()))
        };
        let tell = if is_down {
            Listener::unsubscribed
        } else {
            Listener::subscribed
        };
        listeners.iter().for_each(tell);
    }

    /// Lets `work` use the keyspace, also while the node is down. Then delivers what it has published.
    pub(super) fn with_keyspace<T>(&self, work: impl FnOnce(&mut Keyspace) -> T) -> T {
        let mut state = lock(&self.state);
        state.keyspace.now = self.time.micros();
        let done = work(&mut state.keyspace);
        let news = state.take_news();
        // A listener may call the node.
        drop(state);
        for (listener, announcement) in news {
            listener.announced(announcement);
        }
        done
    }

    /// Does `work` now, unless the node is down. The answer yields once, so that a loop of locks lets other tasks run.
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
    fn take_news(&mut self) -> Vec<(Listener, Announcement)> {
        let mut news = Vec::new();
        for (channel, message) in std::mem::take(&mut self.keyspace.effects).published {
            let announcement =
                exchange::announced(&String::from_utf8_lossy(&message)).filter(|_| !self.is_down);
            let listeners = self
                .listeners
                .values()
                .filter(|(own, _)| *own.as_bytes() == *channel);
            news.extend(listeners.filter_map(|(_, listener)| Some((listener.clone(), announcement?))));
        }
        news
    }
}

fn store_record(keyspace: &mut Keyspace, record: &str) {
    keyspace.execute(&["SET", &exchange::record_key(), record]);
}

fn down() -> Fault {
    Fault::Disconnected {
        reason: "the test has stopped this node".into(),
    }
}

impl Node for MockNode {
    fn name(&self) -> &Arc<str> {
        &self.name
    }

    fn call(&self, request: Request, budget: Duration) -> BoxFuture<'static, Result<Reply, Fault>> {
        self.answer(|keyspace| {
            let incarnation = &self.incarnation(keyspace).ok_or(Fault::OtherMemory)?;
            let latest = keyspace
                .now
                .saturating_add(i64::try_from(budget.as_micros()).unwrap_or(i64::MAX));
            let (mut replies, _) = server::run(keyspace, incarnation, &[Exchange { request, latest }])?;
            replies.remove(0)
        })
    }

    /// Requests are executed during their calls, so their order is never lost.
    fn connection(&self) -> Option<u64> {
        Some(1)
    }

    fn epoch(&self) -> u64 {
        lock(&self.state).flushes
    }

    fn left_out(&self, guard: Option<Duration>) -> Option<Fault> {
        let incarnation = self.incarnation(&lock(&self.state).keyspace)?;
        incarnation.left_out(guard, self.time.micros())
    }

    fn clock(&self) -> Option<u64> {
        u64::try_from(self.time.micros()).ok()
    }

    fn listen(&self, key: &Arc<str>, listener: Listener) -> Option<Listening> {
        let (channel, mut state) = (exchange::channel(key), lock(&self.state));
        *state.keyspace.subscribers.entry(channel.clone()).or_default() += 1;
        state.next_listener += 1;
        let (number, is_down) = (state.next_listener, state.is_down);
        state.listeners.insert(number, (channel, listener.clone()));
        drop(state);
        if !is_down {
            listener.subscribed();
        }
        Some(Box::new(Leave(self.state.clone(), number)))
    }

    fn client_info(&self, client: ClientId) -> BoxFuture<'static, Result<Option<ClientInfo>, Fault>> {
        self.answer(|_| Ok(lock(&self.clients).get(&client).cloned()))
    }

    fn inspect(&self, keys: Arc<[Arc<str>]>) -> BoxFuture<'static, Result<Vec<KeyState>, Fault>> {
        self.answer(|keyspace| server::inspect(keyspace, &keys))
    }

    fn marks(&self, key: Arc<str>, _: u64) -> BoxFuture<'static, Result<MarkPage, Fault>> {
        self.answer(|keyspace| server::list_marks(keyspace, &key))
    }

    fn delete_mark(&self, key: Arc<str>, name: Arc<str>) -> BoxFuture<'static, Result<bool, Fault>> {
        self.answer(|keyspace| server::delete_mark(keyspace, &key, &name))
    }

    fn scan(&self, pattern: &str, _: u64) -> BoxFuture<'static, Result<KeyPage, Fault>> {
        self.answer(|keyspace| {
            Ok(KeyPage::new(
                keyspace.keys(pattern.as_bytes()).map(text).collect(),
                None,
            ))
        })
    }

    fn check_write(&self) -> BoxFuture<'static, Result<Duration, Fault>> {
        self.answer(|_| Ok(Duration::ZERO))
    }

    fn status(&self) -> NodeState {
        match lock(&self.state).is_down {
            false => NodeState::Up { warnings: Vec::new() },
            true => NodeState::Down(down()),
        }
    }
}

fn text(bytes: Arc<[u8]>) -> Arc<str> {
    String::from_utf8_lossy(&bytes).into()
}

/// Ends a subscription when it is dropped.
struct Leave(Arc<Mutex<State>>, u64);

impl Drop for Leave {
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
