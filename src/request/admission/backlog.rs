//! The calls that wait for admission, in their lanes (O3). This file has no I/O, and reads no clock.

use std::collections::BTreeMap;
use std::task::Waker;

use tokio::time::Instant;

/// The lanes take turns, so that no kind of call keeps another kind out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    NewAcquires,
    /// Acquires that wait for a holder.
    Waiters,
    Reads,
}

const LANES: usize = 3;

/// Identifies a waiting call, and orders calls by their start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    started: Instant,
    number: u64,
}

struct Sleeper {
    requests: isize,
    waker: Waker,
}

/// Room that is kept for a call that was woken.
struct Offer {
    requests: isize,
    made: Instant,
}

#[derive(PartialEq, Eq)]
pub(super) enum AdmissionState {
    Asleep,
    Admitted,
    /// The call was woken, but was not polled in time.
    PassedOver,
}

#[derive(Default)]
pub(super) struct Backlog {
    lanes: [BTreeMap<Place, Sleeper>; LANES],
    next_lane: usize,
    offers: BTreeMap<Place, Offer>,
    /// The sum of the offers' requests.
    offered: isize,
    joined: u64,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        !self.has_offers() && self.lanes.iter().all(BTreeMap::is_empty)
    }

    pub(super) fn has_offers(&self) -> bool {
        !self.offers.is_empty()
    }

    pub(super) fn new_place(&mut self, started: Instant) -> Place {
        self.joined += 1;
        Place {
            started,
            number: self.joined,
        }
    }

    pub(super) fn insert(&mut self, lane: Lane, place: Place, requests: isize, waker: &Waker) {
        let waker = waker.clone();
        self.lanes[lane as usize].insert(place, Sleeper { requests, waker });
    }

    /// Takes the call's offer, if it has one. `waker` is woken for a later offer.
    pub(super) fn poll(&mut self, lane: Lane, place: Place, waker: &Waker) -> AdmissionState {
        if self.take_offer(place) {
            return AdmissionState::Admitted;
        }
        let Some(sleeper) = self.lanes[lane as usize].get_mut(&place) else {
            return AdmissionState::PassedOver;
        };
        sleeper.waker.clone_from(waker);
        AdmissionState::Asleep
    }

    pub(super) fn remove(&mut self, lane: Lane, place: Place) {
        if !self.take_offer(place) {
            self.lanes[lane as usize].remove(&place);
        }
    }

    /// Offers what is not offered yet of this much room to the next calls. Returns their wakers.
    pub(super) fn offer(&mut self, room: isize, now: Instant) -> Vec<Waker> {
        let mut wakers = Vec::new();
        while self.offered < room
            && let Some((place, Sleeper { requests, waker })) = self.pop()
        {
            self.offered += requests;
            self.offers.insert(place, Offer { requests, made: now });
            wakers.push(waker);
        }
        wakers
    }

    pub(super) fn withdraw_offers_made_by(&mut self, time: Instant) {
        self.offers.retain(|_, offer| offer.made > time);
        self.offered = self.offers.values().map(|offer| offer.requests).sum();
    }

    fn take_offer(&mut self, place: Place) -> bool {
        let Some(offer) = self.offers.remove(&place) else {
            return false;
        };
        self.offered -= offer.requests;
        true
    }

    fn pop(&mut self) -> Option<(Place, Sleeper)> {
        (0..LANES).find_map(|_| {
            self.next_lane = (self.next_lane + 1) % LANES;
            self.lanes[self.next_lane].pop_first()
        })
    }
}
