//! How a claim notifies the tasks of this process that wait for its lock.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::node::{Detail, QueueChange, ReleaseNotice, Reply};

/// The queue of this process's waiters for a lock, as seen by the lock's holder.
pub(crate) trait ReleaseObserver: Send + Sync {
    /// Called once, just before the lock is given up. Returns the release's announcement, and its change to the nodes' queue.
    fn notice(&self) -> (ReleaseNotice, Option<QueueChange>);

    /// Called when the lease is lost. Its remaining keys stay until its owner releases or drops it (E6).
    fn lost(&self) {}

    /// Called when the deletions are queued on the connections, so that a later acquire by this process is executed after them.
    fn freed(&self);

    /// Called with each node's normalised reply to the release.
    fn answered(&self, reply: Reply, detail: Option<Detail>);
}

/// A countdown latch that calls [`ReleaseObserver::freed`] once enough deletions of a dropped lease's keys are queued.
///
/// A deletion may have to wait in a clean-up task. If the next waiter sent its acquire first, the old keys would refuse it.
pub(super) struct FreedLatch {
    observer: Arc<dyn ReleaseObserver>,
    remaining: AtomicUsize,
}

impl FreedLatch {
    /// Returns a latch that opens at the `count`th call of [`count_down`](Self::count_down).
    pub(super) fn new(observer: Arc<dyn ReleaseObserver>, count: usize) -> Arc<FreedLatch> {
        debug_assert!(count > 0, "the latch would never open");
        Arc::new(FreedLatch {
            observer,
            remaining: AtomicUsize::new(count),
        })
    }

    /// Calls after the latch has opened have no effect.
    pub(super) fn count_down(&self) {
        if self.remaining.fetch_sub(1, Relaxed) == 1 {
            self.observer.freed();
        }
    }
}
