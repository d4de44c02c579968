//! A reservation: the entry that a waiting writer adds to a lock held by readers.
//!
//! Nodes refuse new readers while the entry exists, so a steady stream of readers cannot starve the writer (B7).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::claim::{Claim, Requester};
use super::cleanup::Cleanup;
use super::context::Context;
use super::operation::Operation;
use super::outstanding::Outstanding;
use crate::options::LockSettings;
use crate::protocol::group::Kind;

/// The TTL of a reservation. If the writer crashes, new readers are blocked for this long.
const TTL: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest delay between two attempts of a writer that has a reservation. Each failed attempt renews the reservation.
pub(crate) const RENEWED_WITHIN: Duration = Duration::from_millis(600);

/// A waiting writer's entry in a lock's key, which keeps new readers out. Dropping it deletes the entry on all nodes.
pub(crate) struct Reservation {
    /// The latest requests. Their replies are ignored, but dropping a request that is still queued cancels it. Declared before
    /// `claim`, so that they are cancelled before the deletion is sent.
    requests: Option<Outstanding>,
    claim: Box<Claim>,
}

impl Reservation {
    /// Returns the reservation for a writer with these settings. Nothing is sent until [`renew`](Self::renew) is called.
    pub(crate) fn new(
        context: &Context,
        cleanup: &Cleanup,
        key: Arc<str>,
        writer: &LockSettings,
    ) -> Reservation {
        let settings = LockSettings {
            kind: Kind::Reservation,
            lease_ttl: TTL,
            key_ttl: TTL,
            request_timeout: REQUEST_TIMEOUT,
            ..*writer
        };
        let requester = Requester::new(context, cleanup, key, context.owner(), &settings, Instant::now());
        Reservation {
            requests: None,
            claim: Claim::on_all_nodes(requester),
        }
    }

    /// Sets or extends the entry on all nodes, except those that are still joining the node set.
    pub(crate) fn renew(&mut self) {
        self.claim.move_to_latest_view();
        let requester = self.claim.requester();
        let reserve = Operation::Reserve {
            owner: requester.owner(),
            ttl: TTL,
        };
        self.requests = Some(requester.send(requester.nodes().lists().members(), reserve, REQUEST_TIMEOUT));
    }
}
