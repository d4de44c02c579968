//! Joins a lease's claim (the guard that deletes its keys) with the tasks of this process that wait for the lock, so that a release wakes
//! the next task (W1). After a rescue, a hold also has the first client's claim (L13).

use std::mem;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::node::ReleaseNotice;
use crate::request::claim::{Claim, ReleaseEffects, ReleaseResult};
use crate::request::cleanup::DeletionListener;
use crate::sys::clock::LeaseCount;

/// This process's waiters for a lock, as the lock's holder sees them.
pub(crate) trait LocalWaiters: DeletionListener {
    /// Called once, just before the lock is given up. Returns what the release does for waiters. The caller fills in the `listener`.
    fn releasing(&self) -> ReleaseEffects;

    /// Called when the lease is lost. Its remaining keys stay until its owner releases or drops it (E6).
    fn lost(&self) {}

    /// Called when the holder's caller drops its work. The call began at `since` (O7).
    fn cancelled(&self, _since: Instant) {}
}

/// A held lock's keys, and its local waiters. Dropping a hold releases the lock in the background.
pub(crate) struct Hold {
    /// The claim of the client that renews the keys.
    claim: Box<Claim>,
    /// `None` for the release of a detached lease, and for the second client.
    waiters: Option<Arc<dyn LocalWaiters>>,
    /// `Some` after a rescue. Declared last, so that the first client's deletion follows the second client's.
    former: Option<Box<FormerHold>>,
}

/// What remains of the first client's part in a lease that was rescued.
pub(crate) struct FormerHold {
    /// Sends nothing until the lease has ended, and then repeats the deletion. Only that client can order a
    /// deletion behind its own late requests (A6), and before its next acquire (T1).
    hold: Hold,
    _count: LeaseCount,
    /// The second client closes when its last lease drops this.
    _second_client: Arc<dyn Send + Sync>,
}

impl Hold {
    pub(crate) fn new(claim: Box<Claim>, waiters: Option<Arc<dyn LocalWaiters>>) -> Hold {
        Hold {
            claim,
            waiters,
            former: None,
        }
    }

    /// Deletes the key on all nodes, and returns once the outcome is known (L1). Deletions that are not confirmed by then continue in the
    /// background, also if this future is dropped.
    pub(crate) async fn release(mut self) -> ReleaseResult {
        self.claim.move_to_latest_view();
        let effects = self.effects();
        let mut release = self.claim.send_release(effects);
        self.let_next_waiter_ask();
        release.outcome().await
    }

    /// Leaves the key on the nodes, until another process attaches the lease or the key expires. The local waiters stop waiting for this
    /// holder, and ask the nodes.
    pub(crate) fn detach(&mut self) {
        self.claim.detach();
        self.let_next_waiter_ask();
        if let Some(former) = &mut self.former {
            former.hold.detach();
        }
    }

    /// Sets the minimum hold (L4), and records it for the client's shutdown (M4).
    pub(crate) fn keep_for(&mut self, min_hold: Duration) {
        self.claim.keep_for(min_hold);
        self.requester().context().set.connector.record_min_hold(min_hold);
        if let Some(former) = &mut self.former {
            former.hold.keep_for(min_hold);
        }
    }

    /// Lets `second`, the hold of `second_client` on the same keys, make all further requests (L10).
    pub(crate) fn move_to(&mut self, second: Hold, second_client: Arc<dyn Send + Sync>) {
        let _count = second.requester().context().clock.count_lease();
        let hold = mem::replace(self, second);
        self.former = Some(Box::new(FormerHold {
            hold,
            _count,
            _second_client: second_client,
        }));
    }

    /// Takes the first client's part of a rescued lease. Its deletion is sent when the result is dropped.
    pub(crate) fn take_former(&mut self) -> Option<Box<FormerHold>> {
        self.former.take()
    }

    /// Returns the tasks of the first client that wait for this lock.
    pub(crate) fn waiters(&self) -> Option<Arc<dyn LocalWaiters>> {
        let first = self.former.as_ref().map_or(self, |former| &former.hold);
        first.waiters.clone()
    }

    fn effects(&self) -> ReleaseEffects {
        let mut effects = match &self.waiters {
            None => ReleaseEffects::announcing(ReleaseNotice::FREE),
            // The key stays until the minimum hold is over. This announcement makes each waiter ask once, and so learn the new expiry.
            Some(_) if self.claim.has_min_hold_left() => ReleaseEffects::announcing(ReleaseNotice::ABANDONED),
            Some(waiters) => waiters.releasing(),
        };
        effects.listener = self
            .waiters
            .clone()
            .map(|waiters| waiters as Arc<dyn DeletionListener>);
        effects
    }

    fn let_next_waiter_ask(&self) {
        if let Some(waiters) = &self.waiters {
            waiters.deletion_sent();
        }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        if self.claim.is_responsible() {
            let effects = self.effects();
            self.claim.release_in_background(effects);
        }
    }
}

impl Drop for FormerHold {
    fn drop(&mut self) {
        // The first client has not seen the renewals, so its cleanup would take the keys for expired.
        self.hold.requester().assume_renewed();
        // A drain waits for this deletion, and not for the second client's.
        self.hold.move_to_latest_view();
    }
}

impl Deref for Hold {
    type Target = Claim;

    fn deref(&self) -> &Claim {
        &self.claim
    }
}

impl DerefMut for Hold {
    fn deref_mut(&mut self) -> &mut Claim {
        &mut self.claim
    }
}
