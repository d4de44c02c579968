//! Holds a vote back until the replicas have it (R6), and a grant until a lease whose key has expired early has ended (G13).

use std::sync::Arc;

use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::redis::connection::link::Link;
use crate::redis::connection::link::endpoint::Endpoint;
use crate::request::{Answer, Operation, Outcome, Responder};
use crate::sys::runtime;

pub(crate) struct VoteGate {
    pub(crate) endpoint: Arc<Endpoint>,
    /// `None` if votes count without waiting for replicas.
    pub(crate) replicas: Option<mpsc::UnboundedSender<PendingVote>>,
}

/// A vote that waits for the replicas.
pub(crate) struct PendingVote {
    /// The connection over which the vote has arrived.
    pub(crate) link: Arc<Link>,
    pub(crate) responder: Responder,
    pub(crate) outcome: Outcome,
}

impl VoteGate {
    pub(super) fn holds_back_grant(&self, responder: &Responder) -> bool {
        self.replicas.is_some() || self.endpoint.grant_delay(responder.made).is_some()
    }

    pub(super) fn pass(&self, link: &Arc<Link>, responder: Responder, answer: Answer) {
        // Nobody counts the votes for a reservation.
        let is_counted = !matches!(responder.request().operation, Operation::Reserve { .. });
        match (answer, &self.replicas) {
            (Ok(outcome), Some(replicas)) if is_counted && needs_replicas(outcome) => {
                let link = link.clone();
                // If the worker has ended, dropping the responder fails the vote.
                let _ = replicas.send(PendingVote {
                    link,
                    responder,
                    outcome,
                });
            }
            (Ok(outcome), _) => answer_when_due(&self.endpoint, responder, outcome),
            (fault, _) => responder.answer(fault),
        }
    }
}

/// Answers at once, unless a grant must be delayed. Call this within the client's runtime.
pub(crate) fn answer_when_due(endpoint: &Endpoint, responder: Responder, outcome: Outcome) {
    if outcome.is_grant()
        && responder.is_acquire()
        && let Some(delay) = endpoint.grant_delay(responder.made)
    {
        runtime::spawn(async move {
            sleep(delay).await;
            responder.answer(Ok(outcome));
        });
        return;
    }
    responder.answer(Ok(outcome));
}

/// Returns whether a client relies on data behind this outcome. The match has no wildcard, so that a new outcome forces a decision.
fn needs_replicas(outcome: Outcome) -> bool {
    match outcome {
        Outcome::Granted { .. } | Outcome::Raised { .. } | Outcome::Extended => true,
        Outcome::Mark(mark) => mark.is_some(),
        // If a failover loses a deletion, the restored key merely delays the next holder.
        Outcome::Released { .. }
        | Outcome::QueueChanged(_)
        | Outcome::Published
        | Outcome::IncarnationUnchanged => false,
        Outcome::Refused(_) | Outcome::Missing | Outcome::Unchecked | Outcome::Foreign => false,
    }
}
