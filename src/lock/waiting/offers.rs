//! What one queue knows of a semaphore's permits: which this process uses, and which were released (B9, B10).
//!
//! A state machine without a clock. A wrong guess costs only a round trip.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::node::{OwnerToken, ReleaseKind};

/// How long the rest of a quorum is given to announce a release. Some nodes may have lacked the entry.
const STRAGGLERS: Duration = Duration::from_millis(20);

/// One owner may be announced twice: when it keeps its permit for a minimum hold, and when an operator breaks that.
type Release = (OwnerToken, ReleaseKind);

#[derive(Debug)]
pub(super) struct Offers {
    /// For each permit, how many leases and attempts of this queue have its number.
    uses: Vec<u32>,
    released: BTreeMap<u16, Offer>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Offer {
    /// When to ask for the permit. `None` once that is done.
    due: Option<Instant>,
    first: Option<First>,
    /// The release that nodes have announced, and how many have.
    heard: Option<(Release, usize)>,
    /// The last owner that has said that it has taken the permit.
    taken_by: Option<OwnerToken>,
}

/// The process that a release has named.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum First {
    This,
    Another,
}

/// When a released permit may be asked for, and who goes first.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Terms {
    pub(super) after: Duration,
    pub(super) first: Option<First>,
}

impl Offers {
    pub(super) fn new(limit: u16) -> Offers {
        Offers {
            uses: vec![0; limit.into()],
            released: BTreeMap::new(),
        }
    }

    /// Returns whether this queue has or asks for all permits.
    pub(super) fn uses_all(&self) -> bool {
        !self.uses.contains(&0)
    }

    /// Returns the permit to begin a search with.
    pub(super) fn guess(&self, now: Instant, random: u16) -> u16 {
        let due = self.next().filter(|(due, _)| *due <= now);
        due.map_or_else(|| self.unused_from(random), |(_, number)| number)
    }

    /// Returns the first permit from `number` on, in a circle, that this queue does not use. `number` if it uses all.
    fn unused_from(&self, number: u16) -> u16 {
        let limit = self.uses.len() as u16;
        let mut circle = (0..limit).map(|step| (number % limit + step) % limit);
        circle
            .find(|number| self.uses[usize::from(*number)] == 0)
            .unwrap_or(number % limit)
    }

    /// Records an attempt or a lease, which takes up the permit's offer.
    pub(super) fn begin_use(&mut self, number: u16) {
        if let Some(uses) = self.uses.get_mut(usize::from(number)) {
            *uses += 1;
        }
        if let Some(offer) = self.released.get_mut(&number) {
            offer.due = None;
        }
    }

    pub(super) fn end_use(&mut self, number: u16) {
        if let Some(uses) = self.uses.get_mut(usize::from(number)) {
            *uses -= 1;
        }
    }

    /// Records that this process has released a permit.
    pub(super) fn freed(&mut self, number: u16, terms: Terms, now: Instant) {
        let offer = self.released.entry(number).or_default();
        (offer.due, offer.first) = (Some(now + terms.after), terms.first);
    }

    /// Records that a node has named a free permit. It is asked for at `due`, unless it has an offer.
    pub(super) fn named(&mut self, number: u16, due: Instant) {
        let offer = self.released.entry(number).or_default();
        if offer.due.is_none() {
            (offer.due, offer.first) = (Some(due), None);
        }
    }

    /// Records one node's announcement of another process's release. Its terms hold once a `quorum` of nodes have announced it.
    pub(super) fn heard(&mut self, release: Release, terms: Terms, quorum: usize, now: Instant) {
        let (owner, _) = release;
        if usize::from(owner.permit()) >= self.uses.len() {
            return;
        }
        let offer = self.released.entry(owner.permit()).or_default();
        let earlier = offer.heard.filter(|(heard, _)| *heard == release);
        let nodes = earlier.map_or(1, |(_, nodes)| nodes + 1);
        offer.heard = Some((release, nodes));
        if nodes == quorum || nodes == 1 {
            let late = if nodes == quorum {
                Duration::ZERO
            } else {
                STRAGGLERS
            };
            (offer.due, offer.first) = (Some(now + terms.after + late), terms.first);
        }
    }

    /// Records that a process has taken the permit that it was named for. A late copy withdraws no offer that is this queue's own.
    pub(super) fn taken(&mut self, owner: OwnerToken) {
        if let Some(offer) = self.released.get_mut(&owner.permit())
            && offer.taken_by.replace(owner) != Some(owner)
            && offer.first == Some(First::Another)
        {
            offer.due = None;
        }
    }

    /// Returns whether the permit's last release has named this process.
    pub(super) fn is_for_this(&self, number: u16) -> bool {
        self.released
            .get(&number)
            .is_some_and(|offer| offer.first == Some(First::This))
    }

    /// Returns the offer that is due first, and its permit.
    pub(super) fn next(&self) -> Option<(Instant, u16)> {
        let due = |(number, offer): (&u16, &Offer)| Some((offer.due?, *number));
        self.released.iter().filter_map(due).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_is_offered_once_when_a_quorum_has_announced_it() {
        let (mut offers, now) = (Offers::new(4), Instant::now());
        let release = (OwnerToken::random().with_permit(2), ReleaseKind::Free);
        offers.heard(release, Terms::default(), 2, now);
        assert_eq!(offers.next(), Some((now + STRAGGLERS, 2)));
        offers.heard(release, Terms::default(), 2, now);
        assert_eq!(offers.next(), Some((now, 2)));
        offers.begin_use(2);
        offers.heard(release, Terms::default(), 2, now);
        // Of a client with a larger limit.
        let beyond = (OwnerToken::random().with_permit(4), ReleaseKind::Free);
        offers.heard(beyond, Terms::default(), 1, now);
        assert_eq!(offers.next(), None);
    }

    #[test]
    fn only_an_offer_that_was_left_to_another_process_is_withdrawn() {
        let (mut offers, now) = (Offers::new(1), Instant::now());
        let [one, other] = [(); 2].map(|()| OwnerToken::random().with_permit(0));
        for (first, taker, stays) in [
            (First::Another, one, false),
            (First::Another, one, true),
            (First::This, other, true),
        ] {
            let terms = Terms {
                first: Some(first),
                ..Terms::default()
            };
            offers.freed(0, terms, now);
            offers.taken(taker);
            assert_eq!(offers.next().is_some(), stays);
        }
    }

    #[test]
    fn tasks_that_begin_together_guess_different_permits() {
        let (mut offers, now) = (Offers::new(3), Instant::now());
        for expected in [2, 0, 1] {
            assert!(!offers.uses_all());
            assert_eq!(offers.guess(now, 5), expected);
            offers.begin_use(expected);
        }
        assert!(offers.uses_all());
    }
}
