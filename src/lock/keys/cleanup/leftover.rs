//! A key that the clean-up must delete on one node.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::lock::keys::observer::{FreedLatch, ReleaseObserver};
use crate::node::keys::{KeyRow, NodeId};
use crate::node::{Outstanding, QueueChange, Request};
use crate::sys::metrics::GaugeGuard;

/// The shortest timeout of a background deletion. It is generous, because no caller waits for the reply.
pub(super) const MIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Marks the key as a leftover, in the table and in the gauge, until it is dropped.
pub(in crate::lock::keys) struct Leftover {
    pub(super) row: Arc<KeyRow>,
    pub(super) node: NodeId,
    pub(super) request: Arc<Request>,
    /// When the key will have expired, even if no deletion succeeds.
    pub(super) expired_at: Instant,
    /// The timeout of each deletion.
    pub(super) timeout: Duration,
    /// Holds back the next local waiter until the deletion is queued on the connection.
    pub(crate) latch: Option<Arc<FreedLatch>>,
    /// The local waiters, which are told the reply.
    pub(crate) observer: Option<Arc<dyn ReleaseObserver>>,
    /// A deletion that is in flight, and when it was sent. Boxed, because queued leftovers have none.
    pub(crate) in_flight: Option<Box<(Instant, Outstanding)>>,
    /// Whether a deletion was sent. The first one is sent even if the key should have expired, because the node's clock may have jumped.
    pub(super) was_sent: bool,
    /// Whether the deletion was already deferred for a plain `SET`.
    pub(super) has_awaited_plain_set: bool,
    /// Held while a deletion that the caller sent itself is in flight.
    pub(super) direct_send: Option<Arc<()>>,
    _gauge: GaugeGuard,
    /// Delays the shutdown. Declared last, so that the gauge has fallen by then.
    pub(super) unfinished: Option<TaskTrackerToken>,
}

impl Leftover {
    pub(crate) fn new(
        row: &Arc<KeyRow>,
        node: NodeId,
        deletion: &Request,
        ttl: Duration,
        timeout: Duration,
    ) -> Leftover {
        let gauge = GaugeGuard::leftover();
        let mut state = row.lock();
        let shared = state.deletion.take().filter(|known| **known == *deletion);
        let request = shared.unwrap_or_else(|| Arc::new(deletion.clone()));
        state.deletion = Some(request.clone());
        state.on(node).is_leftover = true;
        // A node whose clock is inexact may execute a write after its timeout, and the key then expires later, too.
        let last_write = state.on(node).last_write();
        Leftover {
            row: row.clone(),
            node,
            request,
            expired_at: last_write.map_or(state.expired_at, |last| state.expired_at.max(last + ttl)),
            timeout: timeout.max(MIN_TIMEOUT),
            latch: None,
            observer: None,
            in_flight: None,
            was_sent: false,
            has_awaited_plain_set: false,
            direct_send: None,
            unfinished: None,
            _gauge: gauge,
        }
    }

    /// Stops holding back the next local waiter. Call it once the deletion is queued on the connection.
    pub(super) fn unblock_waiter(&mut self) {
        if let Some(latch) = self.latch.take() {
            latch.count_down();
        }
    }

    /// Detaches the deletion from the local waiters. Call it when the node is failing, so that no waiter depends on that node.
    pub(super) fn forget_waiters(&mut self) {
        self.unblock_waiter();
        self.observer = None;
    }
}

/// Returns a deletion for sending it late or again. It stores no entry, because the entry's waiter may have left the queue since.
pub(super) fn belated(deletion: &Request) -> Request {
    let mut deletion = deletion.clone();
    deletion
        .queue
        .take_if(|change| matches!(change, QueueChange::GiveBack(_) | QueueChange::HandOver(_)));
    deletion
}

impl Drop for Leftover {
    /// A deletion that is never sent, for example because its key has expired, must not hold the next waiter back.
    fn drop(&mut self) {
        self.row.update(self.node, |key| {
            key.is_leftover = false;
            key.deletion_tried();
        });
        self.unblock_waiter();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    use super::*;
    use crate::node::keys::KeyTable;
    use crate::node::{Detail, QueueChange, ReleaseNotice, Reply};

    #[derive(Default)]
    struct Waiters(AtomicBool);

    impl ReleaseObserver for Waiters {
        fn notice(&self) -> (ReleaseNotice, Option<QueueChange>) {
            unreachable!()
        }

        fn freed(&self) {
            self.0.store(true, Relaxed);
        }

        fn answered(&self, _: Reply, _: Option<Detail>) {}
    }

    #[test]
    fn discarded_deletion_unblocks_the_waiter() {
        let waiters = Arc::new(Waiters::default());
        let row = KeyTable::default().open("job".into(), 1.into(), Instant::now());
        let mut leftover = Leftover::new(
            &row,
            NodeId::of(&row),
            &row.silent_deletion(),
            Duration::ZERO,
            MIN_TIMEOUT,
        );
        leftover.latch = Some(FreedLatch::new(waiters.clone(), 1));
        drop(leftover);
        assert!(waiters.0.load(Relaxed));
    }
}
