//! Years of scheduled jobs on a simulated clock: each period has one run.

use std::error::Error;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use jiff::civil::{Date, Weekday, date};
use jiff::{Span, ToSpan};
use quorlock::testbed::Testbed;
use quorlock::{Calendar, CalendarUnit, Redlock};

/// With the hour of each job: at 18:00 in Chicago it is midnight in UTC, 02:00 is skipped or repeated in Berlin and on Lord Howe
/// Island (by half an hour), and so is midnight in Santiago.
const ZONES: [(&str, i8); 5] = [
    ("America/Chicago", 18),
    ("Europe/Berlin", 2),
    ("Australia/Lord_Howe", 2),
    ("America/Santiago", 0),
    ("Asia/Kathmandu", 23),
];

/// Starts the job on each host on each of its days, and asserts that the first host alone runs it.
async fn schedule(
    hosts: &[Redlock],
    (zone, hour): (&str, i8),
    unit: CalendarUnit,
    days: impl Iterator<Item = Date>,
) -> usize {
    let (calendar, mut periods) = (Calendar::new(unit, zone).unwrap(), 0);
    for day in days {
        let due = SystemTime::try_from(day.at(hour, 0, 0, 0).in_tz(zone).unwrap()).unwrap();
        for (host, late) in hosts.iter().zip([0, 2, 40]) {
            let period = calendar.containing(due + Duration::from_secs(late)).unwrap();
            let lock = host.lock(format!("{zone} {unit:?}")).forever();
            let ran = lock.run_once(period, async |_| Ok::<_, Box<dyn Error>>(())).await;
            assert_eq!(
                ran.unwrap().is_some(),
                late == 0,
                "{zone}, {unit:?} of {day}, {late} s late"
            );
        }
        periods += 1;
    }
    periods
}

/// Returns whether the day is near a change of the zone's clocks, a leap day, or the turn of the year. January has more such days
/// than a job has marks.
fn is_special(day: Date, zone: &str) -> bool {
    let offset = |days: i32| (day + days.days()).in_tz(zone).unwrap().offset();
    offset(-2) != offset(2) || matches!(day.day_of_year(), 1..=10 | 59..=61 | 365..)
}

/// Daily jobs run on the special days of one year, or on all days if the run is thorough or `QUORLOCK_YEARS` sets the years.
#[tokio::test]
async fn each_period_has_one_run() {
    let years = std::env::var("QUORLOCK_YEARS");
    let has_all_days = years.is_ok() || common::is_thorough();
    let years: i64 = years.map_or(1, |years| years.parse().unwrap());
    let testbed = Testbed::builder().nodes(1).arg("appendonly", "no");
    let testbed = common::route::plain(testbed).await;
    let hosts = join_all([(); 3].map(|()| common::connect(&testbed))).await;
    let first = date(2036, 1, 1);
    let every = |from: Date, step: Span| {
        from.series(step)
            .take_while(move |day| *day < first + years.years())
    };
    let sunday = first.nth_weekday(1, Weekday::Sunday).unwrap();
    let jobs = ZONES.iter().flat_map(|zone| {
        [
            (CalendarUnit::Day, every(first, 1.day())),
            (CalendarUnit::Week, every(sunday, 1.week())),
            (CalendarUnit::Month, every(first, 1.month())),
        ]
        .map(|(unit, days)| {
            let is_due =
                move |day: &Date| has_all_days || unit != CalendarUnit::Day || is_special(*day, zone.0);
            schedule(&hosts, *zone, unit, days.filter(is_due))
        })
    });
    let periods: usize = join_all(jobs).await.into_iter().sum();
    let days = if has_all_days { 365 } else { 15 };
    assert!(periods >= 5 * (days + 52 + 12) * years as usize, "{periods}");
    // Each job has a counter and eight marks.
    assert!(common::keys(&testbed.nodes()[0]).await < 15 * 9 + 10);
}
