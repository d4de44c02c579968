//! A waiting writer's entry in a group of readers, which keeps new readers out (B7).

use std::sync::Arc;
use std::time::Duration;

use super::claim::Claim;
use super::cleanup::Cleanup;
use crate::lock::context::Context;
use crate::lock::round::Outstanding;
use crate::options::LockSettings;
use crate::protocol::group::Kind;

/// How long a reservation lasts. So long do readers wait for a writer that has died.
const LIFE: Duration = Duration::from_secs(2);
/// The longest time between two attempts of a writer that has a reservation.
pub(crate) const RENEWED_WITHIN: Duration = Duration::from_millis(600);

/// Dropping it deletes the entry.
pub(crate) struct Reservation {
    /// Kept so that the requests are sent. No answer is needed. Dropped before the deletion.
    sent: Vec<Outstanding>,
    claim: Box<Claim>,
    settings: LockSettings,
}

impl Reservation {
    /// Returns a reservation that is not sent yet, for a writer with these settings.
    pub(crate) fn new(
        context: &Context,
        cleanup: &Cleanup,
        key: Arc<str>,
        writer: &LockSettings,
    ) -> Reservation {
        let settings = LockSettings {
            kind: Kind::Reservation,
            ttl: LIFE,
            node_budget: LIFE / 2,
            ..*writer
        };
        let mut claim = Claim::of_detached(context, cleanup, key, context.owner(), None, &settings);
        claim.take_over(None);
        Reservation {
            sent: Vec::new(),
            claim,
            settings,
        }
    }

    /// Sets the entry on all members, or lengthens it.
    pub(crate) fn renew(&mut self) {
        self.claim.move_to_latest_view();
        let members = self.claim.nodes().lists().members();
        self.sent = members
            .map(|node| self.claim.reserve(node, &self.settings))
            .collect();
    }
}
