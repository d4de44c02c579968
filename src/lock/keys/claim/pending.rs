//! The claim of an attempt whose acquire is in flight.

use std::sync::Arc;

use super::deletion::{ABANDONED, Deletion, PossibleKey};
use super::held::Claim;
use super::keys::{Keys, acquire_timeout};
use crate::lock::context::Context;
use crate::lock::keys::cleanup::Cleanup;
use crate::lock::keys::late_grants::LateGrants;
use crate::lock::keys::observer::ReleaseObserver;
use crate::lock::keys::pending_delete::{DeleteHorizon, max_lateness};
use crate::lock::round::Round;
use crate::node::{Action, Entry, OwnerToken, QueueChange, Reply, Request};
use crate::options::LockSettings;
use crate::protocol::group::Barrier;
use crate::protocol::quorum::quorum;
use crate::protocol::token::FencingToken;

/// An acquire that was sent to the nodes. Dropping it deletes every key that the acquire has set or may still set (A6).
pub(crate) struct PendingClaim {
    keys: Keys,
    action: Action,
    queue: Option<QueueChange>,
    /// The nodes' replies so far. They determine which nodes may have the key.
    pub(crate) round: Round,
    /// Cleared when a `Claim` or a `Deletion` takes over the duty to delete the keys.
    is_responsible: bool,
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
        let nodes = context.nodes();
        let round = Round::new(&nodes, acquire_timeout(&nodes, settings), context);
        let keys = Keys::on(nodes, context, cleanup, key, owner, settings, round.started);
        let action = Action::Acquire {
            ttl: settings.ttl,
            fencing: settings.fencing.then(|| keys.fencing(settings, round.started)),
            guard: settings.guard,
        };
        // The guard that deletes the keys is created before anything is sent, so that it cleans up if a user's `Node::call` panics.
        let mut claim = PendingClaim {
            keys,
            action,
            queue,
            round,
            is_responsible: true,
        };
        claim.round.send_to_members_first(claim.acquire_request());
        claim
    }

    pub(crate) fn owner(&self) -> OwnerToken {
        self.keys.owner
    }

    pub(crate) fn acquire_request(&self) -> Request {
        Request {
            queue: self.queue,
            ..self.keys.request(self.action)
        }
    }

    /// Returns the entry that a node stores if it refuses this attempt.
    pub(crate) fn entry(&self) -> Option<Entry> {
        match self.queue? {
            QueueChange::Wait { entry, enqueues, .. } => enqueues.then_some(entry),
            _ => None,
        }
    }

    /// Returns the request that raises a node's counter to `token` (F3).
    pub(crate) fn raise_request(&self, token: FencingToken) -> Request {
        let proposed_time = match self.action {
            Action::Acquire { fencing, .. } => fencing.map(|fencing| fencing.seed),
            _ => None,
        };
        Request {
            proposed_time,
            ..self.keys.request(Action::Raise { token })
        }
    }

    /// Returns why the acquire was refused, if readers, a waiting writer or a semaphore are the cause.
    pub(crate) fn barrier(&self) -> Option<Barrier> {
        self.round.barrier(self.keys.share)
    }

    /// Returns whether this client is still deleting the key of an earlier owner token on the node.
    pub(crate) fn is_deleting(&self, node: usize, owner: OwnerToken) -> bool {
        let Keys {
            cleanup, nodes, key, ..
        } = &self.keys;
        cleanup.is_deleting(&nodes[node], key, owner)
    }

    /// Turns a successful attempt into the guard that owns the lease's keys. Also returns the list that collects late grants, if
    /// some nodes have not replied yet.
    ///
    /// Acquires that are still queued for slow nodes are not cancelled: a lease with keys on a bare quorum would be lost with a
    /// single node.
    pub(crate) fn win(
        mut self,
        token: Option<FencingToken>,
        observer: Arc<dyn ReleaseObserver>,
    ) -> (Box<Claim>, Option<LateGrants>) {
        let mut possible_keys = self.possible_keys();
        for PossibleKey { node, horizon } in &mut possible_keys {
            // If the connection breaks before the node replies, the acquire is resent over the next one (A8).
            horizon.is_sent_twice |= horizon.connection.is_some() && self.round.answer(*node).is_none();
        }
        // A node that has refused keeps the winner's entry, so it needs the release, too (W5).
        for node in self.round.asked() {
            let has_entry = self.round.place(node).is_some_and(|place| place.is_stored);
            if has_entry && possible_keys.iter().all(|key| key.node != node) {
                possible_keys.push(PossibleKey {
                    node,
                    horizon: DeleteHorizon::now(),
                });
            }
        }
        self.keys.set_fencing_token(token);
        self.is_responsible = false;
        let mut claim = Claim::new(self.keys.clone(), possible_keys, Some(observer));
        let outstanding = self.round.take_outstanding();
        if outstanding.is_empty() {
            return (claim, None);
        }
        let baselines = std::mem::take(&mut self.round.baselines);
        let (late_grants, slow_acquires) =
            LateGrants::collect(outstanding, baselines, &self.keys.context.runtime);
        claim.slow_acquires = Some(slow_acquires);
        (claim, Some(late_grants))
    }

    /// Deletes the keys, and waits until a quorum has replied or the release has timed out.
    pub(crate) async fn release(mut self) {
        self.start_deletion().release().await;
    }

    fn start_deletion(&mut self) -> Deletion {
        debug_assert!(self.is_responsible, "the keys are deleted only once");
        self.is_responsible = false;
        // Cancel the acquires first, so that none is resent after the deletion.
        self.round.abandon();
        let possible_keys = self.possible_keys();
        // Without a quorum of keys, the attempt cannot have blocked anybody. A pub/sub release message would wake waiters for
        // nothing.
        let may_have_held = possible_keys.len() >= quorum(self.keys.nodes.members().len());
        let notice = may_have_held.then_some(ABANDONED);
        let queue = self.entry().map(QueueChange::GiveBack);
        Deletion::new(&self.keys, possible_keys, notice, queue, None, None)
    }

    /// Returns the nodes on which the acquire has set the key, or may still set it.
    fn possible_keys(&self) -> Vec<PossibleKey> {
        let round = &self.round;
        let mut possible_keys = Vec::with_capacity(round.asked().len());
        for node in round.asked() {
            let baseline = &round.baselines[node];
            let is_sent_twice = round.was_sent_twice(node);
            let latest_execution = round.started + round.timeout + max_lateness(baseline.late_by);
            let from = match round.answer(node) {
                None => latest_execution,
                // The acquire was sent twice. The reply covers only one copy, and the other may still set the key.
                Some(_) if is_sent_twice => latest_execution,
                Some(Ok(Reply::Granted { .. })) => round.started,
                Some(Err(fault)) if fault.may_have_executed() => latest_execution,
                Some(_) => continue,
            };
            let horizon = DeleteHorizon {
                from,
                connection: baseline.connection,
                is_sent_twice,
            };
            possible_keys.push(PossibleKey { node, horizon });
        }
        possible_keys
    }
}

impl Drop for PendingClaim {
    fn drop(&mut self) {
        if self.is_responsible {
            self.start_deletion().in_background();
        }
    }
}
