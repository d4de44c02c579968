//! Says in one line what has become of a scheduled job. Times are in the job's own time zone.

use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use quorlock::cli::{JobRecord, Recurrence, RunEnd};

use super::jobs::{Job, JobState, has_reached_time_limit, zone_name};
use crate::exit;
use crate::output::format::{counted, hours_or_days, utc};

/// Returns the job's line, without its name. The caller must escape it, because it has names of hosts and runs.
pub(crate) fn line(job: &Job) -> String {
    let facts = &job.0;
    let Some(period) = &facts.period else {
        let why = if facts.has_unreadable_record {
            "the job's record has an unknown format".to_owned()
        } else {
            why_uncertain(job)
        };
        return format!("not known to be done: {why}");
    };
    let mut line = match (job.is_done(), &facts.recurrence, period.end()) {
        (true, Some(Recurrence::Fixed(_)), Some(end)) => format!("done until {}", utc(end)),
        (true, ..) => format!("done for {period}"),
        (false, ..) if facts.is_uncertain => format!("not known to be done for {period}"),
        (false, ..) => format!("not done for {period}"),
    };
    let mut parts = if job.is_done() {
        Vec::from_iter(job.last_run().map(|run| run_words(job, run)))
    } else {
        reasons(job)
    };
    if facts.is_uncertain {
        parts.push(format!("{}, so a later run may be missing", why_uncertain(job)));
    }
    if facts.has_unreadable_record {
        parts.push("a node has a record of an unknown format".to_owned());
    }
    if !parts.is_empty() {
        line = format!("{line}: {}", parts.join("; "));
    }
    line
}

/// Returns the job's state in a few words, for a table.
pub(crate) fn state(job: &Job) -> String {
    match job.state() {
        JobState::Running => "running".to_owned(),
        _ if job.is_out_of_attempts() => "no attempt left".to_owned(),
        JobState::NotStarted if job.is_overdue() => "overdue".to_owned(),
        JobState::Lost if job.last_run().is_some_and(has_reached_time_limit) => "time limit".to_owned(),
        state => state.name().replace('_', " "),
    }
}

/// Says why some of the job's facts could not be read.
pub(crate) fn why_uncertain(job: &Job) -> String {
    match &job.0.missing_permission {
        Some(rule) => format!("no permission to read the job's keys: the user needs {rule}"),
        None => "too few nodes could be read".to_owned(),
    }
}

/// Says why the current period is not done, and when the job last succeeded.
fn reasons(job: &Job) -> Vec<String> {
    let (facts, state) = (&job.0, job.state());
    let mut parts = Vec::new();
    if let Some(run) = job.last_run().filter(|_| job.is_last_run_current()) {
        parts.push(run_words(job, run));
    } else {
        if facts.attempts > 0 {
            parts.push(format!("{} begun", counted(facts.attempts, "attempt")));
        } else if facts.record.is_some() {
            parts.push("no start is recorded".to_owned());
        }
        let is_unsuccessful = |run: &&JobRecord| !matches!(run.end, Some((_, RunEnd::Succeeded)));
        if let Some(run) = job.last_run().filter(is_unsuccessful) {
            parts.push(format!("last run, for {}: {}", run.period, run_words(job, run)));
        }
    }
    if state == JobState::NotMarked {
        parts.push("its mark is missing, so the job can run again".to_owned());
        return parts;
    }
    if job.is_out_of_attempts() && state != JobState::Running {
        parts.push("no attempt is left".to_owned());
    }
    if let Some(period) = job.unrecorded_success() {
        parts.push(format!("last success for {period}"));
    } else if let Some(record) = &facts.record {
        parts.push(match record.last_success {
            Some(success) => format!("last success {}", date_and_time(record, success)),
            None => "no success is recorded".to_owned(),
        });
    }
    if job.is_overdue() {
        parts.push("the job is overdue".to_owned());
    }
    parts
}

/// Returns the run's host, and its `--name` if it had one.
pub(crate) fn host_words(run: &JobRecord) -> String {
    match &run.name {
        Some(name) => format!("{} ({name})", run.host),
        None => run.host.clone(),
    }
}

fn run_words(job: &Job, run: &JobRecord) -> String {
    let host = host_words(run);
    let Some((ended, end)) = run.end else {
        let started = recent_time(run, run.started);
        return if job.0.is_running {
            format!("running on {host} since {started}")
        } else {
            format!("started on {host} at {started}, and never reported its end")
        };
    };
    let place = format!("on {host} at {}", recent_time(run, ended));
    match end {
        RunEnd::Succeeded => format!("succeeded {place}"),
        RunEnd::Exited(exit::OK) => format!("interrupted by a signal {place}"),
        RunEnd::Exited(code) => format!("failed {place} with exit code {code}"),
        RunEnd::Lost => format!("lost its lease {place}"),
        RunEnd::TimeLimit => format!("reached its time limit (--max-hold) {place}"),
    }
}

/// Says how often the job is due, and in which time zone.
pub(crate) fn schedule(recurrence: &Recurrence) -> String {
    format!(
        "once per {}, in {}",
        period_words(recurrence),
        zone_name(recurrence)
    )
}

/// Returns the period as `--once-per` takes it.
pub(crate) fn period_words(recurrence: &Recurrence) -> String {
    match recurrence {
        Recurrence::Calendar(_) => recurrence.kind(),
        Recurrence::Fixed(length) => hours_or_days(*length),
    }
}

/// As [`date_and_time`], but leaves out today's date.
fn recent_time(record: &JobRecord, moment: SystemTime) -> String {
    let text = date_and_time(record, moment);
    let today = in_zone(record, SystemTime::now(), "%Y-%m-%d ");
    text.trim_prefix(&today).to_owned()
}

fn date_and_time(record: &JobRecord, moment: SystemTime) -> String {
    if record.recurrence.length() < Duration::from_hours(1) {
        in_zone(record, moment, "%Y-%m-%d %H:%M:%S")
    } else {
        in_zone(record, moment, "%Y-%m-%d %H:%M")
    }
}

fn in_zone(record: &JobRecord, moment: SystemTime, format: &str) -> String {
    // jiff's range ends a day before that of a record.
    let moment = Timestamp::try_from(moment).unwrap_or(Timestamp::MAX);
    let local = record.recurrence.zone().to_datetime(moment);
    local.strftime(format).to_string()
}
