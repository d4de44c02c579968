//! Reads whether the scheduled job under a lock (`run --once-per`) has completed in the current day, week,
//! month and year. `quorlock show` prints the result.

use std::time::SystemTime;

use quorlock::cli::RedlockExt;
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

/// The current day, week, month or year in this host's time zone, and whether the job has completed in it.
pub(crate) struct CurrentPeriod {
    unit: &'static str,
    occurrence: Occurrence,
    /// Whether the job has completed in this period. `None` if too few nodes could be read.
    is_done: Option<bool>,
}

/// Reads from the nodes whether the lock's scheduled job has run in the current day, week, month and year. If this host's time
/// zone cannot be determined, logs a warning and returns no periods.
pub(crate) async fn read(redlock: &Redlock, resource: &str) -> Result<Vec<CurrentPeriod>, Failure> {
    let occurrences = match periods_containing(SystemTime::now()) {
        Ok(occurrences) => occurrences,
        Err(error) => {
            tracing::warn!(
                "cannot determine the current calendar periods, so it is not known whether today's job is done: {error}"
            );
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

fn periods_containing(moment: SystemTime) -> Result<Vec<Occurrence>, OccurrenceError> {
    UNITS
        .iter()
        .map(|(unit, _)| Calendar::local(*unit)?.containing(moment))
        .collect()
}

/// Returns the periods in which the job has completed, each with the name of its unit.
pub(crate) fn done(periods: &[CurrentPeriod]) -> impl Iterator<Item = (&str, &Occurrence)> {
    let done = periods.iter().filter(|period| period.is_done == Some(true));
    done.map(|period| (period.unit, &period.occurrence))
}

/// Returns a JSON array with an object for each period.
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
