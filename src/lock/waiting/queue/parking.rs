//! What the nodes tell the head while its attempt is in flight or parked (P8 to P11).

use std::mem::take;
use std::time::Duration;

use tokio::time::Instant;

use super::schedule::TICK;
use crate::node::{ParkedGrant, WakeUp};

/// A request stays parked for a turn and this time. A waiter that hangs meanwhile gets the lock, and blocks it for a TTL.
pub(super) const PARKED_BEYOND_TURN: Duration = Duration::from_millis(200);
/// The mean time between the gaps of a lock that is never free otherwise.
const TIME_BETWEEN_GAPS: Duration = Duration::from_secs(3);

/// What a node's wake-up means for a request that the node has parked.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NodeMessage {
    Grant(ParkedGrant),
    /// No release will execute the request, or none after this time.
    AskBy(Instant),
}

#[derive(Default)]
pub(crate) struct Parking {
    /// The latest one of each node. A grant may overtake the reply that says "parked".
    messages: Vec<(usize, NodeMessage)>,
    /// Whether the queue keeps the claim of the head's attempt.
    pub(crate) has_claim: bool,
    /// When the oldest message arrived that the head has not seen.
    pub(super) unseen_since: Option<Instant>,
    /// Whether the holder has outlasted a parked request, and no node has spoken since.
    is_hold_long: bool,
    /// Whether the inbox has changed since the last attempt, and lacks a node. That node will need another attempt to learn
    /// that it counts this client (W5), and a parked request would delay that attempt (P7).
    pub(super) expects_subscriptions: bool,
}

impl Parking {
    /// Records the start of an attempt. Returns whether it is worth parking.
    pub(super) fn attempt_began(&mut self) -> bool {
        self.messages.clear();
        self.unseen_since = None;
        !take(&mut self.expects_subscriptions) && !self.is_hold_long
    }

    pub(super) fn end(&mut self, was_parked: bool) {
        self.has_claim = false;
        self.is_hold_long |= was_parked && self.messages.is_empty();
    }

    /// Takes a wake-up. Returns whether a parked head must look at it.
    pub(super) fn woken(&mut self, node: usize, wake_up: WakeUp, now: Instant) -> bool {
        self.is_hold_long = false;
        let message = match wake_up {
            WakeUp::Grant(grant) => NodeMessage::Grant(grant),
            WakeUp::Turn { .. } => NodeMessage::AskBy(now),
            // The attempt in flight is the answer to this wake-up (P5).
            WakeUp::Backup { after } if after.is_zero() => return false,
            WakeUp::Backup { after } => NodeMessage::AskBy(now + after + TICK),
        };
        self.messages.retain(|(other, _)| *other != node);
        self.messages.push((node, message));
        self.unseen_since.get_or_insert(now);
        self.has_claim
    }

    pub(super) fn take_messages(&mut self) -> Vec<(usize, NodeMessage)> {
        self.unseen_since = None;
        self.messages.clone()
    }

    /// Decides whether the release of the latest attempt's lease leaves a gap. The holders' times add up to the lock's, so the holders
    /// need not agree on anything.
    pub(super) fn draws_gap(&self, hold_and_hand_over: Duration) -> bool {
        let is_grant = |(_, message): &(_, _)| matches!(message, NodeMessage::Grant(_));
        self.messages.iter().any(is_grant) && TIME_BETWEEN_GAPS.mul_f64(fastrand::f64()) < hold_and_hand_over
    }
}
