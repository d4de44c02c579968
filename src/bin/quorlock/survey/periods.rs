//! Whether a lock's job is done for the current day, week, month and year, as `show` prints it.

use std::time::SystemTime;

use quorlock::{Calendar, CalendarUnit, Occurrence, OccurrenceError, Redlock};
use serde_json::{Value, json};

use crate::exit::Failure;
use crate::output::format::time;

const UNITS: [(CalendarUnit, &str); 4] = [
    (CalendarUnit::Day, "day"),
    (CalendarUnit::Week, "week"),
    (CalendarUnit::Month, "month"),
    (CalendarUnit::Year, "year"),
];

/// A current period of the calendar, in this host's zone.
pub(crate) struct CurrentPeriod {
    unit: &'static str,
    occurrence: Occurrence,
    /// `None` if too few nodes could be read.
    is_done: Option<bool>,
}

/// Reads the current periods' marks. Returns no period, with a warning, if this host's calendar is unknown.
pub(crate) async fn read(redlock: &Redlock, resource: &str) -> Result<Vec<CurrentPeriod>, Failure> {
    let occurrences = match containing(SystemTime::now()) {
        Ok(occurrences) => occurrences,
        Err(error) => {
            tracing::warn!("it is not known whether today's job is done: {error}");
            return Ok(Vec::new());
        }
    };
    let verdicts = redlock
        .are_done(resource, &occurrences)
        .await
        .map_err(Failure::usage)?;
    let periods = UNITS.into_iter().zip(occurrences).zip(verdicts);
    Ok(periods
        .map(|(((_, unit), occurrence), is_done)| CurrentPeriod {
            unit,
            occurrence,
            is_done,
        })
        .collect())
}

fn containing(moment: SystemTime) -> Result<Vec<Occurrence>, OccurrenceError> {
    UNITS
        .iter()
        .map(|(unit, _)| Calendar::local(*unit)?.containing(moment))
        .collect()
}

/// Returns the periods that are done.
pub(crate) fn done(periods: &[CurrentPeriod]) -> Vec<&Occurrence> {
    let done = periods.iter().filter(|period| period.is_done == Some(true));
    done.map(|period| &period.occurrence).collect()
}

/// Returns an object for each period.
pub(crate) fn document(periods: &[CurrentPeriod]) -> Value {
    periods
        .iter()
        .map(|period| {
            json!({
                "unit": period.unit, "occurrence": period.occurrence.to_string(), "is_done": period.is_done,
                "until": period.occurrence.end().map(time),
            })
        })
        .collect()
}
