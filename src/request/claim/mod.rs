//! Claims: guards that delete the keys of one owner token, whatever happens to the task that set them (A6, L1, L2).
//!
//! An attempt has a [`PendingClaim`], which becomes the [`Claim`] of a lease. Both make their requests through a
//! [`Requester`] (`requester.rs`). `release.rs` sends the deletions, and `src/redis/scripts/lock.lua` deletes a key only for its owner.

mod release;
mod requester;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::cleanup::{Cleanup, DeletionListener};
use super::context::Context;
use super::key::NodeId;
use super::operation::{Acquire, Deletion, Operation, time_left};
use super::outstanding::Outstanding;
use super::round::Round;
use crate::node::{Entry, OwnerToken, QueueChange, ReleaseNotice};
use crate::options::LockSettings;
use crate::protocol::group::RefusalReason;
use crate::protocol::quorum::quorum;
use crate::protocol::token::FencingToken;
use crate::sys::fork::Origin;
use crate::sys::spans::Span;
pub(crate) use release::ReleaseResult;
use release::{GivenUpKey, Release};
pub(crate) use requester::Requester;
use requester::acquire_timeout;

/// What a release does for the lock's waiters.
pub(crate) struct ReleaseEffects {
    pub(crate) notice: Option<ReleaseNotice>,
    pub(crate) queue: Option<QueueChange>,
    /// Whether the nodes look for a parked request: the next waiter's acquire, which the release then executes. The lookup wastes server
    /// time if there is no such request (P2).
    pub(crate) hands_over: bool,
    pub(crate) listener: Option<Arc<dyn DeletionListener>>,
}

impl ReleaseEffects {
    pub(crate) fn announcing(notice: ReleaseNotice) -> ReleaseEffects {
        ReleaseEffects {
            notice: Some(notice),
            queue: None,
            hands_over: false,
            listener: None,
        }
    }
}

/// Who has set the claim's keys. That decides what their deletion tells the waiters.
enum Claimant {
    /// An attempt that has not won yet.
    Attempt {
        /// If a node refuses the attempt, the node adds this entry to its queue.
        entry: Option<Entry>,
        /// Learns the outcomes of the deletion.
        listener: Option<Arc<dyn DeletionListener>>,
    },
    /// A lease, or a reservation: a waiting writer's entry that keeps new readers out (B7).
    Owner,
}

/// Dropping a claim deletes its keys in the background.
pub(crate) struct Claim {
    requester: Requester,
    claimant: Claimant,
    /// Whether nodes may have parked the acquire: stored it for the holder's release to execute (P1).
    may_be_parked: bool,
    /// The end of the minimum hold. An earlier release lets the keys expire at this time instead of deleting them (L4).
    keep_until: Option<Instant>,
    /// The lease's `tracing` span. It closes with the claim, even if handles to the lease live on.
    span: Span,
    /// Cleared when a release or another process takes over the duty to delete the keys.
    is_responsible: bool,
    origin: Origin,
}

impl Claim {
    /// Boxed, because a claim is large and is moved from future to future.
    fn new(requester: Requester, claimant: Claimant) -> Box<Claim> {
        Box::new(Claim {
            requester,
            claimant,
            may_be_parked: false,
            keep_until: None,
            span: Span::none(),
            is_responsible: true,
            origin: Origin::default(),
        })
    }

    /// Returns a [`Claim`] on keys that no acquire of this process has set. Any node may have the key.
    pub(crate) fn on_all_nodes(requester: Requester) -> Box<Claim> {
        requester.assume_set();
        // This process cannot know which nodes have had the key.
        requester.tracked.lock().may_be_broken = true;
        Claim::new(requester, Claimant::Owner)
    }

    /// Returns a claim on the same keys for the second client, which rescues the lease (L10).
    pub(crate) fn for_second_client(
        &self,
        context: &Context,
        cleanup: &Cleanup,
        settings: &LockSettings,
    ) -> Box<Claim> {
        let mut claim = Claim::new(
            self.requester.for_second_client(context, cleanup, settings),
            Claimant::Owner,
        );
        claim.keep_until = self.keep_until;
        claim.span = self.span.clone();
        claim
    }

    pub(crate) fn requester(&self) -> &Requester {
        &self.requester
    }

    /// Returns whether a drop must delete the key: it is neither released nor detached, nor is it that of a
    /// forked child's parent (L12).
    pub(crate) fn is_responsible(&self) -> bool {
        self.is_responsible && !self.origin.is_inherited()
    }

    /// Returns whether the keys have expired, on every node that executed the requests within their timeouts.
    pub(crate) fn has_expired(&self) -> bool {
        self.requester.tracked.lock().expired_at <= Instant::now()
    }

    pub(crate) fn has_min_hold_left(&self) -> bool {
        self.keep_until.and_then(time_left).is_some()
    }

    pub(crate) fn span(&self) -> &Span {
        &self.span
    }

    pub(crate) fn set_span(&mut self, span: Span) {
        self.span = span;
    }

    /// Keeps the keys until `min_hold` after the first request was sent, even if the lock is released earlier (L4).
    pub(crate) fn keep_for(&mut self, min_hold: Duration) {
        self.keep_until = self.keep_until.max(Some(self.requester.started + min_hold));
    }

    /// Sends an extension to all nodes of the current node set (E1).
    pub(crate) fn extend(&mut self, settings: &LockSettings, timeout: Duration) -> Round {
        self.move_to_latest_view();
        // The cleanup must outlast keys that have the longer TTL of a lengthened lease (E9).
        self.requester.key_ttl = self.requester.key_ttl.max(settings.key_ttl);
        self.requester.extend(settings, timeout, None)
    }

    /// Switches to the current nodes if the node set has changed. Keys on nodes that were removed are left to expire (N9).
    pub(crate) fn move_to_latest_view(&mut self) {
        if self.requester.context.set.version() == self.requester.nodes.version() {
            return;
        }
        self.requester.nodes = self.requester.context.nodes();
        // Even a node that has just joined may have the key, if it was a member earlier.
        self.requester.assume_set();
    }

    /// Sends the deletion to all nodes (L1).
    #[inline(always)]
    pub(crate) fn send_release(&mut self, effects: ReleaseEffects) -> Release {
        Release::send(self.prepare_deletion(effects))
    }

    /// Leaves the deletion to the cleanup (L2).
    pub(crate) fn release_in_background(&mut self, effects: ReleaseEffects) {
        self.prepare_deletion(effects).delete_in_background();
    }

    /// Leaves the key on the nodes. Acquires that slow nodes have not answered yet continue.
    pub(crate) fn detach(&mut self) {
        self.is_responsible = false;
    }

    /// Cancels the acquires that are not sent yet, and returns the key with the request that deletes it.
    fn prepare_deletion(
        &mut self,
        ReleaseEffects {
            notice,
            queue,
            hands_over,
            listener,
        }: ReleaseEffects,
    ) -> Box<GivenUpKey> {
        debug_assert!(self.is_responsible, "the key is deleted only once");
        self.is_responsible = false;
        self.requester.tracked.give_up(self.keep_until);
        let deletion = Deletion {
            owner: self.requester.owner(),
            notice,
            keep_until: self.keep_until,
        };
        let request = self.requester.request(Operation::Release {
            deletion,
            share: self.requester.share,
            queue,
            hands_over: hands_over || self.may_be_parked,
        });
        Box::new(GivenUpKey {
            requester: self.requester.clone(),
            request,
            listener,
        })
    }

    /// Returns what to tell the waiters if this claim is dropped, or its attempt has failed. A lease's release passes its own effects.
    fn own_effects(&self) -> ReleaseEffects {
        let Claimant::Attempt { entry, listener } = &self.claimant else {
            return ReleaseEffects::announcing(ReleaseNotice::FREE);
        };
        // Without a quorum of keys, the attempt cannot have blocked anybody. An announcement would wake waiters for nothing.
        let may_have_held = self.requester.to_delete().len() >= quorum(self.requester.nodes.members().len());
        ReleaseEffects {
            notice: may_have_held.then_some(ReleaseNotice::ABANDONED),
            queue: entry.map(QueueChange::GiveBack),
            hands_over: false,
            listener: listener.clone(),
        }
    }
}

impl Drop for Claim {
    /// This releases the partial grants of an attempt that has failed, was cancelled or has panicked (A6).
    fn drop(&mut self) {
        if self.is_responsible() {
            self.release_in_background(self.own_effects());
        }
    }
}

/// An acquire that was sent to the nodes. Dropping it deletes every key that the acquire has set or may still set (A6).
pub(crate) struct PendingClaim {
    /// Declared first, so that the acquires are cancelled before the deletions are sent.
    pub(crate) round: Round,
    pub(crate) claim: Box<Claim>,
}

impl PendingClaim {
    /// Sends an acquire to all nodes. `owner` must not have been used for this key before (A1).
    #[inline(always)]
    pub(crate) fn acquire(
        context: &Context,
        cleanup: &Cleanup,
        key: Arc<str>,
        owner: OwnerToken,
        mut queue: Option<QueueChange>,
        settings: &LockSettings,
    ) -> PendingClaim {
        let mut requester = Requester::new(context, cleanup, key, owner, settings, Instant::now());
        // After a grant by a release, nobody would ask the joining nodes (N9). This is decided here, with the round's own view, because
        // the attempt may have been planned under an earlier view.
        if let Some(QueueChange::Wait { parks_for, .. }) = &mut queue {
            parks_for.take_if(|_| requester.nodes.lists().is_joint());
        }
        let request = requester.request(Operation::Acquire(Acquire {
            owner,
            key_ttl: settings.key_ttl,
            lease_ttl: settings.lease_ttl,
            counting: settings
                .fencing
                .then(|| requester.counting(settings, requester.started)),
            guard: settings.guard,
            share: requester.share,
            overtakes: settings.overtakes,
            queue,
        }));
        let round = requester.round(request, acquire_timeout(&requester.nodes, settings));
        requester.started = round.started;
        // The claim exists before anything is sent, so that it cleans up if a user's `Node::call` panics.
        let claimant = Claimant::Attempt {
            entry: entry_of(queue),
            listener: None,
        };
        let mut claim = Claim::new(requester, claimant);
        claim.may_be_parked = round.outstanding.request().parking_limit().is_some();
        let mut pending = PendingClaim { round, claim };
        pending.round.send_to_members_first();
        pending
    }

    /// Tells `new` the outcomes of the deletion, if the attempt does not become a lease.
    pub(crate) fn set_deletion_listener(&mut self, new: Arc<dyn DeletionListener>) {
        if let Claimant::Attempt { listener, .. } = &mut self.claim.claimant {
            *listener = Some(new);
        }
    }

    pub(crate) fn owner(&self) -> OwnerToken {
        self.claim.requester.owner()
    }

    /// Returns the entry that a node stores if it refuses this attempt.
    pub(crate) fn entry(&self) -> Option<Entry> {
        entry_of(self.round.outstanding.request().queue_change())
    }

    /// Returns whether the acquire was resent to this node (A8). If so, the first copy may still be executed after the reply.
    pub(crate) fn was_sent_twice(&self, node: usize) -> bool {
        let Requester { tracked, nodes, .. } = &self.claim.requester;
        tracked.lock().on(NodeId::of(&nodes[node])).is_resent()
    }

    /// Raises a node's fencing counter to `token`, so that the node's later grants get higher tokens (F3).
    pub(crate) fn raise(&self, node: usize, token: FencingToken, timeout: Duration) -> Outstanding {
        let counting = self.round.outstanding.request().counting();
        let raise = Operation::Raise {
            owner: self.owner(),
            token,
            in_table: self.claim.requester.counts_in_table,
            proposed_time: counting.map(|counting| counting.proposed_time),
        };
        self.claim.requester.send(node..node + 1, raise, timeout)
    }

    /// Returns why the acquire was refused, if readers, a waiting writer or a semaphore are the cause.
    pub(crate) fn refusal_reason(&self) -> Option<RefusalReason> {
        self.round.refusal_reason(self.claim.requester.share)
    }

    /// Returns whether this client is still deleting the key of an earlier owner token on the node.
    pub(crate) fn is_deleting(&self, node: usize, owner: OwnerToken) -> bool {
        let requester = &self.claim.requester;
        requester
            .cleanup
            .is_deleting(&requester.nodes[node], requester.key(), owner)
    }

    /// Turns a successful attempt into the claim of a lease.
    ///
    /// Acquires that are still queued for slow nodes are not cancelled: a lease with keys on a bare quorum would be lost if a single node
    /// failed.
    #[inline(always)]
    pub(crate) fn win(self, token: Option<FencingToken>) -> Box<Claim> {
        let PendingClaim { round, mut claim } = self;
        let mut tracked = claim.requester.tracked.lock();
        for number in round.asked() {
            let node = NodeId::of(&round.nodes()[number]);
            if round.outstanding.numbers().contains(&number) {
                tracked
                    .on(node)
                    .won_without_answer(round.baselines[number].clock_advanced);
            } else if round.place(number).is_some_and(|place| place.is_stored) {
                // A node that has refused keeps the winner's entry in its queue of waiters. The release removes that entry, so this node
                // needs the release, too (W5).
                tracked.on(node).assume_set();
            } else if round.outcome(number).is_some_and(|outcome| outcome.is_grant()) {
                // A parked request's grant arrives by pub/sub, so only the round knows of it.
                tracked.on(node).key_seen();
            }
        }
        drop(tracked);
        claim.requester.set_fencing_token(token);
        claim.claimant = Claimant::Owner;
        round.outstanding.detach();
        claim
    }

    /// Deletes the keys, and waits until a quorum has replied or the release has timed out.
    pub(crate) async fn release(mut self) {
        self.round.abandon();
        let effects = self.claim.own_effects();
        self.claim.send_release(effects).outcome().await;
    }
}

fn entry_of(queue: Option<QueueChange>) -> Option<Entry> {
    match queue? {
        QueueChange::Wait { entry, enqueues, .. } => enqueues.then_some(entry),
        _ => None,
    }
}
