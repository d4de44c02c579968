//! Simulated servers that run the lock script on the paused clock.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quorlock::FencingToken;
use quorlock::simulation::lock_script::{self, Announcement, Exchange, Incarnation};
use quorlock::simulation::{Action, Listener, OwnerToken, Reply, Request};
use tokio::time::Instant;

use super::Answer;
use crate::node_model::{self, Keyspace, Snapshot, table};
use crate::scripted::runs::ensure_seeded;

/// The servers' time at the beginning of every test, in microseconds since 1970.
const EPOCH: i64 = 1_795_000_000_000_000;

/// A server that runs `lock.lua` on the paused clock.
pub(crate) struct Server {
    pub(super) name: Arc<str>,
    pub(super) state: Arc<Mutex<State>>,
    latency: Mutex<Box<dyn FnMut() -> Duration + Send>>,
}

pub(super) struct State {
    keyspace: Keyspace,
    incarnation: Incarnation,
    raised: usize,
    repaired: usize,
    acquires: usize,
    executed: usize,
    pub(super) listeners: Vec<Subscriber>,
    pub(super) next_listener: u64,
    pub(super) mute: bool,
    /// A keyspace that contains only the incarnation record.
    empty: Snapshot,
}

#[derive(Clone)]
pub(super) struct Subscriber {
    pub(super) number: u64,
    pub(super) channel: String,
    pub(super) listener: Listener,
    pub(super) distance: Option<Distance>,
}

impl Subscriber {
    pub(super) fn tell(&self, message: &[u8]) {
        lock_script::deliver(message, &self.listener);
    }
}

/// Draws the one-way latency of one client.
pub(super) type Distance = Arc<dyn Fn() -> Duration + Send + Sync>;

impl Server {
    pub(crate) fn new(number: usize, latency: impl FnMut() -> Duration + Send + 'static) -> Arc<Server> {
        ensure_seeded();
        Arc::new(Server {
            name: format!("server{number}").into(),
            state: Arc::new(Mutex::new(State::new(number))),
            latency: Mutex::new(Box::new(latency)),
        })
    }

    pub(crate) fn several(count: usize, one_way: Duration) -> Vec<Arc<Server>> {
        Vec::from_iter((0..count).map(|number| Server::new(number, move || one_way)))
    }

    pub(crate) fn keys(&self) -> usize {
        self.state().keys()
    }

    pub(crate) fn expired(&self) -> usize {
        let mut state = self.state();
        state.keyspace.now = micros();
        state.keyspace.sweep();
        state.keyspace.effects.expired.len()
    }

    /// Returns the larger of the lock's cell and its counter key.
    pub(crate) fn counter(&self, key: &str) -> Option<FencingToken> {
        let keyspace = &mut self.state().keyspace;
        let stored = keyspace.string(&format!("{key}#fence"));
        let stored = stored.map_or(0, |text| text.parse().unwrap());
        FencingToken::new(u64::max(stored, table::cell(keyspace, key) as u64))
    }

    pub(crate) fn set_cell(&self, key: &str, counter: u64) {
        table::set_cell(&mut self.state().keyspace, key, counter as i64);
    }

    /// Sets the lock's counter key.
    pub(crate) fn set_counter(&self, key: &str, counter: u64) {
        let set = ["SET", &format!("{key}#fence"), &counter.to_string()];
        self.state().keyspace.execute(&set);
    }

    /// Sets a counter an hour plus `more` ahead of the current time, so that a grant only increments it.
    pub(crate) fn set_counter_ahead(&self, key: &str, more: u64) {
        self.set_counter(key, micros() as u64 + 3_600_000_000 + more);
    }

    pub(super) fn latency(&self) -> Duration {
        (self.latency.lock().unwrap())()
    }

    pub(crate) fn listeners(&self) -> usize {
        self.state().listeners.len()
    }

    pub(crate) fn acquires(&self) -> usize {
        self.state().acquires
    }

    pub(crate) fn executed(&self) -> usize {
        self.state().executed
    }

    /// Sends a forged announcement to the listeners.
    pub(crate) fn say(&self, key: &str, announcement: Announcement) {
        let listeners: Vec<Subscriber> = self
            .state()
            .listeners(lock_script::channel(key).as_bytes())
            .cloned()
            .collect();
        listeners
            .iter()
            .for_each(|of| of.listener.announced(announcement));
    }

    /// Cuts the connections for announcements, or restores them.
    pub(crate) fn mute(&self, mute: bool) {
        let mut state = self.state();
        state.mute = mute;
        state.count_subscribers();
        for Subscriber { listener, .. } in &state.listeners {
            if mute {
                listener.unsubscribed()
            } else {
                listener.subscribed()
            }
        }
    }

    pub(crate) fn repaired(&self) -> usize {
        self.state().repaired
    }

    /// Deletes all keys except the incarnation record, so that clients do not notice a data loss.
    pub(crate) fn forget(&self) {
        let state = &mut *self.state();
        state.keyspace.restore(state.empty.clone());
    }

    /// Deletes all keys, and starts a new incarnation, which clients see immediately.
    pub(crate) fn begin_anew(&self) {
        let (record, state) = (
            lock_script::record(fastrand::u128(..), micros()),
            &mut *self.state(),
        );
        state.keyspace.restore(Snapshot::default());
        state
            .keyspace
            .execute(&["SET", &lock_script::record_key(), &record]);
        state.incarnation = Incarnation::of(&record, Duration::ZERO).unwrap();
    }

    pub(crate) fn with_keyspace<T>(&self, work: impl FnOnce(&mut Keyspace) -> T) -> T {
        let keyspace = &mut self.state().keyspace;
        keyspace.now = micros();
        work(keyspace)
    }

    pub(crate) fn raised(&self) -> usize {
        self.state().raised
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

impl State {
    /// Returns a server whose incarnation began long ago.
    fn new(number: usize) -> State {
        // The incarnation begins before 1970, so that it puts no lower bound on counters.
        let record = lock_script::record(number as u128 + 1, -2_000_000);
        let mut keyspace = Keyspace::default();
        keyspace.execute(&["SET", &lock_script::record_key(), &record]);
        State {
            empty: keyspace.snapshot(),
            keyspace,
            incarnation: Incarnation::of(&record, Duration::ZERO).unwrap(),
            raised: 0,
            repaired: 0,
            acquires: 0,
            executed: 0,
            listeners: Vec::new(),
            next_listener: 0,
            mute: false,
        }
    }

    /// Runs the lock script. Returns the answer, and the announcements with their listeners.
    pub(super) fn execute(&mut self, exchange: Exchange) -> (Answer, Vec<(Subscriber, Vec<u8>)>) {
        let Request {
            ref key,
            owner,
            action,
            ..
        } = exchange.request;
        self.keyspace.now = micros();
        let had_it = self.keyspace.string(key) == Some(&owner.value());
        let answer = match node_model::serve(&mut self.keyspace, &self.incarnation, &exchange) {
            Ok((mut replies, _)) => replies.remove(0),
            Err(fault) => Err(fault),
        };
        self.executed += 1;
        self.acquires += usize::from(matches!(action, Action::Acquire { .. }));
        match (&answer, action) {
            (Ok(Reply::Granted { .. }), Action::Heal { .. }) => self.repaired += usize::from(!had_it),
            (Ok(Reply::Raised { .. }), _) => self.raised += 1,
            _ => {}
        }
        let published = std::mem::take(&mut self.keyspace.effects.published);
        let told = published
            .iter()
            .flat_map(|(channel, message)| self.listeners(channel).map(|of| (of.clone(), message.to_vec())));
        (answer, told.collect())
    }

    fn listeners(&self, channel: &[u8]) -> impl Iterator<Item = &Subscriber> {
        self.listeners
            .iter()
            .filter(move |of| of.channel.as_bytes() == channel && !self.mute)
    }

    /// Call it after a change of `listeners` or `mute`.
    pub(super) fn count_subscribers(&mut self) {
        let heard = self.listeners.iter().filter(|_| !self.mute);
        self.keyspace.subscribers = node_model::subscribers(heard.map(|of| of.channel.clone()));
    }

    /// Returns the number of locks' keys: those with an owner token as the value.
    fn keys(&mut self) -> usize {
        self.keyspace.now = micros();
        let locks = self
            .keyspace
            .strings()
            .filter_map(|(_, value)| OwnerToken::from_value(value));
        locks.count()
    }
}

/// Returns the servers' time: the paused clock.
pub(super) fn micros() -> i64 {
    thread_local! {
        static START: Instant = Instant::now();
    }
    EPOCH + START.with(Instant::elapsed).as_micros() as i64
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}
