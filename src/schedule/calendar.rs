//! Calendar periods for work that is done once per day, week, month or year in a time zone (L6).
//!
//! A period is numbered by its local date, counted from 1970, so hosts agree on it even if their time zone databases
//! differ.

use std::time::SystemTime;

use jiff::civil::{Date, date};
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, ToSpan};

use super::occurrence::{Occurrence, OccurrenceError};

/// A period of the calendar.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum CalendarUnit {
    /// From midnight to midnight, however many hours that is.
    Day,
    /// From Monday to Sunday (ISO 8601).
    Week,
    /// From the first of a month.
    Month,
    /// From the first of January.
    Year,
}

/// The days, weeks, months or years of a time zone.
///
/// A period is identified by its date, so processes in different zones do the work of one date only once. But one moment can be on two
/// dates, so give all processes the same zone. Processes whose zones differ get a [`Doubt::Zone`](crate::Doubt::Zone).
///
/// ```rust
/// use quorlock::{Calendar, CalendarUnit}; // feature `calendar`
///
/// async fn once(redlock: &quorlock::Redlock) -> anyhow::Result<()> {
///     let days = Calendar::new(CalendarUnit::Day, "Europe/Berlin")?;
///     let today = days.containing(std::time::SystemTime::now())?;
///     redlock.lock("billing").run_once(today, async |_| anyhow::Ok(())).await?;
///     Ok(())
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Calendar {
    pub(super) unit: CalendarUnit,
    pub(super) zone: TimeZone,
}

impl Calendar {
    /// Returns the calendar of a zone such as `Europe/Berlin` or `UTC`. Uses a built-in database if the system's lacks the zone.
    ///
    /// # Errors
    /// [`OccurrenceError::Zone`] if there is no such zone.
    pub fn new(unit: CalendarUnit, zone: &str) -> Result<Calendar, OccurrenceError> {
        let zone = find_zone(zone).ok_or_else(|| OccurrenceError::Zone(zone.to_owned()))?;
        Ok(Calendar { unit, zone })
    }

    /// Returns the calendar that this host's scheduler uses: in the zone of `TZ`, else the system's zone, else UTC.
    ///
    /// # Errors
    /// [`OccurrenceError::Zone`] if `TZ` names no zone.
    pub fn local(unit: CalendarUnit) -> Result<Calendar, OccurrenceError> {
        let zone = match (TimeZone::try_system(), std::env::var_os("TZ")) {
            (Ok(zone), _) => zone,
            (Err(_), None) => TimeZone::UTC,
            (Err(_), Some(value)) => {
                let value = value.to_string_lossy();
                find_zone(zone_name(&value)).ok_or_else(|| OccurrenceError::Zone(value.into_owned()))?
            }
        };
        Ok(Calendar { unit, zone })
    }

    /// Returns the period that contains `moment`.
    ///
    /// # Errors
    /// [`OccurrenceError::Moment`] outside the years 1970 to 9998.
    pub fn containing(&self, moment: SystemTime) -> Result<Occurrence, OccurrenceError> {
        self.period(moment).ok_or(OccurrenceError::Moment)
    }

    /// Returns the period that contains `moment`, or `None` if its date is out of range.
    fn period(&self, moment: SystemTime) -> Option<Occurrence> {
        let today = self.zone.to_datetime(Timestamp::try_from(moment).ok()?).date();
        let days = (today - date(1970, 1, 1)).get_days();
        let year = i32::from(today.year());
        let weekday = today.weekday().to_monday_zero_offset();
        let (kind, number, label, first, length) = match self.unit {
            CalendarUnit::Day => ("day", days, "%Y-%m-%d", today, 1.day()),
            CalendarUnit::Week => {
                let monday = today.checked_sub(weekday.days()).ok()?;
                // 1970-01-01 was a Thursday, so adding three days aligns the week numbers with Mondays.
                ("week", (days + 3).div_euclid(7), "%G-W%V", monday, 1.week())
            }
            CalendarUnit::Month => {
                let number = (year - 1970) * 12 + i32::from(today.month()) - 1;
                ("month", number, "%Y-%m", today.first_of_month(), 1.month())
            }
            CalendarUnit::Year => ("year", year - 1970, "%Y", today.first_of_year(), 1.year()),
        };
        let span = (
            self.start_of(first)?,
            self.start_of(first.checked_add(length).ok()?)?,
        );
        let label = today.strftime(label).to_string();
        let mut period = Occurrence::numbered(kind, number.try_into().ok()?, label, span);
        // Keep the start times of the two periods on either side, for comparison with other hosts. The local dates of
        // two time zones never differ by more than two days.
        let nearby = (-2..=2).filter_map(|step: i32| {
            let start = first.checked_add(length.checked_mul(step.into()).ok()?).ok()?;
            Some((u64::try_from(number + step).ok()?, self.start_of(start)?))
        });
        period.nearby = nearby.collect();
        Some(period)
    }

    /// Returns when a day begins in this calendar's zone. If daylight saving time skips midnight, that is the end of the gap.
    fn start_of(&self, day: Date) -> Option<SystemTime> {
        SystemTime::try_from(day.to_zoned_datetime(self.zone.clone()).ok()?).ok()
    }
}

/// Looks a zone up in the system's database, and then in the built-in one. jiff itself uses the built-in one only if the
/// system has no zone at all, but some images have just UTC.
pub(super) fn find_zone(name: &str) -> Option<TimeZone> {
    let found = TimeZone::get(name).or_else(|_| TimeZoneDatabase::bundled().get(name));
    found.ok().filter(|found| !found.is_unknown())
}

/// Returns the zone's name in a value of `TZ`, which may begin with a colon, or be a path into the zone database.
fn zone_name(value: &str) -> &str {
    match value.rsplit_once("zoneinfo/") {
        Some((_, name)) => name,
        None => value.trim_prefix(':'),
    }
}

#[cfg(test)]
mod tests {
    use super::CalendarUnit::{Day, Month, Week, Year};
    use super::*;

    #[test]
    fn periods_span_local_midnights() {
        let at = |moment: &str| humantime::parse_rfc3339(&format!("{moment}:00Z")).unwrap();
        for (unit, zone, moment, label, start, end) in [
            // Daylight saving time makes these two days 23 and 25 hours long.
            (
                Day,
                "America/Chicago",
                "2027-03-14T23:00",
                "2027-03-14",
                "2027-03-14T06:00",
                "2027-03-15T05:00",
            ),
            (
                Day,
                "america/chicago",
                "2027-11-08T05:30",
                "2027-11-07",
                "2027-11-07T05:00",
                "2027-11-08T06:00",
            ),
            // Daylight saving time skips midnight on this day.
            (
                Day,
                "America/Santiago",
                "2024-09-08T12:00",
                "2024-09-08",
                "2024-09-08T04:00",
                "2024-09-09T03:00",
            ),
            (
                Week,
                "UTC",
                "2027-01-03T23:59",
                "2026-W53",
                "2026-12-28T00:00",
                "2027-01-04T00:00",
            ),
            (
                Month,
                "Asia/Kolkata",
                "2028-01-31T18:30",
                "2028-02",
                "2028-01-31T18:30",
                "2028-02-29T18:30",
            ),
            (
                Year,
                "Europe/Berlin",
                "2027-12-31T23:00",
                "2028",
                "2027-12-31T23:00",
                "2028-12-31T23:00",
            ),
        ] {
            let period = Calendar::new(unit, zone).unwrap().containing(at(moment)).unwrap();
            assert_eq!(period.to_string(), label);
            assert_eq!(
                (period.start(), period.end()),
                (Some(at(start)), Some(at(end))),
                "{label}"
            );
        }
        for zone in ["", "Mars/Olympus", "Etc/Unknown", "../../etc/passwd"] {
            assert!(Calendar::new(Day, zone).is_err(), "{zone}");
        }
    }
}
