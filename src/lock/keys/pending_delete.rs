//! A key that must be deleted on one node, and the rule for when a reply to its deletion is final.
//!
//! A deletion can overtake the acquire, for example when the acquire is delayed on a connection that was abandoned. The node then
//! replies "no such key" and sets the key afterwards. So the deletion is repeated until no acquire can arrive any more (A6, A9).

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::observer::{FreedLatch, ReleaseObserver};
use crate::node::{Answer, Node, OwnerToken, Reply, Request};
use crate::sys::metrics::GaugeGuard;
use crate::sys::mutex::lock;

/// A node rejects a request that arrives after its timeout (A9), but clocks drift. So a request is assumed to be executable for at
/// least this long after its timeout.
const MIN_LATENESS: Duration = Duration::from_millis(100);

/// Returns how long after its timeout a request may still be executed. `node_bound` is the result of [`Node::late_by`].
pub(super) fn max_lateness(node_bound: Option<Duration>) -> Duration {
    node_bound.unwrap_or_default().max(MIN_LATENESS)
}

/// A key that may hold this client's owner token on one node, and must be deleted there.
pub(super) struct PendingDelete {
    /// The request that deletes the key.
    pub(super) request: Arc<Request>,
    /// A copy of the request that is already in flight, and when it was sent.
    pub(super) in_flight: Option<(Instant, BoxFuture<'static, Answer>)>,
    /// Holds back the next local waiter until the deletion is queued on the connection.
    pub(super) latch: Option<Arc<FreedLatch>>,
    /// The local waiters, which are told the reply.
    pub(super) observer: Option<Arc<dyn ReleaseObserver>>,
    /// When the key will have expired, even if no deletion succeeds.
    pub(super) expired_at: Instant,
    pub(super) horizon: DeleteHorizon,
}

impl PendingDelete {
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

impl Drop for PendingDelete {
    /// A deletion that is never sent, for example because its key has expired, must not hold the next waiter back.
    fn drop(&mut self) {
        self.unblock_waiter();
    }
}

/// Describes the requests that may still set a key, to decide whether a deletion was executed after all of them.
#[derive(Clone, Copy)]
pub(super) struct DeleteHorizon {
    /// A deletion that is sent at or after this time is executed after every acquire that has a deadline (A9).
    pub(super) from: Instant,
    /// The acquire's connection, if known. A deletion over the same connection is executed after the acquire, whenever it is sent.
    pub(super) connection: Option<u64>,
    /// Whether a second request may set the key: a resent acquire (A8), or a request that restores the key on a node that lacked
    /// it. If not, a deleted key cannot reappear.
    pub(super) is_sent_twice: bool,
}

impl DeleteHorizon {
    /// Returns the value for a key for which no request is in flight.
    pub(super) fn now() -> DeleteHorizon {
        DeleteHorizon {
            from: Instant::now(),
            connection: None,
            is_sent_twice: false,
        }
    }

    /// Combines two requests that may each set the key: a deletion is final only if it is executed after both.
    pub(super) fn merge(self, other: DeleteHorizon) -> DeleteHorizon {
        let is_same_connection = self.connection == other.connection;
        DeleteHorizon {
            from: self.from.max(other.from),
            connection: if is_same_connection { self.connection } else { None },
            is_sent_twice: true,
        }
    }

    /// Returns whether a node's reply to a deletion is final, which means that no request can set the key afterwards. `sent` is when
    /// the deletion was sent; the node cannot have executed it earlier.
    pub(super) fn is_final(&self, reply: &Reply, node: &dyn Node, sent: Instant) -> bool {
        if matches!(reply, Reply::Released { .. }) && !self.is_sent_twice {
            return true;
        }
        let is_same_connection = self.connection.is_some() && self.connection == node.connection();
        is_same_connection || (sent >= self.from && !node.has_abandoned_acquires())
    }
}

/// The deletions that one node has not confirmed. Indexed by key and owner token, because the keys of a multi-lock share a token (C1).
pub(super) type Unconfirmed = Arc<Mutex<HashMap<(Arc<str>, OwnerToken), Arc<Request>>>>;

/// Keeps a deletion listed in [`Unconfirmed`], and counted in the gauge of leftover keys, until it is dropped.
pub(super) struct UnconfirmedGuard {
    unconfirmed: Unconfirmed,
    id: (Arc<str>, OwnerToken),
    _leftover: GaugeGuard,
}

impl UnconfirmedGuard {
    pub(super) fn insert(unconfirmed: &Unconfirmed, request: &Arc<Request>) -> UnconfirmedGuard {
        let id = (request.key.clone(), request.owner);
        lock(unconfirmed).insert(id.clone(), request.clone());
        UnconfirmedGuard {
            unconfirmed: unconfirmed.clone(),
            id,
            _leftover: GaugeGuard::leftover(),
        }
    }
}

impl Drop for UnconfirmedGuard {
    fn drop(&mut self) {
        lock(&self.unconfirmed).remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    use super::*;
    use crate::node::{Detail, Operation, QueueChange, ReleaseNotice};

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
        drop(PendingDelete {
            request: Arc::new(Operation::CheckIncarnation.into_request("job".into())),
            in_flight: None,
            latch: Some(FreedLatch::new(waiters.clone(), 1)),
            observer: None,
            expired_at: Instant::now(),
            horizon: DeleteHorizon::now(),
        });
        assert!(waiters.0.load(Relaxed));
    }
}
