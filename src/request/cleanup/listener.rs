//! How the next local waiter learns of a deletion that runs in the background.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::request::outcome::Outcome;

pub(crate) trait DeletionListener: Send + Sync {
    /// Called when the connections have the deletion, so that a later acquire by this process is executed after it.
    fn deletion_sent(&self);

    /// Called with each node's outcome.
    fn answered(&self, outcome: &Outcome);
}

/// A countdown latch that calls [`DeletionListener::deletion_sent`] once enough connections have a deletion.
///
/// A deletion may have to wait in a cleanup task. If the next waiter sent its acquire first, the old key would refuse it.
pub(crate) struct SentLatch {
    listener: Arc<dyn DeletionListener>,
    remaining: AtomicUsize,
}

impl SentLatch {
    /// Returns a latch that opens at the `count`th call of [`count_down`](Self::count_down).
    pub(crate) fn new(listener: Arc<dyn DeletionListener>, count: usize) -> Arc<SentLatch> {
        debug_assert!(count > 0, "the latch would never open");
        Arc::new(SentLatch {
            listener,
            remaining: AtomicUsize::new(count),
        })
    }

    /// Calls after the latch has opened have no effect.
    pub(crate) fn count_down(&self) {
        if self.remaining.fetch_sub(1, Relaxed) == 1 {
            self.listener.deletion_sent();
        }
    }
}
