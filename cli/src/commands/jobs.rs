//! `quorlock jobs`: lists the jobs that `run --once-per` has recorded, or forgets one of them.

use std::fmt::Write as _;
use std::time::SystemTime;

use quorlock::Redlock;
use quorlock::cli::{RedlockExt, causes};
use ratatui::text::Span;
use serde_json::{Value, json};

use crate::args::Jobs;
use crate::connect::nodes::{self, have_quorums, observe_nodes};
use crate::exit::{self, Failure};
use crate::output::event::{Event, EventLevel};
use crate::output::format::counted;
use crate::output::report::{Report, escape_control_characters};
use crate::output::{out, scanning};
use crate::survey::job_text::{self, host_words, period_words, why_uncertain};
use crate::survey::jobs::{self, Job, JobState};

const HEADINGS: [&str; 7] = ["JOB", "STATE", "EXIT", "PER", "LAST RUN", "LAST SUCCESS", "HOST"];
/// A wider cell shifts only its own row, so that one long name does not make every row wrap.
const MAX_COLUMN_WIDTH: usize = 40;
const NO_VALUE: &str = "-";

pub(crate) async fn jobs(arguments: Jobs, report: &Report) -> Result<u8, Failure> {
    let redlock = observe_nodes(&arguments.inspected, arguments.forget.as_deref()).await?;
    match &arguments.forget {
        Some(resource) => forget(&redlock, resource, report).await,
        None => list(&redlock, &arguments.pattern, report).await,
    }
}

async fn list(redlock: &Redlock, pattern: &str, report: &Report) -> Result<u8, Failure> {
    let mut listing = redlock.job_records(pattern);
    let mut found = Vec::new();
    scanning::show(report, async {
        while listing.next().await.is_some() {}
        jobs::read_found(&mut listing, &mut found).await;
    })
    .await;
    if report.is_json() {
        for job in &found {
            if !out::print_one(report, || job.document(), String::new)? {
                return Ok(exit::OK);
            }
        }
    } else if !found.is_empty() {
        out::print(report, || Value::Null, || table(&found))?;
    }

    let faults = Vec::from_iter(listing.faults());
    let mut forgetful = nodes::forgetful(redlock);
    forgetful.retain(|(node, _)| faults.iter().all(|(faulty, _)| *faulty != node));
    nodes::warn_of_lost_keys(redlock, &forgetful, report);
    let is_complete = found.iter().all(|job| !job.0.is_uncertain)
        && have_quorums(&redlock.partitions(), |node| {
            faults.iter().all(|(faulty, _)| **faulty != node.name)
                && forgetful.iter().all(|(forgetful, _)| *forgetful != node.name)
        });
    let causes = causes(faults.iter().map(|(node, fault)| (&***node, *fault)));
    if !is_complete {
        // If the scans have failed, their causes already name the permission.
        let uncertain = found.iter().find(|job| job.0.is_uncertain && faults.is_empty());
        let why = uncertain.map_or_else(|| "too few nodes could be read".to_owned(), why_uncertain);
        let what = format!("{causes}{why}, so jobs and their last runs may be missing");
        return Err(Failure::new(exit::NO_QUORUM, what));
    }
    if !faults.is_empty() {
        report.event(&Event::Log {
            weight: EventLevel::Warning,
            text: &format!("{causes}so only a quorum of the nodes was read"),
        });
    }
    if found.is_empty() && !report.is_json() {
        let answer = format!(
            "no job matches '{pattern}' under the key prefix '{}'\n\
             Only `run --once-per` records its runs. For a job of the library, try \
             `quorlock show NAME`.\n",
            redlock.prefix_of_keys()
        );
        out::print(report, || Value::Null, || answer)?;
    }
    Ok(exit::OK)
}

fn table(jobs: &[Job]) -> String {
    let mut rows = vec![HEADINGS.map(str::to_owned)];
    rows.extend(jobs.iter().map(row));
    let width = |cell: &str| Span::raw(cell).width();
    let widths: [usize; HEADINGS.len()] = std::array::from_fn(|column| {
        let widths = rows.iter().map(|row| width(&row[column]));
        widths
            .filter(|width| *width <= MAX_COLUMN_WIDTH)
            .max()
            .unwrap_or(0)
    });
    let mut text = String::new();
    for [cells @ .., last] in &rows {
        for (cell, column_width) in cells.iter().zip(widths) {
            let padding = column_width.saturating_sub(width(cell)) + 2;
            let _ = write!(text, "{cell}{:padding$}", "");
        }
        let _ = writeln!(text, "{last}");
    }
    text
}

fn row(job: &Job) -> [String; HEADINGS.len()] {
    let run = job.last_run();
    // In these states, the code would be the 0 of an earlier period, which looks like this period's success.
    let has_exit_code = !matches!(
        job.state(),
        JobState::NotStarted | JobState::Attempted | JobState::Unknown
    );
    let cells = [
        Some(job.0.resource.to_string()),
        Some(job_text::state(job)),
        job.last_exit_code()
            .filter(|_| has_exit_code)
            .map(|code| code.to_string()),
        job.0.recurrence.as_ref().map(period_words),
        run.map(|run| ago(run.started)),
        match job.unrecorded_success() {
            // A mark tells the period of a success, but not its time.
            Some(period) => Some(format!("for {period}")),
            None => job.last_success().map(ago),
        },
        run.map(host_words),
    ];
    cells.map(|cell| escape_control_characters(cell.as_deref().unwrap_or(NO_VALUE)))
}

/// Says roughly how long ago a moment was. Unlike a time of day, that means the same for jobs of all time zones.
fn ago(moment: SystemTime) -> String {
    match moment.elapsed().unwrap_or_default().as_secs() {
        seconds @ ..120 => format!("{seconds}s ago"),
        seconds @ ..7_200 => format!("{}m ago", seconds / 60),
        seconds @ ..172_800 => format!("{}h ago", seconds / 3_600),
        seconds => format!("{}d ago", seconds / 86_400),
    }
}

async fn forget(redlock: &Redlock, resource: &str, report: &Report) -> Result<u8, Failure> {
    let votes = redlock.forget_job(resource).await.map_err(Failure::usage)?;
    let (deleted, nodes) = (votes.yes(), votes.iter().count());
    let faults = votes
        .iter()
        .filter_map(|vote| Some((&*vote.node, vote.answer.as_ref()?.as_ref().err()?)));
    let causes = causes(faults);
    let deletions = format!("record deleted on {deleted} of {}", counted(nodes, "node"));
    let (outcome, code, summary) = if !causes.is_empty() {
        let advice =
            "a record that is left on any node still lists the job: run this again when all nodes answer";
        (
            "unclear",
            exit::NO_QUORUM,
            format!("{deletions}; {causes}{advice}"),
        )
    } else if deleted == 0 {
        let summary = "no node has a record of this job; `quorlock jobs` lists the names";
        ("no_record", exit::NO_RECORD, summary.to_owned())
    } else {
        ("forgotten", exit::OK, deletions)
    };
    out::print(
        report,
        || json!({"resource": resource, "outcome": outcome, "deleted": deleted, "nodes": nodes}),
        // The text leaves the name out, because a misplaced secret may stand in its place.
        || escape_control_characters(&summary) + "\n",
    )?;
    Ok(code)
}
