//! Notes that hosts leave for each other, so that a wrong zone or clock is noticed on the other hosts, too (L8).
//!
//! A note is stored as the mark of an occurrence is, in a key of its own. It never decides whether work is done.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::occurrence::{Doubt, MarkKey, Occurrence, Progress, SLOTS, split_progress};
use super::period::DoneMark;

/// No two zones differ by more. A larger difference means that the note is about another period with the same slot.
const FARTHEST_ZONE: Duration = Duration::from_secs(2 * 24 * 3_600);

/// A note, and where it is kept.
pub(crate) struct Note {
    pub(crate) key: Arc<MarkKey>,
    pub(crate) value: DoneMark,
}

impl Occurrence {
    /// Returns the note that tells when this period begins in this host's zone. `None` unless it is a period of the calendar.
    pub(crate) fn zone_note(&self) -> Option<Note> {
        let (_, start) = self.nearby.iter().find(|(number, _)| *number == self.number)?;
        let seconds = start.duration_since(UNIX_EPOCH).ok()?.as_secs();
        self.note("zone", seconds * 1_000 + self.number % SLOTS)
    }

    /// Returns [`Doubt::Zone`] if the period of a stored note begins at another moment in this host's zone.
    pub(crate) fn zone_doubt(&self, stored: DoneMark) -> Option<Doubt> {
        let slot = stored.end_ms % 1_000;
        let theirs = UNIX_EPOCH.checked_add(Duration::from_secs(stored.end_ms / 1_000))?;
        let (_, ours) = self.nearby.iter().find(|(number, _)| number % SLOTS == slot)?;
        let by = distance(*ours, theirs);
        (!by.is_zero() && by <= FARTHEST_ZONE).then_some(Doubt::Zone { by })
    }

    /// Returns the note that this period's work was started before the period began. `None` for a named occurrence.
    pub(crate) fn early_note(&self) -> Option<Note> {
        self.note("early", self.mark(Progress::Done).end_ms)
    }

    /// Returns [`Doubt::StartedEarly`] if a stored note is about this period, or about the next, whose mark may count for this one (L5).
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

fn distance(one: SystemTime, other: SystemTime) -> Duration {
    one.duration_since(other)
        .unwrap_or_else(|before| before.duration())
}

#[cfg(test)]
#[cfg(feature = "calendar")]
mod tests {
    use super::*;
    use crate::schedule::calendar::{Calendar, CalendarUnit};

    const HOUR: Duration = Duration::from_secs(3_600);

    fn day(zone: &str, moment: SystemTime) -> Occurrence {
        let calendar = Calendar::new(CalendarUnit::Day, zone).unwrap();
        calendar.containing(moment).unwrap()
    }

    fn doubt(writer: &Occurrence, reader: &Occurrence) -> Option<Doubt> {
        reader.zone_doubt(writer.zone_note().unwrap().value)
    }

    #[test]
    fn zones_that_differ_are_noticed_whatever_their_dates() {
        let first = humantime::parse_rfc3339("2027-01-10T00:30:00Z").unwrap();
        for (one, other, hours) in [
            ("UTC", "Europe/Berlin", 1),
            // Their midnights coincide, and their dates do not.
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
    fn summer_time_and_another_name_for_the_same_rules_are_no_other_zone() {
        let first = humantime::parse_rfc3339("2027-03-20T12:00:00Z").unwrap();
        let days = Vec::from_iter((0..20).map(|days| first + days * 24 * HOUR));
        for written in &days {
            let writer = day("Europe/Berlin", *written);
            assert!(writer.zone_note().unwrap().value.is_plausible(*written));
            for read in &days {
                assert_eq!(doubt(&writer, &day("Europe/Paris", *read)), None);
            }
        }
    }
}
