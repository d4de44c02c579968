//! Decides what has become of a scheduled job, from its record and its completion marks.
//!
//! A mark wins over a record that disagrees with it, because only the marks decide whether a job runs, and
//! because the library does a job without recording that.

use std::time::{Duration, SystemTime};

use quorlock::cli::{self, JobRecord, Recurrence, RunEnd, ScheduledJob};
use quorlock::{Locks, Occurrence};
use serde_json::{Value, json};

use crate::exit;
use crate::output::format::{millis, time};

/// The default of `--overdue-after`, in periods.
const OVERDUE_PERIODS: u32 = 2;

/// What has become of a job. A failure counts until the next run, also in a later period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JobState {
    Done,
    Running,
    Failed,
    /// The command got a signal, and exited with 0.
    Interrupted,
    /// The lease was lost, or `--max-hold` has ended it.
    Lost,
    /// The run has begun, and has lost its lock without reporting an end.
    Unreported,
    /// A mark counts attempts for this period, but no run is recorded for it.
    Attempted,
    /// The run has succeeded, but its mark is missing, so the job can run again.
    NotMarked,
    NotStarted,
    Unknown,
}

impl JobState {
    /// Returns the state's name in JSON.
    pub(crate) fn name(self) -> &'static str {
        match self {
            JobState::Done => "done",
            JobState::Running => "running",
            JobState::Failed => "failed",
            JobState::Interrupted => "interrupted",
            JobState::Lost => "lease_lost",
            JobState::Unreported => "no_end_reported",
            JobState::Attempted => "attempted",
            JobState::NotMarked => "not_marked",
            JobState::NotStarted => "not_started",
            JobState::Unknown => "unknown",
        }
    }
}

/// A scheduled job, with the conclusions from what the nodes know.
#[derive(Clone)]
pub(crate) struct Job(pub(crate) ScheduledJob);

impl Job {
    pub(crate) fn state(&self) -> JobState {
        let job = &self.0;
        if self.is_done() {
            return JobState::Done;
        }
        match self.last_run().map(|run| run.end.map(|(_, end)| end)) {
            Some(None) if job.is_running => JobState::Running,
            Some(None) if job.is_uncertain => JobState::Unknown,
            Some(None) => JobState::Unreported,
            Some(Some(RunEnd::Exited(exit::OK))) => JobState::Interrupted,
            Some(Some(RunEnd::Exited(_))) => JobState::Failed,
            Some(Some(RunEnd::Lost | RunEnd::TimeLimit)) => JobState::Lost,
            _ if job.is_uncertain || job.period.is_none() => JobState::Unknown,
            Some(_) if self.is_last_run_current() => JobState::NotMarked,
            _ if job.attempts > 0 => JobState::Attempted,
            _ => JobState::NotStarted,
        }
    }

    /// Returns whether a mark says that the current period is done.
    pub(crate) fn is_done(&self) -> bool {
        self.0.period.is_some() && self.0.marked_done == self.0.period
    }

    /// Returns whether the last run has not succeeded.
    pub(crate) fn has_failed(&self) -> bool {
        use JobState::{Failed, Interrupted, Lost, Unreported};
        matches!(self.state(), Failed | Interrupted | Lost | Unreported)
    }

    pub(crate) fn is_overdue(&self) -> bool {
        self.0.record.as_ref().is_some_and(|record| {
            let since = self.last_success().unwrap_or(record.first_start);
            since.elapsed().unwrap_or_default() > overdue_after(record)
        })
    }

    /// Returns how long the job may go without a success. `None` without a record.
    pub(crate) fn overdue_after(&self) -> Option<Duration> {
        self.0.record.as_ref().map(overdue_after)
    }

    /// Returns whether the period is not done, and a run with the last run's `--attempts` would not start.
    pub(crate) fn is_out_of_attempts(&self) -> bool {
        let limit = self.0.record.as_ref().and_then(|record| record.max_attempts);
        limit.is_some_and(|limit| self.0.attempts >= limit.get()) && !self.is_done()
    }

    /// Returns the recorded run, unless a mark shows that another run has succeeded since.
    pub(crate) fn last_run(&self) -> Option<&JobRecord> {
        self.0
            .record
            .as_ref()
            .filter(|_| !self.has_succeeded_since_record())
    }

    /// Returns whether the recorded run counts for the current period.
    pub(crate) fn is_last_run_current(&self) -> bool {
        let recorded = self.0.record.as_ref().map(|record| record.period.to_string());
        recorded.is_some() && recorded == self.0.period.as_ref().map(Occurrence::to_string)
    }

    /// Returns whether a mark tells of a success that is newer than the recorded run.
    fn has_succeeded_since_record(&self) -> bool {
        let Some(done) = &self.0.marked_done else {
            return false;
        };
        self.0.record.as_ref().is_none_or(|record| {
            if record.period.to_string() == done.to_string() {
                !matches!(record.end, Some((_, RunEnd::Succeeded)))
            } else {
                done.start() > record.period.start()
            }
        })
    }

    /// Returns the period of the last success, if only a mark tells of that success.
    pub(crate) fn unrecorded_success(&self) -> Option<&Occurrence> {
        let done = self.0.marked_done.as_ref();
        done.filter(|period| period.start() > self.recorded_success())
    }

    /// Returns when the job last succeeded. A mark has no time, so its success counts from the start of its
    /// period. A bound from the recorded run would be closer, but would fall when the next run replaces it.
    pub(crate) fn last_success(&self) -> Option<SystemTime> {
        let marked = self.0.marked_done.as_ref().and_then(Occurrence::start);
        self.recorded_success().max(marked)
    }

    fn recorded_success(&self) -> Option<SystemTime> {
        self.0.record.as_ref()?.last_success
    }

    /// Returns the exit code of the last run. `None` if that run has not reported an end.
    pub(crate) fn last_exit_code(&self) -> Option<u8> {
        if self.has_succeeded_since_record() {
            return Some(exit::OK);
        }
        exit_code(self.0.record.as_ref()?)
    }

    /// Returns the JSON object for the job.
    pub(crate) fn document(&self) -> Value {
        let job = &self.0;
        let (record, recurrence) = (job.record.as_ref(), job.recurrence.as_ref());
        let is_known = self.is_done() || job.period.is_some() && !job.is_uncertain;
        json!({
            "resource": &*job.resource, "state": self.state().name(), "is_overdue": self.is_overdue(),
            "overdue_after_ms": self.overdue_after().map(millis),
            "once_per": recurrence.map(Recurrence::kind), "zone": recurrence.map(zone_name),
            "period_ms": recurrence.map(|recurrence| millis(recurrence.length())),
            "period": job.period.as_ref().map(Occurrence::to_string), "is_done": is_known.then(|| self.is_done()),
            "attempts": job.attempts, "is_out_of_attempts": self.is_out_of_attempts(),
            "last_run": record.map(run_document), "first_start": record.map(|record| time(record.first_start)),
            "last_success": self.last_success().map(time), "is_uncertain": job.is_uncertain,
            "has_unreadable_record": job.has_unreadable_record,
        })
    }
}

fn overdue_after(record: &JobRecord) -> Duration {
    record
        .overdue_after
        .unwrap_or(OVERDUE_PERIODS * record.recurrence.length())
}

/// Returns whether `--max-hold` has ended the run.
pub(crate) fn has_reached_time_limit(run: &JobRecord) -> bool {
    matches!(run.end, Some((_, RunEnd::TimeLimit)))
}

fn run_document(run: &JobRecord) -> Value {
    let outcome = run.end.map(|(_, end)| match end {
        RunEnd::Succeeded => "succeeded",
        RunEnd::Exited(exit::OK) => "interrupted",
        RunEnd::Exited(_) => "failed",
        RunEnd::Lost | RunEnd::TimeLimit => "lease_lost",
    });
    json!({
        "host": run.host, "period": run.period.to_string(), "started": time(run.started),
        "ended": run.end.map(|(ended, _)| time(ended)), "outcome": outcome, "exit_code": exit_code(run),
        "max_attempts": run.max_attempts, "name": run.name,
        "has_reached_time_limit": has_reached_time_limit(run),
    })
}

fn exit_code(run: &JobRecord) -> Option<u8> {
    run.end.map(|(_, end)| match end {
        RunEnd::Succeeded => exit::OK,
        RunEnd::Exited(code) => code,
        RunEnd::Lost | RunEnd::TimeLimit => exit::LOST,
    })
}

/// Returns the name of the job's time zone, or else its offset, as in `UTC+05:30`.
pub(crate) fn zone_name(recurrence: &Recurrence) -> String {
    let zone = recurrence.zone();
    match zone.iana_name() {
        Some(name) => name.to_owned(),
        None => {
            let now = jiff::Timestamp::now().to_zoned_datetime(zone);
            now.strftime("UTC%:z").to_string()
        }
    }
}

/// Appends the jobs that `listing` has come across, and then sorts `jobs`: failed ones first, then overdue and
/// unknown ones, each by name. If a call is dropped, the next one continues.
pub(crate) async fn read_found(listing: &mut Locks, jobs: &mut Vec<Job>) {
    while let Some(found) = cli::next_jobs(listing).await {
        jobs.extend(found.into_iter().map(Job));
    }
    jobs.sort_by_cached_key(|job| {
        let is_known = job.state() != JobState::Unknown;
        (
            !job.has_failed(),
            !job.is_overdue(),
            is_known,
            job.0.resource.clone(),
        )
    });
}
