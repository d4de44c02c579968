//! Detects a wrong clock or time zone, which could make scheduled work run twice in a period, or not at all (L8, L9).
//!
//! Hosts leave *notes* for each other, which are stored like completion marks. A note only ever causes a warning.

use std::time::SystemTime;

use futures_util::future::FutureExt;

use super::marks::{self, marks_of};
use crate::error::PeriodError;
use crate::lock::lease::LeaseHandle;
use crate::request::{Nodes, SetMark};
use crate::schedule::notes::Note;
use crate::schedule::occurrence::{Doubt, Occurrence, Standing};
use crate::schedule::period::{self, DoneMark};
use crate::sys::coop::cooperative;
use crate::sys::log;

const LOG_TARGET: &str = "quorlock::lease";

impl LeaseHandle {
    /// Returns every reason to doubt that a start at `started` counts for the period that it was meant for. Call it after
    /// [`begin`](Self::begin), with that call's `standing`, and warn of each doubt. An occurrence that is a name instead of a
    /// period has no doubts.
    ///
    /// Compares this host's clock with the nodes' clocks, and reads what other hosts have noted of their zones and clocks. Leaves such
    /// notes for them. Takes up to three round trips to a quorum. Nodes that fail are no error: a doubt may then be missed.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn doubts(
        &self,
        occurrence: &Occurrence,
        started: SystemTime,
        standing: Standing,
    ) -> Vec<Doubt> {
        cooperative(self.find_doubts(occurrence, started, standing))
            .boxed()
            .await
    }

    async fn find_doubts(
        &self,
        occurrence: &Occurrence,
        started: SystemTime,
        standing: Standing,
    ) -> Vec<Doubt> {
        let clock = self.clock_doubt(occurrence, started);
        let mut doubts = Vec::new();
        doubts.extend(clock);
        doubts.extend(self.compare_zones(occurrence).await);
        let Some(early) = occurrence.early_note() else {
            return doubts;
        };
        match (standing, clock) {
            (Standing::Open { .. }, Some(Doubt::Clock { is_ahead: true, .. })) => {
                self.write_note(occurrence, &early).await;
            }
            (Standing::Done | Standing::NoAttemptLeft, None) => {
                let mut stored = self.read_note(&early).await.into_iter().flatten();
                doubts.extend(stored.find_map(|stored| occurrence.early_doubt(stored)));
            }
            _ => {}
        }
        if standing == Standing::Done {
            doubts.extend(occurrence.near_the_end(started));
        }
        doubts
    }

    /// Returns [`Doubt::Clock`] if, by the nodes' clocks, a start at `started` was in another period than `occurrence`. Asks no node.
    pub fn clock_doubt(&self, occurrence: &Occurrence, started: SystemTime) -> Option<Doubt> {
        occurrence.clock_skew_doubt(started, self.shared.wall_time(), node_time(&self.shared.nodes())?)
    }

    /// Fails if this host's clock is so far ahead that its run would use up a later period (L9).
    pub(super) fn check_clock(&self, occurrence: &Occurrence) -> Result<(), PeriodError> {
        let here = self.shared.wall_time();
        match node_time(&self.shared.nodes()).and_then(|there| occurrence.excessive_lead(here, there)) {
            Some(by) => Err(PeriodError::ClockAhead { by }),
            None => Ok(()),
        }
    }

    /// Compares this host's time zone with the zone that a holder has stored in about the last two periods.
    /// If they differ, stores this host's zone on the nodes, so that the other host warns, too.
    async fn compare_zones(&self, occurrence: &Occurrence) -> Option<Doubt> {
        let own = occurrence.zone_note()?;
        let stored = self.read_note(&own).await;
        let is_noted = stored
            .iter()
            .all(|note| note.is_some_and(|note| note.end_ms == own.value.end_ms));
        if !is_noted {
            self.write_note(occurrence, &own).await;
        }
        let mut stored = stored.into_iter().flatten();
        stored.find_map(|stored| occurrence.zone_doubt(stored))
    }

    /// Reads an earlier holder's note from a quorum of nodes.
    async fn read_note(&self, note: &Note) -> Vec<Option<DoneMark>> {
        let mut round = marks::send(&self.shared, Some(&note.key), None);
        round.verdict().await;
        marks_of(&round)
    }

    async fn write_note(&self, occurrence: &Occurrence, note: &Note) {
        let set = SetMark {
            mark: note.value,
            ttl: occurrence.life,
            // With 0, a node always overwrites the stored value, so the last writer wins.
            latest_plausible_ms: 0,
        };
        let mut round = marks::send(&self.shared, Some(&note.key), Some(set));
        let verdict = round.verdict().await;
        log::debug!(target: LOG_TARGET, resource = self.resource(), ?verdict, "left a clock or time zone note for other hosts");
    }
}

/// Returns the median of the nodes' clocks.
pub(super) fn node_time(nodes: &Nodes) -> Option<SystemTime> {
    // `Nodes::time` is not used here, because it may fall back to this host's clock, which is the one being checked.
    let mut clocks: Vec<u64> = nodes.iter().filter_map(|node| node.clock()).collect();
    clocks.sort_unstable();
    period::moment(clocks.get(clocks.len() / 2)? / 1_000)
}
