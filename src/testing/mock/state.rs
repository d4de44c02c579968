//! One node in memory: its keys, its incarnation record and its subscribers. The mock answers from it at
//! once, and the simulated tests put latency in front of it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::keyspace::{Keyspace, Snapshot};
use super::server::serve;
use crate::node::{Fault, Reply};
use crate::sys::mutex::lock;
use crate::testing::simulation::lock_script::{self, Exchange, Incarnation};

/// A node whose subscribers are of type `S`.
#[derive(Debug)]
pub struct State<S> {
    /// The node's data and clock.
    pub keyspace: Keyspace,
    /// The subscribers and their channels, by ID. A `BTreeMap`, so that every run delivers in the same order.
    subscribers: BTreeMap<u64, (String, S)>,
    last_id: u64,
    is_cut_off: bool,
}

impl<S: Clone> State<S> {
    /// Returns a node that has only this incarnation record.
    pub fn new(record: &str) -> Self {
        let mut state = State {
            keyspace: Keyspace::default(),
            subscribers: BTreeMap::new(),
            last_id: 0,
            is_cut_off: false,
        };
        state.store_record(record);
        state
    }

    pub(super) fn store_record(&mut self, record: &str) {
        self.keyspace
            .execute(&["SET", &lock_script::record_key(), record]);
    }

    /// Deletes all keys, and stores this record.
    pub fn flush(&mut self, record: &str) {
        self.keyspace.restore(Snapshot::default());
        self.store_record(record);
    }

    /// Parses the record. Unlike real clients, those of this node see a new incarnation immediately.
    pub(super) fn incarnation(&self, heartbeat_period: Duration) -> Option<Incarnation> {
        // Further lines describe a change of the node set.
        let record = self.keyspace.string(&lock_script::record_key())?.lines().next()?;
        Incarnation::of(record, heartbeat_period)
    }

    /// Executes a request of a client whose restart guard is longer by `heartbeat_period`.
    pub fn execute(&mut self, exchange: &Exchange, heartbeat_period: Duration) -> Result<Reply, Fault> {
        let incarnation = self.incarnation(heartbeat_period).ok_or(Fault::OtherMemory)?;
        let (mut replies, _) = serve(&mut self.keyspace, &incarnation, exchange)?;
        replies.remove(0)
    }

    /// Returns the messages that were published since the last call, each with a subscriber that gets it.
    pub fn take_messages(&mut self) -> Vec<(S, Vec<u8>)> {
        let published = std::mem::take(&mut self.keyspace.effects.published);
        let deliveries = published.iter().flat_map(|(channel, message)| {
            self.audience(channel)
                .map(|subscriber| (subscriber.clone(), message.to_vec()))
        });
        deliveries.collect()
    }

    /// Returns the subscribers that get the messages of a channel.
    pub fn audience(&self, channel: &[u8]) -> impl Iterator<Item = &S> {
        let subscribers = self.subscribers.values();
        let hearing = subscribers.filter(move |(own, _)| own.as_bytes() == channel && !self.is_cut_off);
        hearing.map(|(_, subscriber)| subscriber)
    }

    /// Returns the subscribers of all channels, even if they are cut off.
    pub fn subscribers(&self) -> Vec<S> {
        self.subscribers
            .values()
            .map(|(_, subscriber)| subscriber.clone())
            .collect()
    }

    /// Returns whether the subscribers are cut off.
    pub fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }

    /// Cuts the subscribers off, or connects them again. The caller tells them.
    pub fn set_cut_off(&mut self, is_cut_off: bool) {
        self.is_cut_off = is_cut_off;
        self.keyspace.subscribers.clear();
        for (channel, _) in self.subscribers.values().filter(|_| !is_cut_off) {
            *self.keyspace.subscribers.entry(channel.clone()).or_default() += 1;
        }
    }
}

/// Ends a subscription when it is dropped.
#[derive(Debug)]
pub struct Subscription<S>(Arc<Mutex<State<S>>>, u64);

impl<S> Subscription<S> {
    /// Subscribes to the channel of the lock with this key.
    pub fn new(node: &Arc<Mutex<State<S>>>, key: &str, subscriber: S) -> Self {
        let (channel, mut state) = (lock_script::channel(key), lock(node));
        if !state.is_cut_off {
            *state.keyspace.subscribers.entry(channel.clone()).or_default() += 1;
        }
        state.last_id += 1;
        let id = state.last_id;
        state.subscribers.insert(id, (channel, subscriber));
        Subscription(node.clone(), id)
    }
}

impl<S> Drop for Subscription<S> {
    fn drop(&mut self) {
        let mut state = lock(&self.0);
        let Some((channel, subscriber)) = state.subscribers.remove(&self.1) else {
            return;
        };
        match state.keyspace.subscribers.get_mut(&channel) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(state.keyspace.subscribers.remove(&channel)),
        }
        drop((state, subscriber));
    }
}
