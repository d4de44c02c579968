//! A counter that tasks can wait on until it is incremented.
//!
//! Tasks are woken in the order in which they began to wait. tokio's `watch` channel wakes tasks in random order, so a simulated
//! run could not be replayed from its seed.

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

    /// Increments the count, and wakes all waiting tasks.
    pub(crate) fn add(&self) {
        self.count.fetch_add(1, SeqCst);
        self.changed.notify_waiters();
    }

    /// Waits until the count is above `known`, and returns it. Cancel safe.
    pub(crate) async fn after(&self, known: u64) -> u64 {
        loop {
            // Register before reading the count, so that an increment between the two steps is not missed.
            let changed = self.changed.notified();
            let count = self.count();
            if count > known {
                return count;
            }
            changed.await;
        }
    }
}
