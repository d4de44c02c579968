//! Collects the nodes' messages to the head (the first local task in line) while its attempt is in flight or parked (P8 to P11).
//!
//! A node *parks* a refused acquire: it stores the request, and the holder's release executes it. The grant then arrives as a pub/sub
//! message in the client's own channel, the *inbox*.

use std::mem::take;
use std::time::Duration;

use tokio::time::Instant;

use super::schedule::TICK;
use crate::node::{ParkedGrant, WakeUp};

/// A request stays parked for at most a turn (the time that a woken waiter has to take the lock) plus this time. The time is short, because
/// a waiter that hangs meanwhile still gets the lock, and blocks it for a TTL.
pub(super) const PARKED_BEYOND_TURN: Duration = Duration::from_millis(200);
/// The mean time between *gaps*: releases that leave the lock free for a moment. A lock that always passes directly to a parked request
/// would otherwise never be free for other libraries (P11).
const TIME_BETWEEN_GAPS: Duration = Duration::from_secs(3);

/// What a node's wake-up means for a request that the node has parked.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NodeMessage {
    Grant(ParkedGrant),
    /// The head must make a new attempt by this time, because no later release will execute the parked request.
    AskBy(Instant),
}

#[derive(Default)]
pub(crate) struct Parking {
    /// The latest message of each node. A grant may overtake the reply that says "parked".
    messages: Vec<(usize, NodeMessage)>,
    /// Whether the queue keeps the claim of the head's attempt.
    pub(crate) has_claim: bool,
    /// The arrival time of the oldest message that the head has not seen.
    pub(super) unseen_since: Option<Instant>,
    /// Whether the holder kept the lock for longer than a request stayed parked, and no node has sent a wake-up since. Parking again would
    /// gain nothing.
    is_hold_long: bool,
    /// Whether the inbox's subscriptions have changed since the last attempt, and a node is still missing. That node needs another attempt
    /// to learn that it can count this client as a subscriber (W5). A parked request would delay that attempt, because a client does not
    /// ask a node again while its request is parked there (P7).
    pub(super) expects_subscriptions: bool,
}

impl Parking {
    /// Records the start of an attempt. Returns whether the attempt is worth parking.
    pub(super) fn attempt_began(&mut self) -> bool {
        self.messages.clear();
        self.unseen_since = None;
        !take(&mut self.expects_subscriptions) && !self.is_hold_long
    }

    pub(super) fn end(&mut self, was_parked: bool) {
        self.has_claim = false;
        self.is_hold_long |= was_parked && self.messages.is_empty();
    }

    /// Records a node's wake-up. Returns whether the head is parked, and must be woken to read the message.
    pub(super) fn woken(&mut self, node: usize, wake_up: WakeUp, now: Instant) -> bool {
        self.is_hold_long = false;
        let message = match wake_up {
            WakeUp::Grant(grant) => NodeMessage::Grant(grant),
            WakeUp::Turn { .. } => NodeMessage::AskBy(now),
            // This wake-up tells the next waiter to ask at once (P5), which the attempt in flight already does.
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

    /// Decides at random whether the release leaves a gap, if the lease came from a parked request. The probability is proportional to the
    /// time for this hold and its handover. These times add up to the lock's busy time, so the holders reach the mean time between gaps
    /// without any coordination.
    pub(super) fn draws_gap(&self, hold_and_handover: Duration) -> bool {
        let is_grant = |(_, message): &(_, _)| matches!(message, NodeMessage::Grant(_));
        self.messages.iter().any(is_grant) && TIME_BETWEEN_GAPS.mul_f64(fastrand::f64()) < hold_and_handover
    }
}
