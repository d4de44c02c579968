//! The queues of one manager. A queue lives as long as a task uses it, and a moment longer if later waiters need it.

use std::collections::HashMap;
use std::hash::{Hash, Hasher};
use std::panic::Location;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex};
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
pub(crate) struct Queues<T> {
    by_id: Arc<Mutex<ById<T>>>,
    set: Arc<NodeSet>,
    pub(super) runtime: Runtime,
    /// Once cancelled, no queue is kept for later waiters.
    pub(super) closed: CancellationToken,
}

type ById<T> = HashMap<QueueId, Entry<T>>;

/// A key, and the settings that the nodes' answers to an attempt depend on. So one attempt answers for a whole queue, and waiters
/// with different settings compete as different processes do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QueueId {
    pub(super) key: Arc<str>,
    ttl: Duration,
    node_budget: Duration,
    fencing: bool,
    pub(super) kind: Kind,
    overtakes: bool,
}

impl QueueId {
    pub(crate) fn new(key: &Arc<str>, settings: &LockSettings) -> QueueId {
        QueueId {
            key: key.clone(),
            ttl: settings.ttl,
            node_budget: settings.node_budget,
            fencing: settings.fencing,
            kind: settings.kind,
            overtakes: settings.overtakes,
        }
    }
}

/// Writes the times as one number: each acquire hashes several times, and each write has a fixed cost.
impl Hash for QueueId {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64((self.ttl.as_nanos() + self.node_budget.as_nanos()) as u64);
        hasher.write(self.key.as_bytes());
    }
}

struct Entry<T> {
    queue: Arc<Queue<T>>,
    /// The number of [`QueueRef`]s. The `Arc`'s own count would include those that are being dropped.
    refs: usize,
}

impl<T: Send + 'static> Queues<T> {
    pub(crate) fn new(set: &Arc<NodeSet>, runtime: &Runtime, closed: CancellationToken) -> Self {
        Queues {
            by_id: Arc::default(),
            set: set.clone(),
            runtime: runtime.clone(),
            closed,
        }
    }

    /// Returns whether a new waiter would have to wait, as far as this process knows.
    pub(crate) fn is_busy(&self, id: &QueueId) -> bool {
        let queue = lock(&self.by_id).get(id).map(|entry| entry.queue.clone());
        queue.is_some_and(|queue| queue.is_busy())
    }

    /// Returns where the holder in this process has requested the lock. Searches all queues, so it is for debug builds.
    pub(crate) fn holder_location(&self, key: &str) -> Option<&'static Location<'static>> {
        let of_key = |(id, entry): (&QueueId, &Entry<T>)| (*id.key == *key).then(|| entry.queue.clone());
        let queues: Vec<_> = lock(&self.by_id).iter().filter_map(of_key).collect();
        let mut leases = queues.iter().flat_map(|queue| lock(&queue.state).leases.clone());
        leases.find_map(|(_, lease)| lease.upgrade()?.location())
    }

    pub(super) fn queue(&self, id: QueueId) -> QueueRef<T> {
        let new = || Entry {
            queue: Arc::new(Queue::new(id.kind)),
            refs: 0,
        };
        let queue = {
            let mut queues = lock(&self.by_id);
            let entry = queues.entry(id.clone()).or_insert_with(new);
            entry.refs += 1;
            entry.queue.clone()
        };
        QueueRef {
            queues: self.clone(),
            id,
            queue,
        }
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        lock(&self.by_id).len()
    }
}

impl<T> Clone for Queues<T> {
    fn clone(&self) -> Self {
        Queues {
            by_id: self.by_id.clone(),
            set: self.set.clone(),
            runtime: self.runtime.clone(),
            closed: self.closed.clone(),
        }
    }
}

/// Keeps a queue in existence.
pub(super) struct QueueRef<T: Send + 'static> {
    pub(super) queues: Queues<T>,
    pub(super) id: QueueId,
    pub(super) queue: Arc<Queue<T>>,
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
        let queue_ref = self.queues.queue(self.id.clone());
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
        let linger = Linger(self.queues.queue(self.id.clone()));
        // If the runtime has ended, this drops the task at once.
        self.queues.runtime.spawn(linger.linger_until_unused());
    }
}

impl<T: Send + 'static> Drop for QueueRef<T> {
    fn drop(&mut self) {
        let mut queues = lock(&self.queues.by_id);
        let Some(entry) = queues.get_mut(&self.id) else {
            return;
        };
        entry.refs -= 1;
        if entry.refs == 0 {
            queues.remove(&self.id);
        }
    }
}

/// Keeps a queue for later waiters.
struct Linger<T: Send + 'static>(QueueRef<T>);

impl<T: Send + 'static> Linger<T> {
    /// Returns when no waiter needs the queue, or the manager takes no new locks.
    async fn linger_until_unused(self) {
        let QueueRef { queues, queue, .. } = &self.0;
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
