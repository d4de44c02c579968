//! Deletes, in the background, the *leftovers*: the keys that failed attempts and ended leases leave on the nodes (A6).
//!
//! The first deletion of a key is normally sent at once, by the caller. One task per node (`worker.rs`) awaits the reply, and retries
//! until the node confirms the deletion or the key has expired. `leftover.rs` describes one such key, and `listener.rs` tells the next
//! local waiter of the deletion.

mod leftover;
mod listener;
mod worker;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::slice;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use super::context::Context;
use super::key::{KeyTracker, NodeId};
use super::operation::Request;
use super::voters::voter::Voter;
use crate::node::OwnerToken;
use crate::sys::mutex::lock;
use crate::sys::runtime::Runtime;
use crate::sys::timer::sleep_until;

pub(super) use leftover::Leftover;
use leftover::{MIN_TIMEOUT, Unfinished, deletes_at_once, for_late_send};
pub(crate) use listener::DeletionListener;
pub(super) use listener::SentLatch;
pub(super) use worker::deletion_answered;
use worker::{CleanupWorker, max_in_flight, send};

/// Accepts keys to delete, and lets a shutdown wait until all of them are gone.
#[derive(Clone, Debug)]
pub(crate) struct Cleanup(Arc<Shared>);

/// Behind a single `Arc`, because every acquire and every claim clones the `Cleanup`.
#[derive(Debug)]
struct Shared {
    context: Context,
    tracker: KeyTracker,
    unfinished: TaskTracker,
    /// The time by which every accepted key has expired, and its last deletion has been answered or has timed out.
    all_gone_by: Mutex<Instant>,
    workers: Mutex<Vec<Arc<WorkerHandle>>>,
}

/// The sending side of one node's cleanup task.
#[derive(Debug)]
struct WorkerHandle {
    node: Arc<dyn Voter>,
    leftovers: mpsc::UnboundedSender<Leftover>,
    /// A counter: each deletion that a caller has sent itself, bypassing the task, holds a clone while it is in flight.
    direct_sends: Arc<()>,
    /// Set while deletions on this node fail. The task then sends only one deletion at a time.
    is_failing: Arc<AtomicBool>,
    /// Has a token for each request that this node must confirm before it counts towards the quorum of a drain (a graceful shutdown, L3).
    unconfirmed: TaskTracker,
}

/// Returns whether this thread can enter a tokio runtime. It cannot while its thread-local variables are being destroyed.
pub(crate) fn can_enter_runtime() -> bool {
    !matches!(Handle::try_current(), Err(error) if error.is_thread_local_destroyed())
}

impl WorkerHandle {
    fn spawn(node: &Arc<dyn Voter>, runtime: &Runtime) -> Arc<WorkerHandle> {
        let (leftovers, receiver) = mpsc::unbounded_channel();
        let worker = CleanupWorker::new(node.clone());
        let is_failing = worker.is_failing.clone();
        runtime.spawn_supervised(worker.run(receiver));
        Arc::new(WorkerHandle {
            node: node.clone(),
            leftovers,
            direct_sends: Arc::default(),
            is_failing,
            unconfirmed: TaskTracker::new(),
        })
    }
}

impl Cleanup {
    pub(crate) fn new(context: Context) -> Self {
        let workers = context
            .nodes()
            .iter()
            .map(|node| WorkerHandle::spawn(node, &context.runtime))
            .collect();
        Cleanup(Arc::new(Shared {
            context,
            tracker: KeyTracker::default(),
            unfinished: TaskTracker::new(),
            all_gone_by: Mutex::new(Instant::now()),
            workers: Mutex::new(workers),
        }))
    }

    pub(super) fn tracker(&self) -> &KeyTracker {
        &self.0.tracker
    }

    /// Returns a node's cleanup task. If the node has just joined the node set, spawns its task, and drops the handles of nodes that
    /// were removed.
    fn worker(&self, node: &Arc<dyn Voter>) -> Arc<WorkerHandle> {
        let mut workers = lock(&self.0.workers);
        if let Some(worker) = workers.iter().find(|worker| Arc::ptr_eq(&worker.node, node)) {
            return worker.clone();
        }
        let nodes = self.0.context.nodes();
        let worker = WorkerHandle::spawn(node, &self.0.context.runtime);
        workers.retain(|worker| nodes.number_of(&worker.node).is_some());
        workers.push(worker.clone());
        worker
    }

    /// Accepts a key to delete. This is called from destructors, so it does not block and needs no current runtime. It has no effect
    /// once the client's runtime has shut down.
    ///
    /// Unless the node is failing or overloaded, the deletion is queued on the connection when this returns. A later acquire by the
    /// same task is then executed after the deletion.
    pub(super) fn delete(&self, node: &Arc<dyn Voter>, mut leftover: Leftover) {
        let worker = self.worker(node);
        let last_sent = leftover.expired_at.max(Instant::now());
        leftover.unfinished = Some(self.postpone_finish(slice::from_ref(node), last_sent + leftover.timeout));
        let has_room = Arc::strong_count(&worker.direct_sends) <= max_in_flight(node);
        if worker.is_failing.load(Relaxed) {
            leftover.forget_waiters();
        } else if leftover.in_flight.is_none() && has_room && can_enter_runtime() {
            leftover.direct_send = Some(worker.direct_sends.clone());
            // A user's `Node::call` may panic. If this thread is already unwinding, a second panic would abort the process.
            let sent = catch_unwind(AssertUnwindSafe(|| {
                send(node, &leftover.tracked, &leftover.request, leftover.timeout)
            }));
            leftover.in_flight = sent.ok().map(Box::new);
            leftover.unblock_waiter();
        }
        // This fails if the task has ended with its runtime.
        let _ = worker.leftovers.send(leftover);
    }

    /// Makes [`finished`](Self::finished) wait until the result is dropped, but not beyond `end`. Meanwhile, the `awaited` nodes do not
    /// count for [`is_confirmed_by_quorum`](Self::is_confirmed_by_quorum).
    pub(crate) fn postpone_finish(&self, awaited: &[Arc<dyn Voter>], end: Instant) -> Unfinished {
        let mut tokens: Unfinished = awaited
            .iter()
            .map(|node| self.worker(node).unconfirmed.token())
            .collect();
        let mut all_gone_by = lock(&self.0.all_gone_by);
        *all_gone_by = all_gone_by.max(end);
        tokens.push(self.0.unfinished.token());
        tokens
    }

    /// Returns whether the cleanup has nothing left to do, or a quorum of nodes is up and has confirmed every
    /// deletion. A drain waits for this, so that another client can take the locks (L3).
    ///
    /// A request that is still in flight delays the drain until a quorum has confirmed it. If it only removes
    /// a waiter from a queue, the delay is a second at most.
    pub(crate) fn is_confirmed_by_quorum(&self) -> bool {
        let nodes = self.0.context.nodes();
        // A node that has been down all along has nothing to delete, but does not count, because it cannot grant the next holder's lock.
        let is_clean =
            |node: &Arc<dyn Voter>| node.health(None).is_up() && self.worker(node).unconfirmed.is_empty();
        self.0.unfinished.is_empty() || nodes.lists().have_quorum(|number| is_clean(&nodes[number]))
    }

    /// Returns when the client's remaining keys will have expired. `None` if a quorum has confirmed all deletions.
    pub(crate) fn unconfirmed_until(&self) -> Option<Instant> {
        self.0
            .tracker
            .last_expiry()
            .filter(|_| !self.is_confirmed_by_quorum())
    }

    /// Returns whether the node has yet to confirm a deletion of this owner token.
    pub(crate) fn is_deleting(&self, node: &Arc<dyn Voter>, key: &Arc<str>, owner: OwnerToken) -> bool {
        self.unconfirmed_deletion(node, key, owner).is_some()
    }

    /// Returns whether the last deletion on this node has failed.
    pub(crate) fn is_failing(&self, node: &Arc<dyn Voter>) -> bool {
        self.worker(node).is_failing.load(Relaxed)
    }

    /// Resends an unconfirmed deletion of this owner token at once, so that this client's next request is executed after it. Returns
    /// whether there was such a deletion, or a delayed deletion has just removed the key.
    pub(crate) fn delete_again(&self, node: &Arc<dyn Voter>, key: &Arc<str>, owner: OwnerToken) -> bool {
        let Some(tracked) = self.0.tracker.find(key, owner) else {
            return false;
        };
        let Some(request) = self.unconfirmed_deletion(node, key, owner) else {
            return tracked.lock().on(NodeId::of(node)).was_deleted_late;
        };
        // The reply is ignored: the next acquire shows whether the key is gone.
        let (_, deletion) = send(node, &tracked, &for_late_send(&request), MIN_TIMEOUT);
        self.0.context.in_background(MIN_TIMEOUT, deletion);
        true
    }

    fn unconfirmed_deletion(
        &self,
        node: &Arc<dyn Voter>,
        key: &Arc<str>,
        owner: OwnerToken,
    ) -> Option<Arc<Request>> {
        let tracked = self.0.tracker.find(key, owner)?;
        let mut state = tracked.lock();
        let is_leftover = state.on(NodeId::of(node)).is_leftover;
        // A key that stays for its minimum hold must not be treated as stale (L4).
        state
            .deletion
            .clone()
            .filter(|request| is_leftover && deletes_at_once(request))
    }

    /// Waits until every accepted key is confirmed as deleted or has expired. A timer bounds the wait, so it also ends if the cleanup
    /// tasks are not being polled.
    pub(crate) async fn finished(&self) {
        self.0.unfinished.close();
        loop {
            let all_gone_by = *lock(&self.0.all_gone_by);
            tokio::select! {
                biased;
                () = self.0.unfinished.wait() => return,
                () = sleep_until(&self.0.context.runtime, all_gone_by) => {}
            }
            if *lock(&self.0.all_gone_by) == all_gone_by {
                return;
            }
        }
    }
}
