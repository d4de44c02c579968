//! The queues of one manager. A queue lives as long as a task uses it, and a moment longer if later waiters need it.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, Hash, Hasher, RandomState};
use std::ops::Deref;
use std::panic::Location;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, LazyLock, Mutex, Weak};
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::node::NodeSet;
use crate::options::LockSettings;
use crate::protocol::group::Kind;
use crate::sys::mutex::lock;
use crate::sys::runtime::Runtime;
use crate::sys::timer::sleep_until;

use super::queue::{Queue, REMEMBERED};
use super::releases::ReleaseWatch;

/// The queues of one manager. `T` is the last failure that the waiters of a queue share.
pub(crate) struct Queues<T>(Arc<Registry<T>>);

pub(crate) struct Registry<T> {
    by_id: Mutex<ById<T>>,
    set: Arc<NodeSet>,
    pub(super) runtime: Runtime,
    /// Once cancelled, no queue is kept for later waiters.
    pub(super) closed: CancellationToken,
}

type ById<T> = HashMap<QueueId, Weak<Entry<T>>, BuildHasherDefault<Prehashed>>;

/// Has a random seed, because the names of locks may come from untrusted input.
static KEY_HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// A key, and the settings that the nodes' answers to an attempt depend on. So one attempt answers for a whole queue, and waiters
/// with different settings compete as different processes do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QueueId {
    /// Computed once, because each acquire looks its queue up several times.
    hash: u64,
    pub(super) key: Arc<str>,
    ttl: Duration,
    node_budget: Duration,
    fencing: bool,
    pub(super) kind: Kind,
    overtakes: bool,
}

impl QueueId {
    pub(crate) fn new(key: &Arc<str>, settings: &LockSettings) -> QueueId {
        let times = (settings.ttl.as_nanos() + settings.node_budget.as_nanos()) as u64;
        QueueId {
            hash: KEY_HASHER.hash_one((times, &**key)),
            key: key.clone(),
            ttl: settings.ttl,
            node_budget: settings.node_budget,
            fencing: settings.fencing,
            kind: settings.kind,
            overtakes: settings.overtakes,
        }
    }
}

impl Hash for QueueId {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(self.hash);
    }
}

/// Passes on the hash that a [`QueueId`] has stored.
#[derive(Default)]
struct Prehashed(u64);

impl Hasher for Prehashed {
    fn write(&mut self, _: &[u8]) {
        debug_assert!(false, "a queue's ID is hashed as one u64");
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

impl<T: Send + 'static> Queues<T> {
    pub(crate) fn new(set: &Arc<NodeSet>, runtime: &Runtime, closed: CancellationToken) -> Self {
        Queues(Arc::new(Registry {
            by_id: Mutex::default(),
            set: set.clone(),
            runtime: runtime.clone(),
            closed,
        }))
    }

    /// Returns whether a new waiter would have to wait, as far as this process knows.
    pub(crate) fn is_busy(&self, id: &QueueId) -> bool {
        let entry = lock(&self.by_id).get(id).and_then(Weak::upgrade);
        entry.is_some_and(|entry| entry.queue.is_busy())
    }

    /// Returns where the holder in this process has requested the lock. Searches all queues, so it is for debug builds.
    pub(crate) fn holder_location(&self, key: &str) -> Option<&'static Location<'static>> {
        let entries: Vec<_> = lock(&self.by_id)
            .iter()
            .filter(|(id, _)| *id.key == *key)
            .filter_map(|(_, entry)| entry.upgrade())
            .collect();
        let mut leases = entries
            .iter()
            .flat_map(|entry| lock(&entry.queue.state).leases.clone());
        leases.find_map(|(_, lease)| lease.upgrade()?.location())
    }

    pub(super) fn queue(&self, id: QueueId) -> QueueRef<T> {
        let mut by_id = lock(&self.by_id);
        let known = by_id.entry(id.clone()).or_default();
        if let Some(entry) = known.upgrade() {
            return QueueRef(entry);
        }
        let entry = Arc::new(Entry {
            queues: self.clone(),
            queue: Queue::new(id.kind),
            id,
        });
        *known = Arc::downgrade(&entry);
        QueueRef(entry)
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        lock(&self.by_id).len()
    }
}

impl<T> Clone for Queues<T> {
    fn clone(&self) -> Self {
        Queues(self.0.clone())
    }
}

impl<T> Deref for Queues<T> {
    type Target = Registry<T>;

    fn deref(&self) -> &Registry<T> {
        &self.0
    }
}

/// A queue in the registry. Dropping it locks the registry, to remove the queue.
pub(super) struct Entry<T> {
    pub(super) queues: Queues<T>,
    pub(super) id: QueueId,
    pub(super) queue: Queue<T>,
}

impl<T> Drop for Entry<T> {
    fn drop(&mut self) {
        let mut by_id = lock(&self.queues.by_id);
        // Another thread may have made a new queue with this ID in the meantime.
        if let Some((id, newer)) = by_id.remove_entry(&self.id)
            && newer.strong_count() > 0
        {
            by_id.insert(id, newer);
        }
    }
}

/// Keeps a queue in existence.
pub(super) struct QueueRef<T>(Arc<Entry<T>>);

impl<T> Clone for QueueRef<T> {
    fn clone(&self) -> Self {
        QueueRef(self.0.clone())
    }
}

impl<T> Deref for QueueRef<T> {
    type Target = Entry<T>;

    fn deref(&self) -> &Entry<T> {
        &self.0
    }
}

impl<T: Send + 'static> QueueRef<T> {
    /// Starts to listen to the nodes, if the queue does not yet.
    pub(super) fn listen(&self) {
        let (nodes, runtime) = (&self.queues.set.current(), &self.queues.runtime);
        let mut state = lock(&self.queue.state);
        if state
            .releases
            .as_ref()
            .is_none_or(|releases| releases.version < nodes.version())
        {
            let releases = ReleaseWatch::of(
                &self.id.key,
                nodes,
                runtime,
                &self.queue.fairness,
                self.queue.offers.clone(),
            );
            (state.releases, state.waited) = (Some(Arc::new(releases)), Some(Instant::now()));
        }
    }

    /// Starts to listen, because another process may wait.
    pub(super) fn listen_soon(&self) {
        if lock(&self.queue.state).releases.is_some() {
            return;
        }
        let queue_ref = self.clone();
        // As a task: this may be called where no runtime can be entered.
        self.queues.runtime.spawn(async move {
            queue_ref.listen();
            queue_ref.linger();
        });
    }

    /// Keeps the queue for a while, if later waiters need it. Called by each task that leaves.
    pub(super) fn linger(&self) {
        if !self.queue.is_of_use() || std::mem::replace(&mut lock(&self.queue.state).lingers, true) {
            return;
        }
        let linger = Linger(self.clone());
        // If the runtime has ended, this drops the task at once.
        self.queues.runtime.spawn(linger.linger_until_unused());
    }
}

/// Keeps a queue for later waiters.
struct Linger<T: Send + 'static>(QueueRef<T>);

impl<T: Send + 'static> Linger<T> {
    /// Returns when no waiter needs the queue, or the manager takes no new locks.
    async fn linger_until_unused(self) {
        let Entry { queues, queue, .. } = &*self.0;
        loop {
            let until = Instant::now() + REMEMBERED;
            tokio::select! {
                biased;
                () = queues.closed.cancelled() => return,
                () = sleep_until(&queues.runtime, until) => {}
            }
            drop(queue.unused_releases());
            if !queue.is_of_use() {
                return;
            }
        }
    }
}

impl<T: Send + 'static> Drop for Linger<T> {
    fn drop(&mut self) {
        let queue = &self.0.queue;
        let mut state = lock(&queue.state);
        state.lingers = false;
        // Needed if the manager is closed, or its runtime has ended.
        let unused = match queue.waiting.load(SeqCst) {
            0 => state.releases.take(),
            _ => None,
        };
        drop(state);
        drop(unused);
    }
}
