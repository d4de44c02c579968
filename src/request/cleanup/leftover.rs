//! A key that the cleanup must delete on one node.

use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;
use tokio::time::Instant;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::listener::{DeletionListener, SentLatch};
use crate::node::QueueChange;
use crate::request::key::{NodeId, TrackedKey};
use crate::request::operation::{Operation, Request};
use crate::request::outstanding::Outstanding;
use crate::sys::metrics::GaugeGuard;

/// The shortest timeout of a background deletion. It is generous, because no caller waits for the reply.
pub(super) const MIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Tokens that make `shutdown_within` and `drain` wait until they are dropped.
pub(crate) type Unfinished = SmallVec<TaskTrackerToken, 2>;

/// One key to delete on one node. Until this value is dropped, the key counts as a leftover in its `KeyMachine` and in the metrics.
pub(in crate::request) struct Leftover {
    pub(super) tracked: Arc<TrackedKey>,
    pub(super) node: NodeId,
    pub(super) request: Arc<Request>,
    /// When the key will have expired, even if no deletion succeeds.
    pub(super) expired_at: Instant,
    /// The timeout of each deletion.
    pub(super) timeout: Duration,
    /// Holds back the next local waiter until the deletion is queued on the connection.
    pub(crate) latch: Option<Arc<SentLatch>>,
    /// The local waiters, which are told the reply.
    pub(crate) listener: Option<Arc<dyn DeletionListener>>,
    /// A deletion that is in flight, and when it was sent. Boxed, because queued leftovers have none.
    pub(crate) in_flight: Option<Box<(Instant, Outstanding)>>,
    /// Whether a deletion was sent. The first deletion is sent even if the key should have expired, because the node's clock may have
    /// jumped.
    pub(super) was_sent: bool,
    /// Whether the deletion was already postponed once, because a plain `SET` on an abandoned connection could still set the key (A12).
    pub(super) has_awaited_plain_set: bool,
    /// Held while a deletion that the caller sent itself is in flight.
    pub(super) direct_send: Option<Arc<()>>,
    _gauge: GaugeGuard,
    /// Delays the shutdown. Declared last, so that the gauge is decremented before the shutdown continues.
    pub(super) unfinished: Option<Unfinished>,
}

impl Leftover {
    pub(crate) fn new(
        tracked: &Arc<TrackedKey>,
        node: NodeId,
        deletion: &Request,
        key_ttl: Duration,
        timeout: Duration,
    ) -> Leftover {
        let gauge = GaugeGuard::leftover();
        let mut state = tracked.lock();
        let shared = state.deletion.take().filter(|known| **known == *deletion);
        let request = shared.unwrap_or_else(|| Arc::new(deletion.clone()));
        state.deletion = Some(request.clone());
        state.on(node).is_leftover = true;
        // The client only estimates the node's clock, so the node may execute a write after its timeout. The key then expires later, too.
        let last_write = state.on(node).last_write();
        Leftover {
            tracked: tracked.clone(),
            node,
            request,
            expired_at: last_write.map_or(state.expired_at, |last| state.expired_at.max(last + key_ttl)),
            timeout: timeout.max(MIN_TIMEOUT),
            latch: None,
            listener: None,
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
        self.listener = None;
    }
}

/// Returns a copy of a deletion to send late, or as a retry. The copy stores no entry in the node's queue of waiters, because the entry's
/// waiter may have left since.
pub(super) fn for_late_send(deletion: &Request) -> Request {
    let mut deletion = deletion.clone();
    if let Operation::Release { queue, .. } = &mut deletion.operation {
        queue.take_if(|change| matches!(change, QueueChange::GiveBack(_) | QueueChange::StoreNextHead(_)));
    }
    deletion
}

/// Returns whether the request deletes the key immediately, instead of letting it expire at the end of a minimum hold (L4).
pub(super) fn deletes_at_once(request: &Request) -> bool {
    request
        .deletion()
        .is_some_and(|deletion| deletion.keeps_for().is_none())
}

impl Drop for Leftover {
    /// A deletion that is never sent, for example because its key has expired, must not hold the next waiter back.
    fn drop(&mut self) {
        self.tracked.update(self.node, |key| {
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
    use crate::request::Outcome;
    use crate::request::key::KeyTracker;

    #[derive(Default)]
    struct Waiters(AtomicBool);

    impl DeletionListener for Waiters {
        fn deletion_sent(&self) {
            self.0.store(true, Relaxed);
        }

        fn answered(&self, _: &Outcome) {}
    }

    #[test]
    fn discarded_deletion_unblocks_the_waiter() {
        let waiters = Arc::new(Waiters::default());
        let tracked = KeyTracker::default().open("job".into(), 1.into(), Instant::now());
        let mut leftover = Leftover::new(
            &tracked,
            NodeId::of(&tracked),
            &tracked.silent_deletion(),
            Duration::ZERO,
            MIN_TIMEOUT,
        );
        leftover.latch = Some(SentLatch::new(waiters.clone(), 1));
        drop(leftover);
        assert!(waiters.0.load(Relaxed));
    }
}
