//! A count of changes that tasks can wait for.
//!
//! Tasks are woken in the order in which they began to wait. A `watch` channel wakes them in random order, so a simulated run would
//! not follow from its seed.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(crate) struct ChangeCount {
    count: AtomicU64,
    changed: Notify,
}

impl ChangeCount {
    pub(crate) fn count(&self) -> u64 {
        self.count.load(SeqCst)
    }

    pub(crate) fn add(&self) {
        self.count.fetch_add(1, SeqCst);
        self.changed.notify_waiters();
    }

    /// Waits until the count is above `known`, and returns it. Cancel safe.
    pub(crate) async fn after(&self, known: u64) -> u64 {
        loop {
            // Made before the count is read, so that no change is missed.
            let changed = self.changed.notified();
            match self.count() {
                count if count > known => return count,
                _ => changed.await,
            }
        }
    }
}
