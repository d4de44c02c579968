//! Estimates how many clients wait for a lock whose nodes keep no queue, so that each polls less often when there are many (W9).

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use tokio::time::Instant;

use super::schedule::STAGGER;
use crate::node::{ClientId, LONGEST_PAUSE, LockEvent, OwnerToken};

/// This many rivals cause no delay.
const FEW: usize = 8;
/// More rivals would not lengthen the delay.
const MOST_COUNTED: usize = 1_024;

/// The rivals, each with the time at which it was last noticed.
#[derive(Default)]
pub(super) struct Contenders {
    /// The processes that have announced their wait, and no release since.
    announced: HashMap<u64, Instant>,
    holders: HashMap<ClientId, Instant>,
}

impl Contenders {
    pub(super) fn heard(&mut self, event: LockEvent, now: Instant) {
        if let LockEvent::Waiting { waiter } = event {
            note(&mut self.announced, waiter.0, now);
        } else if let LockEvent::Released { notice, .. } = event
            && let Some(turn) = notice.turn
        {
            self.announced.remove(&turn.from.id.0);
        }
    }

    pub(super) fn refused_by(&mut self, holder: Option<OwnerToken>, now: Instant) {
        if let Some(client) = holder.and_then(|holder| holder.client()) {
            note(&mut self.holders, client, now);
        }
    }

    /// Draws the delay of an attempt, which is zero among a few rivals. `hears_rivals` tells whether this client is subscribed to the lock's channel.
    pub(super) fn delay(&mut self, hears_rivals: bool, round_trip: Duration, now: Instant) -> Duration {
        self.announced.retain(|_, at| now < *at + LONGEST_PAUSE);
        self.holders.retain(|_, at| now < *at + LONGEST_PAUSE);
        let rivals = if hears_rivals {
            self.announced.len()
        } else if self.holders.len() > FEW {
            // Polls only sample the contenders. As with birthdays, k different holders suggest about half of k squared clients.
            self.holders.len().pow(2) / 2
        } else {
            0
        };
        if rivals <= FEW {
            return Duration::ZERO;
        }
        let longest = (STAGGER + 2 * round_trip) * (rivals - FEW) as u32;
        longest.min(LONGEST_PAUSE / 2).mul_f64(fastrand::f64())
    }
}

fn note<K: Eq + Hash>(rivals: &mut HashMap<K, Instant>, rival: K, now: Instant) {
    if rivals.len() < MOST_COUNTED || rivals.contains_key(&rival) {
        rivals.insert(rival, now);
    }
}
