//! `run --once-per` and `--once-for`: runs a command unless its occurrence is done, and reports the outcome.

use std::time::{Duration, SystemTime};

use quorlock::typed;
use quorlock::{Calendar, Doubt, Lease, Occurrence, Period, PeriodError, Standing};
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use crate::args::{Once, Per};
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::holding::supervise::{Outcome, Times, still_held};
use crate::output::event::{Event, Weight};
use crate::output::report::Report;
use crate::process::signals::Signals;

/// The pause before another try to mark an occurrence.
const MARK_AGAIN: Duration = Duration::from_millis(200);
/// How long marking is retried.
const MARK_WITHIN: Duration = Duration::from_secs(10);
/// The default of `--remember`.
const REMEMBER: Duration = Duration::from_secs(7 * 24 * 3_600);
/// The seconds of a month and a year in a duration.
const MONTH: u64 = 2_630_016;
const YEAR: u64 = 31_557_600;

/// The occurrence that a run was started for.
pub(crate) struct Due {
    pub(crate) occurrence: Occurrence,
    started: SystemTime,
}

impl Due {
    /// Returns the occurrence of this run. A period goes by this host's clock: the one that also starts its scheduled commands.
    pub(crate) fn now(once: &Once, report: &Report) -> Result<Option<Due>, Failure> {
        let started = SystemTime::now();
        let occurrence = match (once.once_per, &once.once_for) {
            (Some(_), Some(_)) => return Err(Failure::usage("use either --once-per or --once-for")),
            (None, None) if once.attempts.is_some() => {
                return Err(Failure::usage("--attempts needs --once-per or --once-for"));
            }
            (Some(Per::Length(_)), _) if once.tz.is_some() => {
                return Err(Failure::usage(
                    "--tz needs --once-per day, week, month or year: a length is counted in UTC",
                ));
            }
            (None, _) if once.tz.is_some() => {
                return Err(Failure::usage("--tz needs --once-per day, week, month or year"));
            }
            (_, None) if once.remember.is_some() => {
                return Err(Failure::usage("--remember needs --once-for"));
            }
            (None, None) => return Ok(None),
            (None, Some(key)) => Occurrence::named(key, once.remember.unwrap_or(REMEMBER)),
            (Some(Per::Length(length)), None) => Ok(period(started, length, report)?.into()),
            (Some(Per::Calendar(unit)), None) => match &once.tz {
                Some(zone) => Calendar::new(unit, typed::bare(zone)),
                None => Ok(Calendar::local(unit).map_err(|error| Failure::usage(format!("TZ: {error}")))?),
            }
            .and_then(|calendar| calendar.containing(started)),
        };
        let mut occurrence = occurrence.map_err(Failure::usage)?;
        if let Some(most) = once.attempts {
            occurrence = occurrence.attempts(most);
        }
        Ok(Some(Due { occurrence, started }))
    }

    /// Runs `command` unless the occurrence is done, and marks it as done when the command has ended with 0. `skipped` is the code
    /// that the user chose for a command that is not run.
    pub(crate) async fn run(
        &self,
        (lease, times): (&Lease, Times),
        skipped: Option<u8>,
        signals: &mut Signals,
        report: &Report,
        command: impl AsyncFnOnce(&mut Signals) -> Result<Outcome, Failure>,
    ) -> Result<Outcome, Failure> {
        let (resource, occurrence) = (lease.resource(), &self.occurrence);
        let standing = match signals.or(self.begin(lease, report)).await {
            Ok(standing) => standing,
            Err(signal) => return Ok(Outcome::Ended(End::by(signal))),
        };
        still_held(lease, times).await?;
        let standing = standing.map_err(|error| {
            let what =
                format!("it is not known whether {resource} is done, so the command was not run: {error}");
            Failure::new(exit::NO_QUORUM, what)
        })?;
        let attempts_left = match standing {
            Standing::Open { attempts_left } => attempts_left,
            Standing::Done => {
                report.event(&Event::Done { resource, occurrence });
                return Ok(Outcome::Ended(End::Code(skipped.unwrap_or(exit::OK))));
            }
            Standing::NoAttemptLeft => {
                let what = format!(
                    "the command was not run: {resource} has had all its attempts for {occurrence}, and none is known to have \
                     succeeded. To try again, raise --attempts"
                );
                return Err(Failure::new(skipped.unwrap_or(exit::HELD), what));
            }
        };
        let outcome = command(signals).await;
        let has_succeeded = matches!(outcome, Ok(Outcome::Ended(End::Code(exit::OK))));
        // A command that was told to end, and ends with 0, may have left work undone.
        if !has_succeeded || signals.told_to_end() {
            report.event(&Event::NotDone {
                resource,
                occurrence,
                attempts_left,
                is_unnoticed: has_succeeded || matches!(outcome, Ok(Outcome::Ended(End::Caught(exit::OK)))),
            });
            return outcome;
        }
        let signal = self.mark(lease, signals, report).await;
        signal.map_or(outcome, |signal| Ok(Outcome::Ended(End::by(signal))))
    }

    /// Asks whether the command is to run, and warns of each doubt about its period.
    async fn begin(&self, lease: &Lease, report: &Report) -> Result<Standing, PeriodError> {
        let (resource, occurrence) = (lease.resource(), &self.occurrence);
        let standing = lease.begin(occurrence).await?;
        for doubt in lease.doubts(occurrence, self.started, standing).await {
            let what = match doubt {
                Doubt::NearTheEnd => "was skipped as done for",
                Doubt::StartedEarly => "was skipped for",
                _ if standing == Standing::Done => "was skipped as done for",
                _ => "counts for",
            };
            warn(
                &format!("this run of {resource} {what} {occurrence}, but {doubt}"),
                report,
            );
        }
        Ok(standing)
    }

    /// Marks the occurrence as done. Retries for some seconds, until the lease ends or a signal tells this process to end. If it gives
    /// up, reports the first error, which tells the most, and returns any pending INT or QUIT.
    async fn mark(&self, lease: &Lease, signals: &mut Signals, report: &Report) -> Option<Signal> {
        let (begin, mut first) = (Instant::now(), None);
        loop {
            let why = lease.finish(&self.occurrence).await.err()?;
            let why = first.get_or_insert(why);
            sleep(MARK_AGAIN).await;
            if signals.told_to_end() || !lease.is_held() || begin.elapsed() > MARK_WITHIN {
                report.event(&Event::NotMarked {
                    resource: lease.resource(),
                    occurrence: &self.occurrence,
                    why,
                });
                return signals.interrupt();
            }
        }
    }
}

fn period(now: SystemTime, length: Duration, report: &Report) -> Result<Period, Failure> {
    let (shown, seconds) = (humantime::format_duration(length), length.as_secs());
    let is_many = |unit: u64| seconds > 0 && seconds % unit == 0;
    let advice = match (is_many(YEAR), is_many(MONTH)) {
        (true, _) => ". For the years of the calendar, use --once-per year",
        (_, true) => ". For the months of the calendar, use --once-per month",
        _ => "",
    };
    let period = Period::containing(now, length).ok_or_else(|| {
        Failure::usage(format!(
            "--once-per {shown} is out of bounds: whole seconds, from 1s to 365days{advice}"
        ))
    })?;
    if is_many(MONTH) {
        let text = &format!(
            "--once-per {shown} counts months of 30.44 days from 1970, so a monthly job misses some of its runs{advice}"
        );
        warn(text, report);
    }
    Ok(period)
}

/// Warns also under `-q`: a run may be lost.
fn warn(text: &str, report: &Report) {
    let weight = Weight::Warning;
    report.print(&Event::Log { weight, text });
}
