//! Claims: guards that delete the keys of one owner token, whatever happens to the task that set them (A6, L1, L2).
//!
//! An attempt has a [`PendingClaim`], which becomes the [`Claim`] of a lease. Both wrap [`Keys`], and end in a [`Deletion`].

mod deletion;
mod keys;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::cleanup::Cleanup;
use super::observer::ReleaseObserver;
use crate::lock::context::Context;
use crate::lock::round::Round;
use crate::node::keys::NodeId;
use crate::node::{
    Action, DetachedCalls, Entry, Outstanding, OwnerToken, QueueChange, ReleaseKind, ReleaseNotice, Request,
    time_left,
};
use crate::options::LockSettings;
use crate::protocol::group::Barrier;
use crate::protocol::quorum::quorum;
use crate::protocol::token::FencingToken;
use crate::sys::spans::Span;
use deletion::Deletion;
pub(crate) use deletion::ReleaseResult;
pub(crate) use keys::Keys;
use keys::acquire_timeout;

const FREE: ReleaseNotice = ReleaseNotice::anonymous(ReleaseKind::Free);
const ABANDONED: ReleaseNotice = ReleaseNotice::anonymous(ReleaseKind::Abandoned);

/// Whose keys a claim has.
enum Claimant {
    /// With the entry that a node stores if it refuses the attempt.
    Attempt(Option<Entry>),
    /// With this process's waiters for the lock. `None` for a reservation, and for the release of a detached lease.
    Holder(Option<Arc<dyn ReleaseObserver>>),
}

/// Dropping a claim deletes its keys in the background.
pub(crate) struct Claim {
    keys: Keys,
    claimant: Claimant,
    /// Polls the custom nodes that had not answered when the lock was won.
    slow_acquires: Option<DetachedCalls>,
    /// The end of the minimum hold. An earlier release lets the keys expire at this time instead of deleting them (L4).
    keep_until: Option<Instant>,
    /// The lease's `tracing` span. It closes with the claim, even if handles to the lease live on.
    span: Span,
    /// Cleared when a `Deletion` or another process takes over the duty to delete the keys.
    is_responsible: bool,
}

impl Claim {
    /// Boxed, because a claim is large and is moved from future to future.
    fn new(keys: Keys, claimant: Claimant) -> Box<Claim> {
        Box::new(Claim {
            keys,
            claimant,
            slow_acquires: None,
            keep_until: None,
            span: Span::none(),
            is_responsible: true,
        })
    }

    /// Returns a [`Claim`] on keys that no acquire of this process has set. Any node may have the key.
    pub(crate) fn on_all_nodes(keys: Keys, observer: Option<Arc<dyn ReleaseObserver>>) -> Box<Claim> {
        keys.assume_set();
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
        self.keys.extend(settings, timeout, None)
    }

    /// Switches to the current nodes if the node set has changed. Keys on nodes that were removed are left to expire (N9).
    pub(crate) fn move_to_latest_view(&mut self) {
        if self.keys.context.set.version() == self.keys.nodes.version() {
            return;
        }
        self.keys.nodes = self.keys.context.nodes();
        // Even a node that has just joined may have the key, if it was a member earlier.
        self.keys.assume_set();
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

    fn start_deletion(&mut self) -> Box<Deletion> {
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

/// An acquire that was sent to the nodes. Dropping it deletes every key that the acquire has set or may still set (A6).
pub(crate) struct PendingClaim {
    /// Declared first, so that the acquires are cancelled before the deletions are sent.
    pub(crate) round: Round,
    claim: Box<Claim>,
}

impl PendingClaim {
    /// Sends an acquire to all nodes. `owner` must not have been used for this key before (A1).
    pub(crate) fn acquire(
        context: &Context,
        cleanup: &Cleanup,
        key: Arc<str>,
        owner: OwnerToken,
        queue: Option<QueueChange>,
        settings: &LockSettings,
    ) -> PendingClaim {
        let mut keys = Keys::new(context, cleanup, key, owner, settings, Instant::now());
        let action = Action::Acquire {
            ttl: settings.ttl,
            fencing: settings.fencing.then(|| keys.fencing(settings, keys.started)),
            guard: settings.guard,
        };
        let request = Request {
            queue,
            ..keys.request(action)
        };
        let round = keys.round(request, acquire_timeout(&keys.nodes, settings));
        keys.started = round.started;
        // The claim exists before anything is sent, so that it cleans up if a user's `Node::call` panics.
        let claim = Claim::new(keys, Claimant::Attempt(entry_of(queue)));
        let mut pending = PendingClaim { round, claim };
        pending.round.send_to_members_first();
        pending
    }

    pub(crate) fn owner(&self) -> OwnerToken {
        self.claim.keys.owner()
    }

    /// Returns the entry that a node stores if it refuses this attempt.
    pub(crate) fn entry(&self) -> Option<Entry> {
        entry_of(self.round.outstanding.request().queue)
    }

    /// Returns whether the acquire was resent to this node (A8). If so, the first copy may still be executed after the reply.
    pub(crate) fn was_sent_twice(&self, node: usize) -> bool {
        let Keys { row, nodes, .. } = &self.claim.keys;
        row.lock().on(NodeId::of(&nodes[node])).is_resent()
    }

    /// Raises a node's counter to `token` (F3).
    pub(crate) fn raise(&self, node: usize, token: FencingToken, timeout: Duration) -> Outstanding {
        let proposed_time = match self.round.outstanding.request().action {
            Action::Acquire { fencing, .. } => fencing.map(|fencing| fencing.seed),
            _ => None,
        };
        let mut request = self.claim.keys.request(Action::Raise { token });
        request.proposed_time = proposed_time;
        self.claim.keys.send(node..node + 1, request, timeout)
    }

    /// Returns why the acquire was refused, if readers, a waiting writer or a semaphore are the cause.
    pub(crate) fn barrier(&self) -> Option<Barrier> {
        self.round.barrier(self.claim.keys.share)
    }

    /// Returns whether this client is still deleting the key of an earlier owner token on the node.
    pub(crate) fn is_deleting(&self, node: usize, owner: OwnerToken) -> bool {
        let keys = &self.claim.keys;
        keys.cleanup.is_deleting(&keys.nodes[node], keys.key(), owner)
    }

    /// Turns a successful attempt into the claim of a lease.
    ///
    /// Acquires that are still queued for slow nodes are not cancelled: a lease with keys on a bare quorum would be lost with a
    /// single node.
    pub(crate) fn win(self, token: Option<FencingToken>, observer: Arc<dyn ReleaseObserver>) -> Box<Claim> {
        let PendingClaim { round, mut claim } = self;
        let mut row = claim.keys.row.lock();
        for number in round.asked() {
            let node = NodeId::of(&round.nodes()[number]);
            if round.outstanding.numbers().contains(&number) {
                row.on(node)
                    .won_without_answer(round.baselines[number].clock_advanced);
            } else if round.place(number).is_some_and(|place| place.is_stored) {
                // A node that has refused keeps the winner's entry, so it needs the release, too (W5).
                row.on(node).assume_set();
            }
        }
        drop(row);
        claim.keys.set_fencing_token(token);
        claim.claimant = Claimant::Holder(Some(observer));
        claim.slow_acquires = round.outstanding.detach(&claim.keys.context.runtime);
        claim
    }

    /// Deletes the keys, and waits until a quorum has replied or the release has timed out.
    pub(crate) async fn release(mut self) {
        self.round.abandon();
        self.claim.start_deletion().release().await;
    }
}

fn entry_of(queue: Option<QueueChange>) -> Option<Entry> {
    match queue? {
        QueueChange::Wait { entry, enqueues, .. } => enqueues.then_some(entry),
        _ => None,
    }
}
