//! The access to its queue of an attempt that may be parked. The queue keeps the attempt's claim meanwhile (P10).

use std::sync::Arc;
use std::task::Waker;

use super::driver::{SharedQueue, State};
use super::queue::NodeMessage;
use super::registry::{LocalQueues, QueueId};
use crate::node::{Entry, OwnerToken};
use crate::request::claim::Claim;
use crate::request::round::Round;

/// Dropping it gives the claim back.
pub(crate) struct Parked(Arc<SharedQueue>, OwnerToken);

impl LocalQueues {
    /// Takes the claim of the attempt with this entry.
    pub(crate) fn park(&self, id: &QueueId, entry: Option<Entry>, claim: Box<Claim>) -> Parked {
        let (shared, owner) = (self.get_or_create(id), claim.requester().owner());
        // A claim sends requests when it is dropped, so it leaves the mutex first.
        let _passed_over = shared.update(|state, _| {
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
    /// Returns the latest message of each node, and wakes `waker` for the next one. `None` if the claim was given back.
    pub(crate) fn messages(&self, waker: &Waker) -> Option<Vec<(usize, NodeMessage)>> {
        self.0
            .update(|state, _| self.has_claim(state).then(|| state.queue.poll_parked(waker)))
    }

    /// Returns whether a task with a head start is next, instead of this attempt's task.
    pub(crate) fn is_overtaken(&self) -> bool {
        self.0.read(|state| state.queue.is_head_overtaken())
    }

    /// Returns the claim, unless it was given back. `parked` is the attempt's round, if nodes have parked it.
    pub(crate) fn finish(&self, parked: Option<&Round>) -> Option<Box<Claim>> {
        let client = &self.0.client;
        if let Some(round) = parked {
            self.0
                .was_queued(&Vec::from_iter(round.asked().map(|node| round.place(node))));
        }
        self.0.update(|state, _| {
            if !self.has_claim(state) {
                return None;
            }
            state.queue.end_parking(parked.is_some(), client.inbox.state());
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
