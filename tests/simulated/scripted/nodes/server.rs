//! Simulated servers that run the lock script on the paused clock.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quorlock::FencingToken;
use quorlock::mock::state::State;
use quorlock::simulation::lock_script::{self, Announcement, Exchange};
use quorlock::simulation::{Action, Listener, OwnerToken, Reply, Request};
use tokio::time::Instant;

use super::Answer;
use crate::node_model::{Keyspace, table};
use crate::scripted::runs::ensure_seeded;

/// The servers' time at the beginning of every test, in microseconds since 1970.
const EPOCH: i64 = 1_795_000_000_000_000;

/// The mock's node on the paused clock, with counts of its requests.
pub(crate) struct Server {
    pub(super) name: Arc<str>,
    pub(super) state: Arc<Mutex<State<Subscriber>>>,
    latency: Mutex<Box<dyn FnMut() -> Duration + Send>>,
    counts: Mutex<Counts>,
}

#[derive(Default)]
struct Counts {
    raised: usize,
    repaired: usize,
    acquires: usize,
    executed: usize,
}

#[derive(Clone)]
pub(super) struct Subscriber {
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
        // The incarnation begins before 1970, so that it puts no lower bound on counters.
        let record = lock_script::record(number as u128 + 1, -2_000_000);
        Arc::new(Server {
            name: format!("server{number}").into(),
            state: Arc::new(Mutex::new(State::new(&record))),
            counts: Mutex::default(),
            latency: Mutex::new(Box::new(latency)),
        })
    }

    pub(crate) fn several(count: usize, one_way: Duration) -> Vec<Arc<Server>> {
        Vec::from_iter((0..count).map(|number| Server::new(number, move || one_way)))
    }

    /// Returns the number of locks' keys: those with an owner token as the value.
    pub(crate) fn keys(&self) -> usize {
        self.with_keyspace(|keyspace| {
            keyspace
                .strings()
                .filter_map(|(_, value)| OwnerToken::from_value(value))
                .count()
        })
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
        self.state().subscribers().len()
    }

    pub(crate) fn acquires(&self) -> usize {
        self.counts.lock().unwrap().acquires
    }

    pub(crate) fn executed(&self) -> usize {
        self.counts.lock().unwrap().executed
    }

    /// Sends a forged announcement to the listeners.
    pub(crate) fn say(&self, key: &str, announcement: Announcement) {
        let listeners: Vec<Subscriber> = self
            .state()
            .audience(lock_script::channel(key).as_bytes())
            .cloned()
            .collect();
        listeners
            .iter()
            .for_each(|of| of.listener.announced(announcement));
    }

    /// Cuts the connections for announcements, or restores them.
    pub(crate) fn mute(&self, mute: bool) {
        let mut state = self.state();
        state.set_cut_off(mute);
        for Subscriber { listener, .. } in state.subscribers() {
            if mute {
                listener.unsubscribed()
            } else {
                listener.subscribed()
            }
        }
    }

    pub(crate) fn repaired(&self) -> usize {
        self.counts.lock().unwrap().repaired
    }

    /// Deletes all keys except the incarnation record, so that clients do not notice a data loss.
    pub(crate) fn forget(&self) {
        let mut state = self.state();
        let record = state
            .keyspace
            .string(&lock_script::record_key())
            .unwrap()
            .to_owned();
        state.flush(record.lines().next().unwrap());
    }

    /// Deletes all keys, and starts a new incarnation, which clients see immediately.
    pub(crate) fn begin_anew(&self) {
        self.state()
            .flush(&lock_script::record(fastrand::u128(..), micros()));
    }

    pub(crate) fn with_keyspace<T>(&self, work: impl FnOnce(&mut Keyspace) -> T) -> T {
        let keyspace = &mut self.state().keyspace;
        keyspace.now = micros();
        work(keyspace)
    }

    pub(crate) fn raised(&self) -> usize {
        self.counts.lock().unwrap().raised
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State<Subscriber>> {
        self.state.lock().unwrap()
    }

    /// Runs the lock script. Returns the answer, and the announcements with their listeners.
    pub(super) fn execute(&self, exchange: &Exchange) -> (Answer, Vec<(Subscriber, Vec<u8>)>) {
        let Request {
            ref key,
            owner,
            action,
            ..
        } = exchange.request;
        let (mut state, mut counts) = (self.state(), self.counts.lock().unwrap());
        state.keyspace.now = micros();
        let had_it = state.keyspace.string(key) == Some(&owner.value());
        let answer = state.execute(exchange, Duration::ZERO);
        counts.executed += 1;
        counts.acquires += usize::from(matches!(action, Action::Acquire { .. }));
        match (&answer, action) {
            (Ok(Reply::Granted { .. }), Action::Heal { .. }) => counts.repaired += usize::from(!had_it),
            (Ok(Reply::Raised { .. }), _) => counts.raised += 1,
            _ => {}
        }
        (answer, state.take_messages())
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
