//! The claim of a held lock. It tracks which nodes may have the key while the lock is extended and repaired, and while the node set
//! changes (E1, E4, N9).

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::Span;

use super::deletion::{ABANDONED, Deletion, FREE, PossibleKey, ReleaseResult};
use super::keys::Keys;
use crate::lock::keys::late_grants::SlowAcquires;
use crate::lock::keys::observer::ReleaseObserver;
use crate::lock::keys::pending_delete::{DeleteHorizon, max_lateness};
use crate::lock::round::{Outstanding, Round};
use crate::node::{Operation, QueueChange, ReleaseNotice, Request, time_left};
use crate::options::LockSettings;

/// The keys of a lease or of a waiting writer's entry that keeps new readers out (reservation). Dropping the claim deletes them in
/// the background (L2).
pub(crate) struct Claim {
    keys: Keys,
    possible_keys: Vec<PossibleKey>,
    /// The acquires of nodes that had not replied when the lock was won. Dropping this cancels them.
    pub(super) slow_acquires: Option<SlowAcquires>,
    /// The end of the minimum hold. An earlier release lets the keys expire at this time instead of deleting them (L4).
    keep_until: Option<Instant>,
    /// The lease's `tracing` span. It closes with the claim, even if handles to the lease live on.
    span: Span,
    /// This process's waiters for the lock. `None` for a waiting writer's entry (reservation), and for the release of a detached
    /// lease.
    observer: Option<Arc<dyn ReleaseObserver>>,
    /// Cleared when a `Deletion` or another process takes over the duty to delete the keys.
    is_responsible: bool,
}

impl Claim {
    /// Boxed, because a claim is large and is moved from future to future.
    pub(super) fn new(
        keys: Keys,
        possible_keys: Vec<PossibleKey>,
        observer: Option<Arc<dyn ReleaseObserver>>,
    ) -> Box<Claim> {
        Box::new(Claim {
            keys,
            possible_keys,
            slow_acquires: None,
            keep_until: None,
            span: Span::none(),
            observer,
            is_responsible: true,
        })
    }

    /// Returns a guard (claim) that deletes keys that no acquire of this process has set. Any node may have the key.
    pub(crate) fn on_all_nodes(keys: Keys, observer: Option<Arc<dyn ReleaseObserver>>) -> Box<Claim> {
        let horizon = DeleteHorizon::now();
        let possible_keys = (0..keys.nodes.len())
            .map(|node| PossibleKey { node, horizon })
            .collect();
        Claim::new(keys, possible_keys, observer)
    }

    pub(crate) fn keys(&self) -> &Keys {
        &self.keys
    }

    pub(crate) fn observer(&self) -> Option<Arc<dyn ReleaseObserver>> {
        self.observer.clone()
    }

    pub(crate) fn span(&self) -> &Span {
        &self.span
    }

    pub(crate) fn set_span(&mut self, span: Span) {
        self.span = span;
    }

    /// Keeps the keys until `min_hold` after the first request was sent, even if the lock is released earlier (L4).
    pub(crate) fn keep_for(&mut self, min_hold: Duration) {
        self.keep_until = self.keep_until.max(Some(self.keys.started + min_hold));
    }

    /// Sends an extension to all nodes of the current node set (E1).
    pub(crate) fn extend(&mut self, settings: &LockSettings, timeout: Duration) -> Round {
        self.move_to_latest_view();
        self.keys.extend(settings, timeout)
    }

    /// Sets the key again on a node that lacks it, as [`Keys::repair`] does, and makes sure that the key is deleted there later (E4).
    pub(crate) fn repair(&mut self, node: usize, settings: &LockSettings) -> Outstanding {
        let request = self.keys.repair_request(settings);
        self.set_key(node, request, settings.ttl, settings.node_budget)
    }

    /// Sets or extends a waiting writer's entry, which keeps new readers out, on one node (B7).
    pub(crate) fn reserve(&mut self, node: usize, ttl: Duration, timeout: Duration) -> Outstanding {
        let owner = self.keys.owner;
        let request = Operation::Reserve { owner, ttl }.into_request(self.keys.key.clone());
        self.set_key(node, request, ttl, timeout)
    }

    /// Sends a request that may create the key on one node, and records until when that request may still be executed.
    fn set_key(&mut self, node: usize, request: Request, ttl: Duration, timeout: Duration) -> Outstanding {
        let sent = Instant::now();
        let connection = self.keys.nodes[node].connection();
        let horizon = DeleteHorizon {
            from: sent + timeout + max_lateness(self.keys.nodes[node].late_by()),
            connection,
            is_sent_twice: connection.is_some(),
        };
        match self.possible_keys.iter_mut().find(|key| key.node == node) {
            // The acquire or an earlier request to restore the key may still be in flight, on a connection that was abandoned.
            Some(key) if key.horizon.from > sent => key.horizon = key.horizon.merge(horizon),
            Some(key) => key.horizon = horizon,
            None => self.possible_keys.push(PossibleKey { node, horizon }),
        }
        self.keys.record_write(sent, timeout, ttl);
        self.keys.send_to(node, request, timeout)
    }

    /// Switches to the current nodes if the node set has changed. Keys on nodes that were removed are left to expire (N9).
    pub(crate) fn move_to_latest_view(&mut self) {
        if self.keys.context.set.version() == self.keys.nodes.version() {
            return;
        }
        self.slow_acquires = None;
        let old_nodes = mem::replace(&mut self.keys.nodes, self.keys.context.nodes());
        let old_keys = mem::take(&mut self.possible_keys);
        // Every node gets an entry: even a node that has just joined may have the key, if it was a member earlier.
        for (number, node) in self.keys.nodes.iter().enumerate() {
            let horizon = old_keys
                .iter()
                .filter(|key| Arc::ptr_eq(&old_nodes[key.node], node))
                .map(|key| key.horizon)
                .reduce(DeleteHorizon::merge)
                .unwrap_or_else(DeleteHorizon::now);
            self.possible_keys.push(PossibleKey {
                node: number,
                horizon,
            });
        }
    }

    /// Deletes the keys on all nodes, and returns once the outcome is known (L1).
    ///
    /// Deletions that are not confirmed by then continue in the background, also if this future is dropped.
    pub(crate) async fn release(mut self: Box<Self>) -> ReleaseResult {
        self.move_to_latest_view();
        self.start_deletion().release().await
    }

    /// Leaves the keys on the nodes, for another process to attach or to expire. Acquires of slow nodes continue.
    pub(crate) fn detach(mut self: Box<Self>) {
        self.is_responsible = false;
        if let Some(acquires) = self.slow_acquires.take() {
            acquires.detach();
        }
        // For the waiters in this process, the local holder is gone, as after a release.
        if let Some(observer) = &self.observer {
            observer.freed();
        }
    }

    fn start_deletion(&mut self) -> Deletion {
        debug_assert!(self.is_responsible, "the keys are deleted only once");
        self.is_responsible = false;
        // Cancel the acquires first, so that none is resent after the deletion.
        self.slow_acquires = None;
        let (notice, queue) = self.release_notice();
        let possible_keys = mem::take(&mut self.possible_keys);
        Deletion::new(
            &self.keys,
            possible_keys,
            Some(notice),
            queue,
            self.keep_until,
            self.observer.clone(),
        )
    }

    /// Returns the release's announcement, and its change to the nodes' queue. Call it once: the queue of local waiters (`observer`)
    /// counts the call as the end of a hold.
    fn release_notice(&self) -> (ReleaseNotice, Option<QueueChange>) {
        let Some(observer) = &self.observer else {
            return (FREE, None);
        };
        if self.keep_until.and_then(time_left).is_some() {
            // The keys stay until the lock's minimum hold time is over. This pub/sub message makes each waiter ask once, and so
            // learn the new expiry.
            return (ABANDONED, None);
        }
        observer.notice()
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if self.is_responsible {
            self.start_deletion().in_background();
        }
    }
}
