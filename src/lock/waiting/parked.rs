//! Lets an attempt that may be parked deposit its claim with the local queue (P10).
//!
//! A node *parks* a refused acquire: it stores the request, and the holder's release executes it. So the nodes may grant the lock while the
//! attempt's future is not being polled. The local queue then drops the claim, which deletes the keys. Only one side can take the claim,
//! the queue or the future, so a lease never rests on keys that are being deleted.

use std::sync::Arc;
use std::task::Waker;

use super::driver::{SharedQueue, State};
use super::id::QueueId;
use super::queue::NodeMessage;
use super::registry::LocalQueues;
use crate::node::{Entry, OwnerToken};
use crate::request::claim::Claim;
use crate::request::round::Round;

/// An attempt's handle to its deposited claim. Dropping the handle drops the claim, and so deletes the attempt's keys.
pub(crate) struct Parked(Arc<SharedQueue>, OwnerToken);

impl LocalQueues {
    /// Deposits the claim of the attempt that carried `entry`. Drops the claim if the queue has already skipped the attempt's task.
    pub(crate) fn park(&self, id: &QueueId, entry: Option<Entry>, claim: Box<Claim>) -> Parked {
        let (shared, owner) = (self.get_or_create(id), claim.requester().owner());
        // A claim sends requests when it is dropped, so a rejected or replaced claim is dropped only after the mutex is unlocked.
        let _unused_claim = shared.update(|state, _| {
            if state.queue.begin_parking(entry) {
                state.parked.replace(claim)
            } else {
                Some(claim)
            }
        });
        Parked(shared, owner)
    }
}

impl Parked {
    /// Returns the latest message of each node, and registers `waker` for the next message. `None` if the queue has dropped the claim.
    pub(crate) fn messages(&self, waker: &Waker) -> Option<Vec<(usize, NodeMessage)>> {
        self.0
            .update(|state, _| self.has_claim(state).then(|| state.queue.poll_parked(waker)))
    }

    /// Returns whether a task with a head start (a higher priority) has moved ahead of this attempt's task (W11).
    pub(crate) fn is_overtaken(&self) -> bool {
        self.0.read(|state| state.queue.is_head_overtaken())
    }

    /// Takes the claim back, unless the queue has dropped it. `parked` is the attempt's round, if nodes have parked the acquire.
    pub(crate) fn finish(&self, parked: Option<&Round>) -> Option<Box<Claim>> {
        let services = &self.0.services;
        if let Some(round) = parked {
            self.0
                .open_inbox_and_count_collision(&Vec::from_iter(round.asked().map(|node| round.place(node))));
        }
        self.0.update(|state, _| {
            if !self.has_claim(state) {
                return None;
            }
            state.queue.end_parking(parked.is_some(), services.inbox.state());
            state.parked.take()
        })
    }

    fn has_claim(&self, state: &State) -> bool {
        state.parked.as_ref().map(|claim| claim.requester().owner()) == Some(self.1)
    }
}

impl Drop for Parked {
    fn drop(&mut self) {
        drop(self.finish(None));
    }
}
