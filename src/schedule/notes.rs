//! Notes that hosts store on the nodes to detect each other's wrong time zones and clocks (L8).
//!
//! A host with a wrong zone or clock can make *other* hosts skip a run, so those hosts need a way to notice. A note is
//! stored like a completion mark, in its own key. It only causes warnings, and never decides whether work is done.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::occurrence::{Doubt, MarkKey, Occurrence, Progress, SLOTS, split_progress};
use super::period::DoneMark;

/// An upper bound on the offset between two time zones. If two start times differ by more, the note refers to another
/// period whose number is equal modulo `SLOTS`.
const MAX_ZONE_DIFFERENCE: Duration = Duration::from_hours(2 * 24);

/// A note and its key.
pub(crate) struct Note {
    pub(crate) key: Arc<MarkKey>,
    pub(crate) value: DoneMark,
}

impl Occurrence {
    /// Returns the note that tells when this period begins in this host's time zone. `None` unless this is a calendar period.
    pub(crate) fn zone_note(&self) -> Option<Note> {
        let (_, start) = self.nearby.iter().find(|(number, _)| *number == self.number)?;
        let seconds = start.duration_since(UNIX_EPOCH).ok()?.as_secs();
        // The value packs the start time in seconds, and the period's number modulo `SLOTS` in the last three digits.
        self.note("zone", seconds * 1_000 + self.number % SLOTS)
    }

    /// Returns [`Doubt::Zone`] if the host that stored the note has a different start time for the same period, which
    /// means that it uses another time zone.
    pub(crate) fn zone_doubt(&self, stored: DoneMark) -> Option<Doubt> {
        let slot = stored.end_ms % 1_000;
        let stored_start = UNIX_EPOCH.checked_add(Duration::from_secs(stored.end_ms / 1_000))?;
        let (_, local_start) = self.nearby.iter().find(|(number, _)| number % SLOTS == slot)?;
        let by = distance(*local_start, stored_start);
        (!by.is_zero() && by <= MAX_ZONE_DIFFERENCE).then_some(Doubt::Zone { by })
    }

    /// Returns the note that a host stores when it starts this period's work too early by the nodes' clocks. `None` for a named
    /// occurrence.
    pub(crate) fn early_note(&self) -> Option<Note> {
        self.note("early", self.mark(Progress::Done).end_ms)
    }

    /// Returns [`Doubt::StartedEarly`] if a stored note shows that a host started this period's work too early. The
    /// next period counts too, because recording that period as done may also make hosts skip this one (L5).
    pub(crate) fn early_doubt(&self, stored: DoneMark) -> Option<Doubt> {
        let (number, _) = split_progress(stored);
        (number == self.number || number == self.number + 1).then_some(Doubt::StartedEarly)
    }

    fn note(&self, subject: &str, end_ms: u64) -> Option<Note> {
        let infix = format!("#{subject}:{}#done", self.kind.as_ref()?);
        Some(Note {
            key: Arc::new(MarkKey { infix }),
            value: DoneMark {
                end_ms,
                ..self.mark(Progress::Done)
            },
        })
    }
}

/// Returns whether a name such as `zone:day` belongs to a note, and not to a completion mark.
pub(crate) fn is_note(name: &str) -> bool {
    matches!(name.split_once(':'), Some(("zone" | "early", _)))
}

pub(super) fn distance(one: SystemTime, other: SystemTime) -> Duration {
    one.duration_since(other)
        .unwrap_or_else(|before| before.duration())
}

#[cfg(test)]
#[cfg(feature = "calendar")]
mod tests {
    use super::*;
    use crate::schedule::calendar::{Calendar, CalendarUnit};

    const HOUR: Duration = Duration::from_hours(1);

    fn day(zone: &str, moment: SystemTime) -> Occurrence {
        let calendar = Calendar::new(CalendarUnit::Day, zone).unwrap();
        calendar.containing(moment).unwrap()
    }

    fn doubt(writer: &Occurrence, reader: &Occurrence) -> Option<Doubt> {
        reader.zone_doubt(writer.zone_note().unwrap().value)
    }

    #[test]
    fn different_zones_are_detected() {
        let first = humantime::parse_rfc3339("2027-01-10T00:30:00Z").unwrap();
        for (one, other, hours) in [
            ("UTC", "Europe/Berlin", 1),
            // These zones are exactly 24 hours apart: midnight is at the same moment, but the dates differ.
            ("Pacific/Kiritimati", "Pacific/Honolulu", 24),
        ] {
            for moment in (0..24).map(|hour| first + hour * HOUR) {
                let (one, other) = (day(one, moment), day(other, moment));
                let expected = Some(Doubt::Zone { by: hours * HOUR });
                assert_eq!((doubt(&one, &other), doubt(&other, &one)), (expected, expected));
            }
        }
    }

    #[test]
    fn dst_and_zone_aliases_are_not_reported() {
        let first = humantime::parse_rfc3339("2027-03-20T12:00:00Z").unwrap();
        let days = (0..20).map(|days| first + days * 24 * HOUR).collect::<Vec<_>>();
        for written in &days {
            let writer = day("Europe/Berlin", *written);
            assert!(writer.zone_note().unwrap().value.is_plausible(*written));
            for read in &days {
                assert_eq!(doubt(&writer, &day("Europe/Paris", *read)), None);
            }
        }
    }
}
