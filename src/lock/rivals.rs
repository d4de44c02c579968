//! Remembers the rivals of a call's split votes (W3).
//!
//! A contender has a new owner token for each attempt. So a token that stays is the tie-break's winner, a holder, or a dead client's.

use std::time::Duration;

use tokio::time::Instant;

use crate::node::OwnerToken;
use crate::node::votes::Votes;

#[derive(Clone, Default)]
pub(crate) struct Rivals {
    /// The owners in the last split vote, each with the start of the attempt that has first seen it.
    seen: Box<[(OwnerToken, Instant)]>,
}

impl Rivals {
    /// Records the split `votes` of the attempt that `began` then.
    pub(crate) fn record(&mut self, votes: &Votes, began: Instant) {
        let with_time = |owner| (owner, self.first_seen(owner).unwrap_or(began));
        self.seen = votes.owners().map(with_time).collect();
    }

    /// Returns how long before their attempt `began` the call has seen one of the owners in `votes`.
    pub(crate) fn seen_for(&self, votes: &Votes, began: Instant) -> Duration {
        let earliest = votes.owners().filter_map(|owner| self.first_seen(owner)).min();
        earliest.map_or(Duration::ZERO, |earliest| began - earliest)
    }

    fn first_seen(&self, owner: OwnerToken) -> Option<Instant> {
        let (_, at) = self.seen.iter().find(|(known, _)| *known == owner)?;
        Some(*at)
    }
}
