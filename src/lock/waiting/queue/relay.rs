//! Chooses the nodes that publish a status (W6).
//!
//! Each copy of an announcement wakes every waiting process, and on a busy lock that takes longer than the hand-over itself. So between
//! short holds, all statuses go through one node, the *relay*. Its failure needs no detection of its own: the peers are timing this
//! process's slot, and call the roll if they hear nothing.

use tokio::time::Instant;

use super::state::Queue;
use super::timing::{self, FULL_RELEASE_INTERVAL, RELAY_PAUSE};
use crate::node::OwnerToken;

impl Queue {
    /// Returns the nodes that publish a status: the relay, or else a quorum, of which every subscriber hears one. `None` for all nodes.
    pub(crate) fn nodes_for_status(&self, now: Instant) -> Option<Vec<usize>> {
        match self.usable_relay(now) {
            Some(node) => Some(vec![node]),
            None => self.subscriptions.active_quorum(),
        }
    }

    /// Returns whether a status through the relay may stand in for all nodes' announcements that `permit` is free.
    pub(super) fn may_relay_release(&self, permit: u16, now: Instant) -> bool {
        // The peers time this process's slot until it announces its grant.
        let mut delayed = self.outbox.delayed.iter();
        let is_slot_timed = delayed.any(|(due, event)| now < *due && self.is_grant_of(permit, event));
        is_slot_timed && self.usable_relay(now).is_some()
    }

    /// Returns the owner whose relayed release the attempt in flight follows.
    pub(crate) fn relayed_release(&self) -> Option<OwnerToken> {
        let vacancy = self.waiters.in_flight()?.vacancy.as_ref()?;
        vacancy.released.filter(|_| vacancy.is_relayed)
    }

    fn usable_relay(&self, now: Instant) -> Option<usize> {
        let (node, heard_at) = self.relay.heard?;
        let is_recent = now < heard_at + timing::slot(self.round_trip);
        // A roll call may mean that some process does not hear the relay.
        let is_paused = self.roll_call.is_some_and(|call| now < call.began + RELAY_PAUSE);
        // Earlier versions read no status, and make themselves known when they hear a release.
        let is_full_release_due = now >= self.relay.full_release_at? + FULL_RELEASE_INTERVAL;
        (is_recent && !is_paused && !is_full_release_due && !self.peers.has_earlier_version()).then_some(node)
    }
}
