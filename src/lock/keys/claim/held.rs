//! The guard that deletes the keys of an attempt, a lease or a reservation (A6, L2).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::Span;

use super::deletion::{Deletion, ReleaseResult};
use super::keys::Keys;
use crate::lock::keys::observer::ReleaseObserver;
use crate::lock::round::Round;
use crate::node::{
    Action, DetachedCalls, Entry, QueueChange, ReleaseKind, ReleaseNotice, Request, time_left,
};
use crate::options::LockSettings;
use crate::protocol::quorum::quorum;

const FREE: ReleaseNotice = ReleaseNotice::anonymous(ReleaseKind::Free);
const ABANDONED: ReleaseNotice = ReleaseNotice::anonymous(ReleaseKind::Abandoned);

/// Whose keys a claim has.
pub(super) enum Claimant {
    /// With the entry that a node stores if it refuses the attempt.
    Attempt(Option<Entry>),
    /// With this process's waiters for the lock. `None` for a reservation, and for the release of a detached lease.
    Holder(Option<Arc<dyn ReleaseObserver>>),
}

/// Dropping a claim deletes its keys in the background.
pub(crate) struct Claim {
    pub(super) keys: Keys,
    pub(super) claimant: Claimant,
    /// Polls the custom nodes that had not answered when the lock was won.
    pub(super) slow_acquires: Option<DetachedCalls>,
    /// The end of the minimum hold. An earlier release lets the keys expire at this time instead of deleting them (L4).
    keep_until: Option<Instant>,
    /// The lease's `tracing` span. It closes with the claim, even if handles to the lease live on.
    span: Span,
    /// Cleared when a `Deletion` or another process takes over the duty to delete the keys.
    is_responsible: bool,
}

impl Claim {
    /// Boxed, because a claim is large and is moved from future to future.
    pub(super) fn new(keys: Keys, claimant: Claimant) -> Box<Claim> {
        Box::new(Claim {
            keys,
            claimant,
            slow_acquires: None,
            keep_until: None,
            span: Span::none(),
            is_responsible: true,
        })
    }

    /// Returns a guard (claim) that deletes keys that no acquire of this process has set. Any node may have the key.
    pub(crate) fn on_all_nodes(keys: Keys, observer: Option<Arc<dyn ReleaseObserver>>) -> Box<Claim> {
        keys.adopt();
        Claim::new(keys, Claimant::Holder(observer))
    }

    pub(crate) fn keys(&self) -> &Keys {
        &self.keys
    }

    pub(crate) fn observer(&self) -> Option<Arc<dyn ReleaseObserver>> {
        match &self.claimant {
            Claimant::Attempt(_) => None,
            Claimant::Holder(observer) => observer.clone(),
        }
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

    /// Switches to the current nodes if the node set has changed. Keys on nodes that were removed are left to expire (N9).
    pub(crate) fn move_to_latest_view(&mut self) {
        if self.keys.context.set.version() == self.keys.nodes.version() {
            return;
        }
        self.keys.nodes = self.keys.context.nodes();
        // Even a node that has just joined may have the key, if it was a member earlier.
        self.keys.adopt();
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
        // For the waiters in this process, the local holder is gone, as after a release.
        if let Some(observer) = self.observer() {
            observer.freed();
        }
    }

    pub(super) fn start_deletion(&mut self) -> Box<Deletion> {
        debug_assert!(self.is_responsible, "the keys are deleted only once");
        self.is_responsible = false;
        self.keys.row.give_up(self.keep_until);
        if let Some(calls) = &self.slow_acquires {
            calls.cancel();
        }
        let (notice, queue) = self.release_notice();
        let action = Action::Release {
            counter: None,
            notice,
            keep_until: self.keep_until,
        };
        Box::new(Deletion {
            request: Request {
                queue,
                ..self.keys.request(action)
            },
            keys: self.keys.clone(),
            observer: self.observer(),
        })
    }

    /// Returns the release's announcement, and its change to the nodes' queue. Call it once: the queue of local waiters (`observer`)
    /// counts the call as the end of a hold.
    fn release_notice(&self) -> (Option<ReleaseNotice>, Option<QueueChange>) {
        match &self.claimant {
            Claimant::Attempt(entry) => {
                // Without a quorum of keys, the attempt cannot have blocked anybody. An announcement would wake waiters for nothing.
                let may_have_held = self.keys.to_delete().len() >= quorum(self.keys.nodes.members().len());
                (
                    may_have_held.then_some(ABANDONED),
                    entry.map(QueueChange::GiveBack),
                )
            }
            Claimant::Holder(None) => (Some(FREE), None),
            // The keys stay until the minimum hold is over. This announcement makes each waiter ask once, and so learn the new expiry.
            Claimant::Holder(_) if self.keep_until.and_then(time_left).is_some() => (Some(ABANDONED), None),
            Claimant::Holder(Some(observer)) => {
                let (notice, queue) = observer.notice();
                (Some(notice), queue)
            }
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if self.is_responsible {
            self.start_deletion().in_background();
        }
    }
}
