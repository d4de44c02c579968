//! Tracks the keys that this client may have set: one [`TrackedKey`] for each lock and owner token, with a [`KeyMachine`] for each node.
//!
//! Requests, connections and the cleanup report what happens, and `machine.rs` decides. Each tracked key has its own mutex, under which no
//! request is made or answered. A key is tracked as long as a claim, a request, a connection or the cleanup refers to it.
#![cfg_attr(not(feature = "simulation"), allow(unreachable_pub))]

mod machine;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use smallvec::SmallVec;
use tokio::time::Instant;

use super::operation::Request;
use super::outcome::Outcome;
use crate::node::OwnerToken;
use crate::sys::mutex::lock;
pub use machine::KeyMachine;
pub(crate) use machine::{NextStep, answer_after_resend};

/// One value for each node, without an allocation for the usual five.
pub(crate) type PerNode<T> = SmallVec<T, 5>;

/// Writes a deletion on a connection that is no longer read (A12).
pub(crate) type AbandonedConnection = dyn Fn(&Request) + Send + Sync;

/// A lease or an attach that rests on a tracked key. With a detached lease's handle, a client can have several for one key (H6).
/// A node may also register an acquire that it must discard before the deletion.
pub(crate) trait Dependent: Send + Sync {
    /// Called before the first deletion is sent.
    fn keys_given_up(&self);
}

/// The keys of a multi-lock share an owner token (C1), so the lock's key is needed, too.
type KeyId = (OwnerToken, Arc<str>);

/// Identifies a node across views, in which its number may differ.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct NodeId(usize);

impl NodeId {
    pub(crate) fn of<N: ?Sized>(node: &Arc<N>) -> NodeId {
        NodeId(Arc::as_ptr(node).addr())
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct KeyTracker(Arc<Mutex<BTreeMap<KeyId, Weak<TrackedKey>>>>);

impl KeyTracker {
    /// Returns the owner's key. The key is tracked already if this client attaches a lease that it has detached.
    pub(crate) fn open(&self, key: Arc<str>, owner: OwnerToken, now: Instant) -> Arc<TrackedKey> {
        let mut keys = lock(&self.0);
        let entry = keys.entry((owner, key.clone())).or_default();
        if let Some(tracked) = entry.upgrade() {
            return tracked;
        }
        let tracked = Arc::new(TrackedKey {
            tracker: self.clone(),
            id: (owner, key),
            is_given_up: AtomicBool::new(false),
            needs_review: AtomicBool::new(false),
            state: Mutex::new(TrackedState {
                machines: PerNode::new(),
                abandoned: Vec::new(),
                dependents: SmallVec::new(),
                expired_at: now,
                keep_until: None,
                deletion: None,
                may_be_broken: false,
            }),
        });
        *entry = Arc::downgrade(&tracked);
        tracked
    }

    pub(crate) fn find(&self, key: &Arc<str>, owner: OwnerToken) -> Option<Arc<TrackedKey>> {
        lock(&self.0).get(&(owner, key.clone()))?.upgrade()
    }

    /// Returns when the last of the keys that this client may still have will have expired.
    pub(crate) fn last_expiry(&self) -> Option<Instant> {
        // Copied first, because dropping a key's last reference takes the map's mutex.
        let keys = Vec::from_iter(lock(&self.0).values().cloned());
        keys.iter()
            .filter_map(|key| Some(key.upgrade()?.lock().expired_at))
            .max()
    }
}

/// A lock's key on all nodes, under one owner token.
pub(crate) struct TrackedKey {
    tracker: KeyTracker,
    id: KeyId,
    // These two summarise `state`, because each request asks, and must not pay for the mutex.
    is_given_up: AtomicBool,
    needs_review: AtomicBool,
    state: Mutex<TrackedState>,
}

pub(crate) struct TrackedState {
    machines: PerNode<(NodeId, KeyMachine)>,
    abandoned: Vec<(NodeId, Weak<AbandonedConnection>)>,
    dependents: SmallVec<Weak<dyn Dependent>, 1>,
    /// When the keys will have expired, on every node that executed the requests within their timeouts.
    pub(crate) expired_at: Instant,
    /// The end of the minimum hold, once the keys are given up (L4).
    keep_until: Option<Instant>,
    /// The request that the cleanup repeats.
    pub(crate) deletion: Option<Arc<Request>>,
    /// Whether somebody else may have deleted a key, as `quorlock break` does. Never cleared. Only a renewal that a quorum has confirmed
    /// may then repair keys (E4).
    pub(crate) may_be_broken: bool,
}

impl TrackedState {
    pub(crate) fn on(&mut self, node: NodeId) -> &mut KeyMachine {
        let known = self.machines.iter().position(|(id, _)| *id == node);
        let index = known.unwrap_or(self.machines.len());
        if known.is_none() {
            self.machines.push((node, KeyMachine::default()));
        }
        &mut self.machines[index].1
    }

    /// Forgets the nodes that have left the set, because a later node may get the same ID.
    pub(crate) fn retain(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.machines.retain(|(node, _)| is_member(*node));
    }

    pub(crate) fn may_last_until(&mut self, expiry: Instant) {
        self.expired_at = self.expired_at.max(expiry);
    }
}

impl TrackedKey {
    pub(crate) fn owner(&self) -> OwnerToken {
        self.id.0
    }

    pub(crate) fn key(&self) -> &Arc<str> {
        &self.id.1
    }

    /// For several nodes at once. Faults and deletions must go through [`update`](Self::update).
    pub(crate) fn lock(&self) -> MutexGuard<'_, TrackedState> {
        lock(&self.state)
    }

    /// Passes an event to the key on one node.
    pub(crate) fn update<T>(&self, node: NodeId, event: impl FnOnce(&mut KeyMachine) -> T) -> T {
        let mut state = self.lock();
        let key = state.on(node);
        let result = event(key);
        if key.needs_review() {
            self.needs_review.store(true, Release);
        }
        self.delete_behind_sets(&mut state);
        result
    }

    /// Records what a node's reply to an extension says about the key.
    pub(crate) fn extension_answered(&self, node: NodeId, outcome: Outcome) {
        let mut state = self.lock();
        match outcome {
            Outcome::Extended | Outcome::Unchecked => state.on(node).key_seen(),
            Outcome::Missing | Outcome::Foreign => {
                let has_had_key = state.on(node).key_missed();
                state.may_be_broken |= has_had_key;
            }
            _ => {}
        }
    }

    pub(crate) fn needs_review(&self, node: NodeId) -> bool {
        self.needs_review.load(Acquire) && self.lock().on(node).needs_review()
    }

    pub(crate) fn is_given_up(&self) -> bool {
        self.is_given_up.load(Acquire)
    }

    /// Registers a lease, and tells it at once if the keys are given up already.
    pub(crate) fn add_dependent(&self, lease: Weak<dyn Dependent>) {
        let mut state = self.lock();
        state.dependents.retain(|other| other.strong_count() > 0);
        state.dependents.push(lease);
        drop(state);
        if self.is_given_up() {
            self.tell_dependents();
        }
    }

    fn tell_dependents(&self) {
        let dependents = self.lock().dependents.clone();
        for lease in dependents.iter().filter_map(Weak::upgrade) {
            lease.keys_given_up();
        }
    }

    /// Cancels the acquires that are not sent yet, and ends the leases on these keys. Call this before the first deletion, so that no
    /// acquire follows that deletion, and no lease outlasts it.
    pub(crate) fn give_up(&self, keep_until: Option<Instant>) {
        self.is_given_up.store(true, Release);
        self.tell_dependents();
        let mut state = self.lock();
        state.keep_until = keep_until;
        for (_, key) in &mut state.machines {
            key.give_up();
        }
        self.delete_behind_sets(&mut state);
    }

    /// Records the connection on which a plain `SET` may still be waiting.
    pub(crate) fn set_abandoned(&self, node: NodeId, connection: &Arc<AbandonedConnection>) {
        self.lock().abandoned.push((node, Arc::downgrade(connection)));
        self.update(node, KeyMachine::set_abandoned);
    }

    pub(crate) fn silent_deletion(&self) -> Request {
        Request::silent_deletion(self.key().clone(), self.owner(), self.lock().keep_until)
    }

    fn delete_behind_sets(&self, state: &mut TrackedState) {
        for index in 0..state.abandoned.len() {
            let (node, connection) = state.abandoned[index].clone();
            if state.on(node).poll_deletion_behind_set()
                && let Some(write) = connection.upgrade()
            {
                write(&Request::silent_deletion(
                    self.key().clone(),
                    self.owner(),
                    state.keep_until,
                ));
            }
        }
    }
}

impl Drop for TrackedKey {
    fn drop(&mut self) {
        let mut keys = lock(&self.tracker.0);
        // Another thread may track the same key anew.
        if let Some(successor) = keys.remove(&self.id).filter(|tracked| tracked.strong_count() > 0) {
            keys.insert(self.id.clone(), successor);
        }
    }
}
