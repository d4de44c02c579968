//! Deletes the keys that attempts and leases leave on nodes (A6).
//!
//! The first deletion is sent at once. After that, one task per node (`worker.rs`) repeats it until the node confirms or the key
//! has expired.

mod worker;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use crate::lock::context::Context;
use crate::lock::round;
use crate::node::{Answer, Node, Nodes, OwnerToken, Request};
use crate::sys::mutex::lock;
use crate::sys::timer::sleep_until;

use super::pending_delete::{Deletions, Entry, PendingDelete};
pub(crate) use worker::deletion_answer;
use worker::{BUDGET, CleanupWorker, Item, MOST_IN_FLIGHT};

/// Accepts keys to delete, and knows when all of them are gone.
#[derive(Clone, Debug)]
pub(crate) struct Cleanup(Arc<Shared>);

/// Shared in one `Arc`, because each acquire and each claim has a clone.
#[derive(Debug)]
struct Shared {
    context: Context,
    pending: TaskTracker,
    /// When every accepted key has expired, and a deletion of each was answered or timed out.
    gone_by: Mutex<Instant>,
    inboxes: Mutex<Vec<Arc<CleanupInbox>>>,
}

/// Accepts the keys to delete on one node.
#[derive(Debug)]
struct CleanupInbox {
    node: Arc<dyn Node>,
    inbox: mpsc::UnboundedSender<Item>,
    /// Permits for deletions that are sent at once.
    room: Arc<Semaphore>,
    /// Set while the node fails. The worker then sends one deletion at a time.
    fails: Arc<AtomicBool>,
    deleting: Deletions,
}

/// Returns whether a runtime can be entered here. It cannot while the thread's local variables are being destroyed.
pub(crate) fn has_context() -> bool {
    !matches!(Handle::try_current(), Err(error) if error.is_thread_local_destroyed())
}

impl CleanupInbox {
    fn start(node: &Arc<dyn Node>, runtime: &Handle) -> Arc<CleanupInbox> {
        let (inbox, items) = mpsc::unbounded_channel();
        let worker = CleanupWorker::new(node.clone());
        let fails = worker.fails.clone();
        runtime.spawn(worker.work(items));
        Arc::new(CleanupInbox {
            node: node.clone(),
            inbox,
            room: Arc::new(Semaphore::new(MOST_IN_FLIGHT)),
            fails,
            deleting: Deletions::default(),
        })
    }
}

impl Cleanup {
    pub(crate) fn new(context: Context) -> Self {
        let start = |node: &Arc<dyn Node>| CleanupInbox::start(node, &context.runtime);
        Cleanup(Arc::new(Shared {
            inboxes: Mutex::new(context.nodes().iter().map(start).collect()),
            context,
            pending: TaskTracker::new(),
            gone_by: Mutex::new(Instant::now()),
        }))
    }

    /// Returns a node's inbox. A node that has joined gets one, and those that have left lose theirs.
    fn inbox(&self, node: &Arc<dyn Node>) -> Arc<CleanupInbox> {
        let mut inboxes = lock(&self.0.inboxes);
        if let Some(inbox) = inboxes.iter().find(|inbox| Arc::ptr_eq(&inbox.node, node)) {
            return inbox.clone();
        }
        let (nodes, inbox) = (
            self.0.context.nodes(),
            CleanupInbox::start(node, &self.0.context.runtime),
        );
        inboxes.retain(|inbox| nodes.number_of(&inbox.node).is_some());
        inboxes.push(inbox.clone());
        inbox
    }

    /// Accepts a key to delete. Neither blocks nor needs a runtime; does nothing once the manager's runtime has ended.
    ///
    /// If a permit is free, the deletion has its place in the node's pipeline when this returns. A later acquire by the same task then
    /// does not find the key.
    pub(crate) fn delete(&self, nodes: &Nodes, node: usize, mut pending: PendingDelete) {
        let inbox = self.inbox(&nodes[node]);
        {
            let mut gone_by = lock(&self.0.gone_by);
            let last_asked = pending.expired_at.max(pending.horizon.from).max(Instant::now());
            *gone_by = gone_by.max(last_asked + BUDGET);
        }
        let mut room = None;
        if inbox.fails.load(Relaxed) {
            pending.stop_waiting();
        } else if pending.in_flight.is_none() && has_context() {
            room = inbox.room.clone().try_acquire_owned().ok();
        }
        if room.is_some() {
            let ask = || self.ask(nodes, node, &pending.request);
            // A user's implementation of `Node` may panic, and this may run while unwinding.
            let sent = Instant::now();
            pending.in_flight = catch_unwind(AssertUnwindSafe(ask)).ok().map(|call| (sent, call));
            pending.unsent = None;
        }
        let _ = inbox.inbox.send(Item {
            _entry: Entry::add(&inbox.deleting, &pending.request),
            pending,
            tried: false,
            room,
            _pending: self.0.pending.token(),
        });
    }

    /// Returns whether a deletion of this owner token is not confirmed by the node yet.
    pub(crate) fn is_deleting(&self, node: &Arc<dyn Node>, key: &Arc<str>, owner: OwnerToken) -> bool {
        self.deletion(node, key, owner).is_some()
    }

    /// Resends the deletion of this owner token at once, unless the node has confirmed it. Later requests of this manager are
    /// ordered after it. Returns whether it was resent.
    pub(crate) fn delete_again(&self, nodes: &Nodes, node: usize, key: &Arc<str>, owner: OwnerToken) -> bool {
        let Some(request) = self.deletion(&nodes[node], key, owner) else {
            return false;
        };
        // The reply is not needed: the next answer about the key shows the outcome.
        self.0
            .context
            .in_background(BUDGET, self.ask(nodes, node, &request));
        true
    }

    /// Returns the deletion of this owner token that the node has not confirmed. `None` also while the key is meant to stay (L4).
    fn deletion(&self, node: &Arc<dyn Node>, key: &Arc<str>, owner: OwnerToken) -> Option<Arc<Request>> {
        let request = lock(&self.inbox(node).deleting)
            .get(&(key.clone(), owner))
            .cloned()?;
        request.action.keeps_for().is_none().then_some(request)
    }

    fn ask(&self, nodes: &Nodes, node: usize, request: &Request) -> BoxFuture<'static, Answer> {
        round::ask(nodes, node, request.clone(), BUDGET, &self.0.context).call
    }

    /// Waits until every accepted key is gone: its node has confirmed the deletion, or it has expired. Ends in time also if the
    /// manager's runtime does not run.
    pub(crate) async fn finished(&self) {
        self.0.pending.close();
        loop {
            let gone_by = *lock(&self.0.gone_by);
            tokio::select! {
                biased;
                () = self.0.pending.wait() => return,
                () = sleep_until(&self.0.context.runtime, gone_by) => {}
            }
            if *lock(&self.0.gone_by) == gone_by {
                return;
            }
        }
    }
}
