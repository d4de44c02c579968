//! A parked attempt's access to its queue, which keeps the attempt's claim meanwhile (P10).

use std::sync::Arc;
use std::task::Waker;

use tokio::time::Instant;

use super::driver::{SharedQueue, State};
use super::queue::NodeMessage;
use super::registry::{LocalQueues, QueueId};
use crate::node::{Entry, OwnerToken};
use crate::request::claim::Claim;
use crate::request::round::Round;

/// Dropping it gives the claim back.
pub(crate) struct Parked {
    shared: Arc<SharedQueue>,
    owner: OwnerToken,
}

impl LocalQueues {
    /// Takes the claim of an attempt that waits for a release until `end`.
    pub(crate) fn park(
        &self,
        id: &QueueId,
        entry: Option<Entry>,
        round: &Round,
        claim: Box<Claim>,
        end: Instant,
    ) -> Parked {
        let (shared, owner) = (self.get_or_create(id), claim.requester().owner());
        let places: Vec<_> = round.asked().map(|node| round.place(node)).collect();
        shared.client.inbox.keep_open(&places);
        shared.client.contention.met_others();
        // A claim sends requests when it is dropped, so it leaves the mutex first.
        let _passed_over = shared.update(|state, _| {
            state.queue.set_inbox(shared.client.inbox.state());
            if state.queue.park(entry, round.round_trip(), end) {
                state.parked.replace(claim)
            } else {
                Some(claim)
            }
        });
        Parked { shared, owner }
    }
}

impl Parked {
    /// Returns the latest message of each node, and wakes `waker` for the next one. `None` if the claim was given back.
    pub(crate) fn messages(&self, waker: &Waker) -> Option<Vec<(usize, NodeMessage)>> {
        self.shared
            .update(|state, _| self.has_claim(state).then(|| state.queue.poll_parked(waker)))
    }

    /// Ends the wait. Returns `None` if the claim was given back.
    pub(crate) fn take_claim(&self) -> Option<Box<Claim>> {
        self.shared.update(|state, _| {
            if !self.has_claim(state) {
                return None;
            }
            state.queue.parking.end();
            state.parked.take()
        })
    }

    fn has_claim(&self, state: &State) -> bool {
        state
            .parked
            .as_ref()
            .is_some_and(|claim| claim.requester().owner() == self.owner)
    }
}

impl Drop for Parked {
    fn drop(&mut self) {
        drop(self.take_claim());
    }
}
