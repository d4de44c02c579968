//! The other processes that wait for a lock, and since when, as their announcements tell.
//!
//! A peer's age is counted from the arrival of its announcement, so every peer seems a little younger than it is. Two processes
//! may therefore both take themselves for the oldest, but they never both wait for each other.

use std::time::Duration;

use tokio::time::Instant;

use super::timing::{AGE_TOLERANCE, BASE_SLOT};
use crate::node::{LONGEST_SLOT, Place, Sender, Successor, WaiterId};

/// Beyond this, the youngest peer is forgotten. That keeps the order, because a holder needs to know only the peer that arrived right after it.
const MAX_PEERS: usize = 256;

/// A time in microseconds since the queue was created. Unlike an `Instant`, it can lie before the start of this host.
type Arrival = i64;

pub(super) struct Peers {
    created: Instant,
    /// Includes peers that have left, to recognise late copies of their announcements from other nodes.
    known: Vec<Peer>,
    /// Whether a process was heard that neither announces nor reads ages.
    has_earlier_version: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Peer {
    pub(super) id: WaiterId,
    pub(super) slot: Duration,
    /// When the peer's oldest waiter began to wait. `None` if the peer has no waiter.
    arrival: Option<Arrival>,
    /// Whether the peer has not answered a roll call. It gets its place back with its next announcement.
    is_absent: bool,
    heard_at: Instant,
    /// The counts of the peer's latest announcements of each kind.
    last_status: u32,
    last_release: u32,
}

impl Peer {
    fn is_waiting(&self) -> bool {
        self.arrival.is_some() && !self.is_absent
    }
}

impl Peers {
    pub(super) fn new(now: Instant) -> Peers {
        Peers {
            created: now,
            known: Vec::new(),
            has_earlier_version: false,
        }
    }

    pub(super) fn has_earlier_version(&self) -> bool {
        self.has_earlier_version
    }

    /// Returns the peer with this ID, if it waits.
    pub(super) fn waiting(&self, id: WaiterId) -> Option<&Peer> {
        self.known.iter().find(|peer| peer.id == id && peer.is_waiting())
    }

    pub(super) fn oldest(&self) -> Option<&Peer> {
        self.all_waiting().min_by_key(|peer| peer.arrival)
    }

    /// Returns the peer that should answer this newcomer. Earlier versions do not answer.
    pub(super) fn oldest_to_answer(&self, newcomer: WaiterId) -> Option<&Peer> {
        self.all_waiting()
            .filter(|peer| peer.id != newcomer && peer.id.announces_age())
            .min_by_key(|peer| peer.arrival)
    }

    fn all_waiting(&self) -> impl Iterator<Item = &Peer> {
        self.known.iter().filter(|peer| peer.is_waiting())
    }

    /// Returns whether `peer` began to wait before `since`.
    pub(super) fn is_older(&self, peer: &Peer, since: Instant) -> bool {
        peer.arrival.is_some_and(|arrival| arrival < self.arrival(since))
    }

    pub(super) fn is_clearly_older(&self, peer: &Peer, since: Instant) -> bool {
        let limit = self.arrival(since) - micros(AGE_TOLERANCE);
        peer.arrival.is_some_and(|arrival| arrival < limit)
    }

    pub(super) fn is_clearly_younger(&self, peer: &Peer, since: Instant) -> bool {
        !self.is_older(peer, since + AGE_TOLERANCE)
    }

    /// Returns the place of `peer`, to announce it to others.
    pub(super) fn place(&self, peer: &Peer, now: Instant) -> Option<Place> {
        let waited = self.arrival(now).saturating_sub(peer.arrival?);
        Some(Place {
            waited: Duration::from_micros(waited.max(0).unsigned_abs()),
            slot: peer.slot,
        })
    }

    /// Returns `false` for a copy, and for an outdated announcement.
    pub(super) fn is_new_status(&self, from: Sender) -> bool {
        let peer = self.known.iter().find(|peer| peer.id == from.id);
        from.count > peer.map_or(0, |peer| peer.last_status)
    }

    /// Records the place that a peer has announced for itself.
    pub(super) fn heard_status(&mut self, from: Sender, place: Option<Place>, now: Instant) {
        let arrival = place.map(|place| self.arrival(now).saturating_sub(micros(place.waited)));
        let peer = self.sender(from.id, now);
        peer.last_status = from.count;
        peer.heard_at = now;
        peer.is_absent = false;
        // An earlier version announces no age, so its first announcement counts.
        if from.id.announces_age() || peer.arrival.is_none() {
            peer.arrival = arrival;
        }
        if let Some(place) = place {
            peer.slot = plausible(place.slot);
        }
    }

    /// Records a peer's release. Returns `false` for a copy, and for an outdated announcement.
    pub(super) fn heard_release(&mut self, from: Sender, now: Instant) -> bool {
        let peer = self.sender(from.id, now);
        let is_new = from.count > peer.last_release;
        peer.last_release = peer.last_release.max(from.count);
        is_new
    }

    /// Takes the sender of a release out of the line, unless it has announced a new place since.
    pub(super) fn end_turn(&mut self, from: Sender) {
        if let Some(peer) = self.find(from.id)
            && from.count > peer.last_status
        {
            peer.last_status = from.count;
            peer.arrival = None;
        }
    }

    pub(super) fn served(&mut self, id: WaiterId) {
        if let Some(peer) = self.find(id) {
            peer.arrival = None;
        }
    }

    /// Adds a peer of which another process tells. What a peer has said about itself is never overwritten.
    pub(super) fn heard_of(&mut self, id: WaiterId, place: Place, now: Instant) {
        let arrival = self.arrival(now).saturating_sub(micros(place.waited));
        self.introduce(id, arrival, place.slot, now);
    }

    /// Adds the successor that a release names. If it is unknown, it has waited since before this process began to listen.
    pub(super) fn heard_of_successor(&mut self, successor: Successor, now: Instant) {
        let oldest = self.oldest().and_then(|peer| peer.arrival);
        let arrival = oldest.unwrap_or(0).min(0).saturating_sub(1);
        self.introduce(successor.id, arrival, successor.slot, now);
    }

    /// Marks all peers as absent that were not heard after `since`.
    pub(super) fn mark_absent(&mut self, since: Instant) {
        for peer in &mut self.known {
            peer.is_absent |= peer.heard_at <= since;
        }
    }

    fn introduce(&mut self, id: WaiterId, arrival: Arrival, slot: Duration, now: Instant) {
        if self.find(id).is_none() {
            let peer = self.add(id, now);
            peer.arrival = Some(arrival);
            peer.slot = plausible(slot);
        }
    }

    /// Returns the entry for the sender of an announcement.
    fn sender(&mut self, id: WaiterId, now: Instant) -> &mut Peer {
        self.has_earlier_version |= !id.announces_age();
        match self.known.iter().position(|peer| peer.id == id) {
            Some(index) => &mut self.known[index],
            None => self.add(id, now),
        }
    }

    fn find(&mut self, id: WaiterId) -> Option<&mut Peer> {
        self.known.iter_mut().find(|peer| peer.id == id)
    }

    fn add(&mut self, id: WaiterId, now: Instant) -> &mut Peer {
        if self.known.len() == MAX_PEERS {
            let gone = self.known.iter().position(|peer| !peer.is_waiting());
            let youngest = (0..MAX_PEERS).max_by_key(|index| self.known[*index].arrival);
            self.known.remove(gone.or(youngest).unwrap_or(0));
        }
        let index = self.known.len();
        self.known.push(Peer {
            id,
            slot: BASE_SLOT,
            arrival: None,
            is_absent: false,
            heard_at: now,
            last_status: 0,
            last_release: 0,
        });
        &mut self.known[index]
    }

    fn arrival(&self, at: Instant) -> Arrival {
        // One of the two durations is zero.
        micros(at.saturating_duration_since(self.created))
            - micros(self.created.saturating_duration_since(at))
    }
}

/// Limits a slot that may be forged.
fn plausible(slot: Duration) -> Duration {
    slot.clamp(BASE_SLOT, LONGEST_SLOT)
}

fn micros(duration: Duration) -> i64 {
    i64::try_from(duration.as_micros()).unwrap_or(i64::MAX)
}
