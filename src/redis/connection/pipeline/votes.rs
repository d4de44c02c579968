//! Holds a vote back until the replicas have it (R6), and a grant until a lease whose key has expired early has ended (G13).

use std::sync::Arc;

use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::node::{Answer, Reply, Responder};
use crate::protocol::group::Share;
use crate::redis::connection::link::Link;
use crate::redis::connection::link::endpoint::Endpoint;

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
    pub(crate) reply: Reply,
}

impl VoteGate {
    pub(super) fn pass(&self, link: &Arc<Link>, responder: Responder, answer: Answer) {
        // Nobody counts the votes for a reservation.
        let is_counted = responder.request().share != Some(Share::WaitingWriter);
        match (answer, &self.replicas) {
            (Ok(reply), Some(replicas)) if is_counted && needs_replicas(reply) => {
                let link = link.clone();
                // If the worker has ended, dropping the responder fails the vote.
                let _ = replicas.send(PendingVote {
                    link,
                    responder,
                    reply,
                });
            }
            (Ok(reply), _) => answer_when_due(&self.endpoint, responder, reply),
            (fault, _) => responder.answer(fault),
        }
    }
}

/// Answers at once, unless a grant must be delayed. Call this within the client's runtime.
pub(crate) fn answer_when_due(endpoint: &Endpoint, responder: Responder, reply: Reply) {
    if reply.is_grant()
        && responder.is_acquire()
        && let Some(delay) = endpoint.grant_delay(responder.made)
    {
        tokio::spawn(async move {
            sleep(delay).await;
            responder.answer(Ok(reply));
        });
        return;
    }
    responder.answer(Ok(reply));
}

/// Returns whether a client relies on data behind this reply. The match has no wildcard, so that a new reply forces a decision.
fn needs_replicas(reply: Reply) -> bool {
    match reply {
        Reply::Granted { .. } | Reply::Joined { .. } | Reply::Raised { .. } | Reply::Extended => true,
        Reply::Mark { mark } => mark.is_some(),
        // If a fail-over loses a deletion, the restored key merely delays the next holder.
        Reply::Released { .. } | Reply::PassedOn { .. } | Reply::Announced => false,
        Reply::Held { .. }
        | Reply::Barred { .. }
        | Reply::Queued { .. }
        | Reply::Missing
        | Reply::Unchecked
        | Reply::Foreign => false,
    }
}
