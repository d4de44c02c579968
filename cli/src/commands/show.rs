//! `quorlock show`: shows the holder and the waiters of one lock, the lock's key on each node, and what became of its scheduled job.

use std::time::{Duration, SystemTime};

use futures_util::stream::{self, StreamExt};
use quorlock::cli::{InspectionExt, Recurrence, RedlockExt};
use quorlock::{Inspection, LockStatus, Redlock, Waiter};
use tokio::time::timeout;

use crate::args::Show;
use crate::connect::nodes::{self, observe_nodes};
use crate::exit::{self, Failure};
use crate::output::format::{hours_or_days, utc};
use crate::output::report::Report;
use crate::output::{holder, out, scanning};
use crate::survey::dead_holders::DeadHolders;
use crate::survey::jobs::Job;
use crate::survey::lock_text::{require_known_format, text_below, warn_of_outsiders};
use crate::survey::periods::{self, CurrentPeriod};
use crate::survey::{job_text, marks};

/// How many waiters are looked up at once.
const CONCURRENT_LOOKUPS: usize = 64;
/// How long all lookups may take, unless the connect timeout is longer. Beside a hung node, each anonymous waiter takes a second.
const LOOKUPS_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn show(arguments: Show, report: &Report) -> Result<u8, Failure> {
    let redlock = observe_nodes(&arguments.inspected, Some(&arguments.resource)).await?;
    let (lock, job, current_periods) = tokio::join!(
        redlock.inspect(&arguments.resource),
        redlock.job(&arguments.resource),
        periods::read(&redlock, &arguments.resource)
    );
    let mut lock = lock.map_err(Failure::usage)?;
    let job = job.map_err(Failure::usage)?.map(Job);
    let mut remarks = Vec::new();
    if report.is_json() {
        let limit = LOOKUPS_TIMEOUT.max(arguments.inspected.existing.nodes.connect_timeout);
        identify_all(&redlock, &mut lock.waiters, limit).await;
    } else {
        let mut dead_holders = DeadHolders::new(&redlock, arguments.inspected.guard_window);
        if let Some(finding) = dead_holders.finding(&lock).await {
            remarks = vec![finding, dead_holders.advice()];
        }
    }
    let current_periods = current_periods?;
    nodes::warn_of_lost_keys(&redlock, &nodes::forgetful(&redlock), report);
    if lock.is_holder_count_uncertain() {
        warn_of_outsiders(&redlock, report);
    }
    let mut document = holder::lock_document(&lock);
    document["periods"] = periods::document(&current_periods);
    document["job"] = job.as_ref().map(Job::document).into();
    let mut text = text(&lock, job.as_ref(), &current_periods, &remarks);
    let mut node_marks = Vec::new();
    if arguments.marks {
        node_marks = scanning::show(report, redlock.marks(&arguments.resource))
            .await
            .map_err(Failure::usage)?;
        document["marks"] = marks::document(&node_marks);
        text += &marks::text(&node_marks);
    }
    out::print(report, || document, || text)?;
    require_known_format(&lock)?;
    marks::require_all_listed(&node_marks)?;
    Ok(match lock.status {
        LockStatus::Held | LockStatus::Free | LockStatus::Partial => exit::OK,
        _ => exit::NO_QUORUM,
    })
}

/// Returns the lock as text. If a scheduled job uses the lock, the first line is about that job.
/// `remarks` are lines to print below the lock's own.
fn text(
    lock: &Inspection,
    job: Option<&Job>,
    current_periods: &[CurrentPeriod],
    remarks: &[String],
) -> String {
    let recurrence = job.and_then(|job| job.0.recurrence.as_ref());
    let mut parts = Vec::from_iter(job.map(job_text::line));
    if lock.status == LockStatus::Held && job.is_some_and(|job| !job.is_done() && !job.0.is_running) {
        parts.push("the lock is held".to_owned());
    }
    parts.extend(other_marks(lock, recurrence, current_periods));
    if parts.is_empty() {
        return text_below(lock, &holder::brief_line(lock, false), remarks);
    }
    let mut schedule = recurrence.map(|recurrence| format!("schedule: {}", job_text::schedule(recurrence)));
    if let Some(pause) = job.and_then(|job| job.0.record.as_ref()?.overdue_after) {
        let pause = hours_or_days(pause);
        schedule = schedule.map(|schedule| format!("{schedule}; overdue after {pause} without a success"));
    }
    let mut lines = Vec::from_iter(schedule);
    lines.push(format!("lock: {}", holder::brief_line(lock, true)));
    lines.extend_from_slice(remarks);
    text_below(lock, &parts.join("; "), &lines)
}

/// Says what the marks tell of other kinds of period than the job's own, in this host's time zone.
fn other_marks(
    lock: &Inspection,
    recurrence: Option<&Recurrence>,
    current_periods: &[CurrentPeriod],
) -> Vec<String> {
    let own_kind = recurrence.map(Recurrence::kind);
    let mut parts = Vec::new();
    if let Some(end) = lock.done_until()
        && end > SystemTime::now()
        && !matches!(recurrence, Some(Recurrence::Fixed(_)))
    {
        parts.push(format!("done until {}", utc(end)));
    }
    let others = periods::done(current_periods).filter(|(unit, _)| own_kind.as_deref() != Some(unit));
    parts.extend(others.map(|(_, period)| format!("done for {period}")));
    parts
}

/// Looks up the descriptions that an inspection leaves out.
async fn identify_all(redlock: &Redlock, waiters: &mut [Waiter], limit: Duration) {
    let lookups = stream::iter(waiters).for_each_concurrent(CONCURRENT_LOOKUPS, async |waiter| {
        waiter.client = redlock.identify(waiter.client.clone()).await;
    });
    let _ = timeout(limit, lookups).await;
}
