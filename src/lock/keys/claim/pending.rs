//! The claim of an attempt whose acquire is in flight.

use std::sync::Arc;

use tokio::time::Instant;

use super::held::{Claim, Claimant};
use super::keys::{Keys, acquire_timeout};
use crate::lock::context::Context;
use crate::lock::keys::cleanup::Cleanup;
use crate::lock::keys::observer::ReleaseObserver;
use crate::lock::round::Round;
use crate::node::keys::NodeId;
use crate::node::{Action, Entry, OwnerToken, QueueChange, Request};
use crate::options::LockSettings;
use crate::protocol::group::Barrier;
use crate::protocol::token::FencingToken;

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
        let timeout = acquire_timeout(&keys.nodes, settings);
        let round = Round::new(&keys.nodes, request, Some(keys.row.clone()), timeout, context);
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

    /// Returns the request that raises a node's counter to `token` (F3).
    pub(crate) fn raise_request(&self, token: FencingToken) -> Request {
        let proposed_time = match self.round.outstanding.request().action {
            Action::Acquire { fencing, .. } => fencing.map(|fencing| fencing.seed),
            _ => None,
        };
        Request {
            proposed_time,
            ..self.claim.keys.request(Action::Raise { token })
        }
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
                row.on(node).adopt();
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
