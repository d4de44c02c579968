//! How often a job of `quorlock run --once-per` is due, and in which time zone.
//!
//! A job's record stores this, so that any host can tell which period is the job's current one.

use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use jiff::tz::{Offset, TimeZone};

use super::calendar::{Calendar, CalendarUnit, find_zone};
use super::occurrence::Occurrence;
use super::period::{DoneMark, Period};

const HOUR: Duration = Duration::from_hours(1);
const DAY_SECONDS: u32 = 24 * 3_600;
/// Each unit, its name in keys and records, and the most days that it can have.
const UNITS: [(CalendarUnit, &str, u32); 4] = [
    (CalendarUnit::Day, "day", 1),
    (CalendarUnit::Week, "week", 7),
    (CalendarUnit::Month, "month", 31),
    (CalendarUnit::Year, "year", 366),
];
/// A record outlasts a month, so that an operator who returns from a holiday still finds a job that has stopped.
const MIN_RECORD_LIFE: Duration = Duration::from_hours(35 * 24);
/// Jobs with short periods can have countless names, so their records must not pile up. This covers a long
/// weekend, so that the alert for such a job is still open when somebody looks.
const FREQUENT_RECORD_LIFE: Duration = Duration::from_hours(4 * 24);

/// The periods of a scheduled job.
#[derive(Clone, Debug)]
pub enum Recurrence {
    /// The days, weeks, months or years of a time zone.
    Calendar(Calendar),
    /// Periods of a fixed length, in UTC.
    Fixed(Duration),
}

impl Recurrence {
    /// Returns the period that contains `moment`. `None` if the moment or the length is out of bounds.
    pub fn containing(&self, moment: SystemTime) -> Option<Occurrence> {
        match self {
            Recurrence::Calendar(calendar) => calendar.containing(moment).ok(),
            Recurrence::Fixed(length) => Period::containing(moment, *length).map(Occurrence::from),
        }
    }

    /// Returns the kind of period, as the keys of marks spell it: `day` or `3600s`, for example.
    pub fn kind(&self) -> String {
        match self.unit() {
            Some((name, _)) => name.to_owned(),
            None => format!("{}s", self.length().as_secs()),
        }
    }

    /// Returns the length of a period. A month counts as 31 days, and a year as 366.
    pub fn length(&self) -> Duration {
        match self {
            Recurrence::Calendar(_) => self.unit().map_or(0, |(_, days)| days) * 24 * HOUR,
            Recurrence::Fixed(length) => *length,
        }
    }

    /// Returns the time zone in which the periods are counted.
    pub fn zone(&self) -> TimeZone {
        match self {
            Recurrence::Calendar(calendar) => calendar.zone.clone(),
            Recurrence::Fixed(_) => TimeZone::UTC,
        }
    }

    fn unit(&self) -> Option<(&'static str, u32)> {
        let Recurrence::Calendar(calendar) = self else {
            return None;
        };
        let (_, name, days) = UNITS.into_iter().find(|(unit, ..)| *unit == calendar.unit)?;
        Some((name, days))
    }

    /// Returns how long the nodes keep the record of a job that has no `--overdue-after`.
    pub(crate) fn record_life(&self) -> Duration {
        match self.length() {
            length if length < HOUR => FREQUENT_RECORD_LIFE,
            length => MIN_RECORD_LIFE.max(3 * length),
        }
    }

    /// Returns the zone's offset from UTC at `moment`, in seconds.
    pub(crate) fn offset_at(&self, moment: SystemTime) -> i32 {
        Timestamp::try_from(moment).map_or(0, |moment| self.zone().to_offset(moment).seconds())
    }

    /// Restores what a record has stored. The zone had this `offset` at `moment`. The offset stands in for a
    /// zone that has no name, or whose name means something else on this host.
    pub(crate) fn restore(kind: &str, zone: &str, offset: i32, moment: SystemTime) -> Option<Recurrence> {
        let Some((unit, ..)) = UNITS.into_iter().find(|(_, name, _)| *name == kind) else {
            let seconds = kind.strip_suffix('s')?.parse().ok()?;
            return Some(Recurrence::Fixed(Duration::from_secs(seconds)));
        };
        find_zone(zone)
            .map(|zone| Recurrence::Calendar(Calendar { unit, zone }))
            .filter(|named| named.offset_at(moment) == offset)
            .or_else(|| Recurrence::at_offset(unit, offset))
    }

    fn at_offset(unit: CalendarUnit, seconds: i32) -> Option<Recurrence> {
        let zone = TimeZone::fixed(Offset::from_seconds(seconds).ok()?);
        Some(Recurrence::Calendar(Calendar { unit, zone }))
    }

    /// Returns the days, weeks, months and years of UTC.
    pub(crate) fn calendars() -> impl Iterator<Item = Recurrence> {
        UNITS
            .into_iter()
            .filter_map(|(unit, ..)| Recurrence::at_offset(unit, 0))
    }

    /// Returns these periods in the zone of the host that has stored `note` as its time zone note (L8).
    pub(crate) fn in_noted_zone(&self, note: DoneMark) -> Option<Recurrence> {
        let Recurrence::Calendar(calendar) = self else {
            return None;
        };
        // The note has a local midnight, which fits two offsets that are a day apart.
        let seconds = note.end_ms / 1_000;
        let start = super::period::moment(seconds * 1_000)?;
        let west = -i32::try_from(seconds % u64::from(DAY_SECONDS)).ok()?;
        let writes_this_note = |candidate: &Recurrence| {
            let own = candidate.containing(start).and_then(|period| period.zone_note());
            own.is_some_and(|own| own.value.end_ms == note.end_ms)
        };
        [west, west + DAY_SECONDS.cast_signed()]
            .into_iter()
            .filter_map(|offset| Recurrence::at_offset(calendar.unit, offset))
            .find(writes_this_note)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_hours(24);

    fn calendar(unit: CalendarUnit, zone: &str) -> Recurrence {
        Recurrence::Calendar(Calendar::new(unit, zone).unwrap())
    }

    fn now() -> SystemTime {
        humantime::parse_rfc3339("2027-01-31T11:30:00Z").unwrap()
    }

    #[test]
    fn record_lasts_three_periods_and_at_least_35_days_unless_periods_are_short() {
        for (recurrence, life) in [
            (Recurrence::Fixed(HOUR - Duration::from_secs(1)), 4 * DAY),
            (Recurrence::Fixed(HOUR), 35 * DAY),
            (calendar(CalendarUnit::Week, "UTC"), 35 * DAY),
            (calendar(CalendarUnit::Month, "UTC"), 93 * DAY),
            (calendar(CalendarUnit::Year, "UTC"), 3 * 366 * DAY),
        ] {
            assert_eq!(recurrence.record_life(), life, "{recurrence:?}");
        }
    }

    #[test]
    fn offset_stands_in_for_a_zone_that_is_unknown_or_differs() {
        for (zone, name) in [
            ("Europe/Berlin", Some("Europe/Berlin")),
            ("", None),
            ("Mars/Olympus", None),
            ("UTC", None),
        ] {
            let restored = Recurrence::restore("day", zone, 3_600, now()).unwrap();
            assert_eq!(restored.offset_at(now()), 3_600, "{zone}");
            assert_eq!(restored.zone().iana_name(), name);
        }
    }

    #[test]
    fn zone_note_gives_the_writers_offset() {
        // The first two zones are exactly a day apart.
        for zone in ["Pacific/Kiritimati", "Pacific/Honolulu", "UTC", "Asia/Kolkata"] {
            for ((unit, ..), in_utc) in UNITS.into_iter().zip(Recurrence::calendars()) {
                let writer = calendar(unit, zone);
                let note = writer.containing(now()).unwrap().zone_note().unwrap();
                let found = in_utc.in_noted_zone(note.value).unwrap();
                assert_eq!(found.offset_at(now()), writer.offset_at(now()), "{zone} {unit:?}");
            }
        }
    }
}
