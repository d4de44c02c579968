//! `run --once-per` and `--once-for`: runs a scheduled job only once across all hosts.
//!
//! While holding the lock, this module checks the nodes for the occurrence's completion mark. If there is no mark, it runs the
//! command, and writes the mark when the command exits with 0. A run that finds the lock held reads the mark without the lock.
//! With `--once-per`, the start and the end of the command also go into the job's record, which only operators read.

use std::time::{Duration, SystemTime};

use quorlock::cli::{self, Recurrence, RunEnd, RunRecorder, typed};
use quorlock::{Calendar, Doubt, Lease, LockRequest, Occurrence, Period, PeriodError, Standing};
use rustix::process::Signal;
use rustix::system::uname;

use crate::args::{Once, Per};
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::holding::supervise::{Outcome, still_held};
use crate::holding::times::Times;
use crate::output::event::{Event, EventLevel};
use crate::output::format::hours_or_days;
use crate::output::report::Report;
use crate::process::signals::Signals;

/// The maximum length of the key of `--once-for`.
const MAX_KEY_BYTES: usize = 200;
/// The default of `--remember`.
const DEFAULT_REMEMBER: Duration = Duration::from_hours(7 * 24);
/// The maximum of `--overdue-after`, which lengthens the life of the job's record.
const MAX_OVERDUE_AFTER: Duration = Duration::from_hours(3_650 * 24);
/// The length of "1month" in a parsed duration: 30.44 days.
const SECONDS_PER_MONTH: u64 = 2_630_016;
/// The length of "1year" in a parsed duration: 365.25 days.
const SECONDS_PER_YEAR: u64 = 31_557_600;

/// Rejects a key of `--once-for` that the library would accept, but that is probably a mistake in a script or a template.
fn check_key(key: &str) -> Result<(), Failure> {
    let problem = if key.len() > MAX_KEY_BYTES {
        "is longer than 200 bytes"
    } else if key.trim() != key || key.contains(char::is_control) {
        "has a control character, or leading or trailing white space"
    } else if key.starts_with('$') || ["$(", "${", "{{"].iter().any(|open| key.contains(open)) {
        "looks like a variable that was not expanded, and would be the same for every run"
    } else {
        return Ok(());
    };
    Err(Failure::usage(format!("the key of --once-for {problem}")))
}

/// Rejects an `--overdue-after` that is out of bounds. A value below the period was probably meant as a grace
/// time, and would make a healthy job overdue in each period.
fn check_overdue_after(overdue_after: Duration, period: Duration) -> Result<(), Failure> {
    if overdue_after < period {
        return Err(Failure::usage(format!(
            "--overdue-after is shorter than the job's period, which can last {period}. It counts from the \
             last success, so give the longest time between two runs plus a margin, such as 27h for a daily job",
            period = hours_or_days(period),
        )));
    }
    if overdue_after > MAX_OVERDUE_AFTER {
        let limit = hours_or_days(MAX_OVERDUE_AFTER);
        return Err(Failure::usage(format!(
            "--overdue-after is too long: use at most {limit}"
        )));
    }
    Ok(())
}

/// One run of a scheduled job: its occurrence, and the time at which this process started it.
pub(crate) struct ScheduledRun {
    pub(crate) occurrence: Occurrence,
    started: SystemTime,
    /// `None` with `--once-for`, whose runs are not recorded, because their locks can have countless names.
    recurrence: Option<Recurrence>,
    overdue_after: Option<Duration>,
    /// The `--name` that the user has given.
    name: Option<String>,
}

/// What the holder of a scheduled job's lock does.
enum Decision {
    Run { attempts_left: Option<u8> },
    Skip(End),
}

impl ScheduledRun {
    /// Validates the options, and determines the occurrence that this run is for. Returns `None` without `--once-per` or
    /// `--once-for`.
    ///
    /// The period is determined by this host's clock, because the host's scheduler uses the same clock to start the job.
    pub(crate) fn now(
        once: &Once,
        name: Option<&str>,
        report: &Report,
    ) -> Result<Option<ScheduledRun>, Failure> {
        let started = SystemTime::now();
        let mut recurrence = None;
        let occurrence = match (once.once_per, &once.once_for) {
            (Some(_), Some(_)) => return Err(Failure::usage("use either --once-per or --once-for")),
            (None, None) if once.attempts.is_some() => {
                return Err(Failure::usage("--attempts needs --once-per or --once-for"));
            }
            (Some(Per::Length(_)), _) if once.tz.is_some() => {
                return Err(Failure::usage(
                    "--tz needs --once-per day, week, month or year: periods of a fixed length are always in UTC",
                ));
            }
            (None, _) if once.tz.is_some() => {
                return Err(Failure::usage("--tz needs --once-per day, week, month or year"));
            }
            (None, _) if once.overdue_after.is_some() => {
                return Err(Failure::usage(
                    "--overdue-after needs --once-per, because only such jobs are recorded",
                ));
            }
            (_, None) if once.remember.is_some() => {
                return Err(Failure::usage("--remember needs --once-for"));
            }
            (None, None) => return Ok(None),
            (None, Some(key)) => {
                check_key(key)?;
                Occurrence::named(key, once.remember.unwrap_or(DEFAULT_REMEMBER))
            }
            (Some(Per::Length(length)), None) => {
                recurrence = Some(Recurrence::Fixed(length));
                Ok(fixed_period(started, length, report)?.into())
            }
            (Some(Per::Calendar(unit)), None) => {
                let calendar = match &once.tz {
                    Some(zone) => Calendar::new(unit, typed::bare(zone))
                        .map_err(|error| Failure::usage(format!("--tz: {error}")))?,
                    None => Calendar::local(unit).map_err(|error| Failure::usage(format!("TZ: {error}")))?,
                };
                recurrence = Some(Recurrence::Calendar(calendar.clone()));
                calendar.containing(started)
            }
        };
        let mut occurrence = occurrence.map_err(Failure::usage)?;
        if let Some(max_attempts) = once.attempts {
            occurrence = occurrence.attempts(max_attempts);
        }
        if let (Some(overdue_after), Some(recurrence)) = (once.overdue_after, &recurrence) {
            check_overdue_after(overdue_after, recurrence.length())?;
        }
        Ok(Some(ScheduledRun {
            occurrence,
            started,
            recurrence,
            overdue_after: once.overdue_after,
            name: name.filter(|name| !name.is_empty()).map(str::to_owned),
        }))
    }

    /// Runs `command` unless the job has already succeeded for this occurrence. If the command exits with 0, writes the
    /// completion mark. `skip_code` is the exit code for a skipped command (`--conflict-exit-code`).
    ///
    /// Also returns the recorder of a run that was recorded.
    pub(crate) async fn run(
        &self,
        lease: &Lease,
        times: Times,
        skip_code: Option<u8>,
        signals: &mut Signals,
        report: &Report,
        command: impl AsyncFnOnce(&mut Signals) -> Result<Outcome, Failure>,
    ) -> (Result<Outcome, Failure>, Option<RunRecorder>) {
        let attempts_left = match self.decide(lease, times, skip_code, signals, report).await {
            Ok(Decision::Run { attempts_left }) => attempts_left,
            Ok(Decision::Skip(end)) => return (Ok(Outcome::Ended(end)), None),
            Err(failure) => return (Err(failure), None),
        };
        let mut recorder = self.recurrence.clone().map(|recurrence| {
            let host = uname().nodename().to_string_lossy().into_owned();
            RunRecorder::start(
                lease,
                host,
                self.name.clone(),
                recurrence,
                self.overdue_after,
                self.occurrence.clone(),
                self.started,
            )
        });
        let mut outcome = command(signals).await;
        let has_succeeded = matches!(outcome, Ok(Outcome::Ended(End::Code(exit::OK))));
        // A command that received a termination signal may exit with 0 without finishing its work, so it is not marked
        // as done.
        let end = if !has_succeeded || signals.has_termination_signal() {
            report.event(&Event::NotDone {
                resource: lease.resource(),
                occurrence: &self.occurrence,
                attempts_left,
                is_unnoticed: has_succeeded || matches!(outcome, Ok(Outcome::Ended(End::Caught(exit::OK)))),
            });
            unsuccessful_end(&outcome)
        } else {
            if let Some(signal) = self.write_mark(lease, signals, report).await {
                outcome = Ok(Outcome::Ended(End::by(signal)));
            }
            RunEnd::Succeeded
        };
        if let Some(recorder) = &mut recorder {
            recorder.end(end);
        }
        (outcome, recorder)
    }

    /// Decides whether this process runs the command. Fails if the nodes do not tell, or if no attempt is left.
    async fn decide(
        &self,
        lease: &Lease,
        times: Times,
        skip_code: Option<u8>,
        signals: &mut Signals,
        report: &Report,
    ) -> Result<Decision, Failure> {
        let resource = lease.resource();
        let occurrence = &self.occurrence;
        let standing = match signals.or(self.begin(lease, report)).await {
            Ok(standing) => standing,
            Err(signal) => return Ok(Decision::Skip(End::by(signal))),
        };
        still_held(lease, times).await?;
        let standing = standing.map_err(|error| {
            if matches!(error, PeriodError::ClockAhead { .. }) {
                let what = format!("{resource} was not run for {occurrence}: {error}");
                return Failure::new(exit::MISCONFIGURED, what);
            }
            let what =
                format!("it is not known whether {resource} is done, so the command was not run: {error}");
            Failure::new(exit::NO_QUORUM, what)
        })?;
        match standing {
            Standing::Open { attempts_left } => Ok(Decision::Run { attempts_left }),
            Standing::Done => {
                report.event(&Event::Done { resource, occurrence });
                Ok(Decision::Skip(End::Code(skip_code.unwrap_or(exit::OK))))
            }
            Standing::NoAttemptLeft => {
                let what = format!(
                    "the command was not run: {resource} has had all its attempts for {occurrence}, and none is known to have \
                     succeeded. To try again, raise --attempts"
                );
                Err(Failure::new(skip_code.unwrap_or(exit::HELD), what))
            }
        }
    }

    /// Asks the nodes whether the job still needs to run for this occurrence. Warns if this run may have been assigned to the
    /// wrong period, for example because of clock skew or a different time zone.
    async fn begin(&self, lease: &Lease, report: &Report) -> Result<Standing, PeriodError> {
        let standing = cli::begin_with_retries(lease, &self.occurrence).await?;
        let doubts = lease.doubts(&self.occurrence, self.started, standing).await;
        self.warn_of(doubts, lease.resource(), standing, report);
        Ok(standing)
    }

    /// For a run that has found the lock held. Returns whether the job is known to be done, and if so, reports that it is skipped.
    pub(crate) async fn skip_if_done(&self, request: &LockRequest, resource: &str, report: &Report) -> bool {
        let occurrence = &self.occurrence;
        let Some(doubts) = cli::done_without_lock(request, occurrence, self.started).await else {
            return false;
        };
        self.warn_of(doubts, resource, Standing::Done, report);
        report.event(&Event::Done { resource, occurrence });
        true
    }

    fn warn_of(&self, doubts: Vec<Doubt>, resource: &str, standing: Standing, report: &Report) {
        let occurrence = &self.occurrence;
        for doubt in doubts {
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
    }

    /// Writes the completion mark. A termination signal ends the retries.
    ///
    /// On giving up, reports the error, and returns a pending SIGINT or SIGQUIT if there is one. Returns `None` on success.
    async fn write_mark(&self, lease: &Lease, signals: &mut Signals, report: &Report) -> Option<Signal> {
        let should_stop = || signals.has_termination_signal();
        let error = cli::finish_with_retries(lease, &self.occurrence, should_stop)
            .await
            .err()?;
        report.event(&Event::NotMarked {
            resource: lease.resource(),
            occurrence: &self.occurrence,
            why: &error,
        });
        signals.interrupt()
    }
}

/// Returns how the job's record describes a run that does not count as done.
fn unsuccessful_end(outcome: &Result<Outcome, Failure>) -> RunEnd {
    match outcome {
        Ok(Outcome::Lost {
            is_time_limit: true, ..
        }) => RunEnd::TimeLimit,
        Ok(Outcome::Lost { .. }) | Err(Failure { code: exit::LOST, .. }) => RunEnd::Lost,
        Ok(Outcome::Ended(End::Code(code) | End::Caught(code))) | Err(Failure { code, .. }) => {
            RunEnd::Exited(*code)
        }
        Ok(Outcome::Ended(End::Interrupt { signal, .. })) => RunEnd::Exited(exit::by_signal(signal.as_raw())),
    }
}

/// Returns the fixed-length period that contains `now`. Warns if `length` was probably meant as calendar months.
fn fixed_period(now: SystemTime, length: Duration, report: &Report) -> Result<Period, Failure> {
    let shown = humantime::format_duration(length);
    let seconds = length.as_secs();
    let is_whole_years = seconds > 0 && seconds.is_multiple_of(SECONDS_PER_YEAR);
    let is_whole_months = seconds > 0 && seconds.is_multiple_of(SECONDS_PER_MONTH);
    let advice = if is_whole_years {
        ". For the years of the calendar, use --once-per year"
    } else if is_whole_months {
        ". For the months of the calendar, use --once-per month"
    } else {
        ""
    };
    let period = Period::containing(now, length).ok_or_else(|| {
        Failure::usage(format!(
            "--once-per {shown} is out of bounds: whole seconds, from 1s to 365days{advice}"
        ))
    })?;
    if is_whole_months {
        let text = &format!(
            "--once-per {shown} counts months of 30.44 days from 1970, so a monthly job misses some of its runs{advice}"
        );
        warn(text, report);
    }
    Ok(period)
}

/// Prints a warning even with `--quiet`, because the problem can make a scheduled job miss a run.
fn warn(text: &str, report: &Report) {
    let weight = EventLevel::Warning;
    report.print(&Event::Log { weight, text });
}
