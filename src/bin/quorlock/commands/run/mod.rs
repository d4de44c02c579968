//! `quorlock run`: runs a command under a lock.

mod latecomers;
pub(crate) mod once;

use std::time::Duration;

use quorlock::testbed::Testbed;
use quorlock::{Lease, Occurrence, Redlock, ReleaseOutcome};

use crate::args::Run;
use crate::args::variables::PERIOD;
use crate::connect::locking;
use crate::connect::nodes::{self, CLEAN_UP, clean_up};
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::holding::acquire::acquire;
use crate::holding::release::report_release;
use crate::holding::supervise::{Outcome, Times, start, supervise};
use crate::output::event::Event;
use crate::output::report::Report;
use crate::process::command;
use crate::process::reaper::Reaper;
use crate::process::signals::Signals;
use once::Due;

/// As [`CLEAN_UP`], after a release that a quorum has confirmed, or a loss.
const TIDY_UP: Duration = Duration::from_millis(300);

pub(crate) async fn run(arguments: Run, report: &Report) -> Result<End, Failure> {
    let times = Times::new(
        arguments.lock.times.ttl,
        arguments.job.kill_after,
        arguments.max_hold,
    )?;
    command::look_for(&arguments.job.command)?;
    locking::check(&arguments.resource, &arguments.lock)?;
    let (min_hold, ttl) = (arguments.min_hold, arguments.lock.times.ttl);
    if min_hold > ttl {
        return Err(Failure::usage(format!(
            "--min-hold {min} is longer than --ttl {}, so a crash would end the lock earlier: use --ttl {min}, and a \
             --guard-window of at least {min} for all clients of these nodes",
            humantime::format_duration(ttl),
            min = humantime::format_duration(min_hold),
        )));
    }
    let due = Due::now(&arguments.once, report)?;
    let due = due.as_ref();
    if due.is_some() && (arguments.lock.shared || arguments.lock.permits.is_some()) {
        return Err(Failure::usage(
            "--once-per and --once-for need the lock alone, or several runs would do the work: leave out --shared and --permits",
        ));
    }
    let mut signals = Signals::for_command()?;
    if !arguments.testbed {
        let urls = nodes::urls(&arguments.nodes)?;
        return with_nodes(&arguments, &urls, times, due, &mut signals, report).await;
    }
    let work = async |testbed: &Testbed, signals: &mut Signals| {
        with_nodes(&arguments, &testbed.urls(), times, due, signals, report).await
    };
    nodes::with_testbed(Testbed::builder(), &mut signals, work).await
}

async fn with_nodes(
    arguments: &Run,
    urls: &[String],
    times: Times,
    due: Option<&Due>,
    signals: &mut Signals,
    report: &Report,
) -> Result<End, Failure> {
    let redlock = match signals.or(connect(arguments, urls, due.is_some())).await {
        Ok(redlock) => redlock?,
        Err(signal) => return Ok(End::by(signal)),
    };
    locking::check_window(
        redlock.guard_window(),
        &arguments.lock.times,
        redlock.has_restart_guard(),
        report,
    );
    let late = latecomers::of(&redlock);
    // The reaper gets ready while the lock is being acquired.
    let reaper = Reaper::start(times.kill_after)?;
    let lease = match signals.or(lock(arguments, &redlock, report)).await {
        Ok(Ok(lease)) => lease,
        Ok(Err(failure)) => {
            clean_up(&redlock, CLEAN_UP).await;
            return Err(locking::not_acquired(failure, &arguments.lock));
        }
        Err(signal) => {
            clean_up(&redlock, CLEAN_UP).await;
            return Ok(End::by(signal));
        }
    };
    let (times, reaper) = match times.fitted(reaper, &lease, arguments.job.kill_after, arguments.max_hold) {
        Ok(fitted) => fitted,
        Err(failure) => {
            drop(lease);
            clean_up(&redlock, CLEAN_UP).await;
            return Err(failure);
        }
    };
    let spreading = latecomers::give_lock(&redlock, lease.handle(), late);
    let held = Held {
        arguments,
        urls,
        lease: &lease,
        times,
        report,
    };
    let mut has_run = false;
    let command = async |signals: &mut Signals| {
        let outcome = held
            .run_command(due.map(|due| &due.occurrence), reaper, signals)
            .await;
        has_run = outcome.is_ok();
        outcome
    };
    let outcome = match due {
        None => command(signals).await,
        Some(due) => {
            let skipped = arguments.lock.conflict_exit_code;
            due.run((&lease, times), skipped, signals, report, command).await
        }
    };
    let lost = match &outcome {
        Ok(outcome) => matches!(outcome, Outcome::Lost { .. }),
        Err(failure) => failure.code == exit::LOST,
    };
    drop(spreading);
    if matches!(outcome, Ok(Outcome::Lost { is_stopped: false })) {
        // The command is still running, so the remaining keys keep the next one out for as long as they can.
        let _ = lease.detach();
        clean_up(&redlock, TIDY_UP).await;
        return Ok(End::Code(exit::LOST));
    }
    let handle = lease.handle();
    let released = lease.release().await;
    // A loss has been reported already.
    let mut taken_over = Ok(());
    if !lost {
        taken_over = report_release(&handle, &released, report);
    }
    let enough = match released {
        ReleaseOutcome::Released => TIDY_UP,
        _ if lost => TIDY_UP,
        _ => CLEAN_UP,
    };
    clean_up(&redlock, enough).await;
    if has_run {
        taken_over?;
    }
    Ok(match outcome? {
        Outcome::Lost { .. } => End::Code(exit::LOST),
        // A signal may have come after the command's end.
        Outcome::Ended(end) => signals.interrupt().map_or(end, End::by),
    })
}

async fn connect(arguments: &Run, urls: &[String], is_once: bool) -> Result<Redlock, Failure> {
    let mut builder = locking::builder(
        &arguments.nodes,
        urls,
        &arguments.resource,
        &arguments.lock,
        command::client_name("run", &arguments.job.command),
    )?;
    if arguments.testbed {
        // No lock was ever held on a testbed of this run.
        builder = builder.restart_guard(false);
    }
    if let Some(max_hold) = arguments.max_hold {
        builder = builder.max_hold(max_hold);
    }
    if let Some(grace) = latecomers::grace(arguments, is_once) {
        builder = builder.connect_grace(grace);
    }
    builder
        .connect()
        .await
        .map_err(|error| nodes::not_connected(&error))
}

async fn lock(arguments: &Run, redlock: &Redlock, report: &Report) -> Result<Lease, Failure> {
    let request = locking::request(redlock, &arguments.resource, &arguments.lock);
    let lease = acquire(redlock, &arguments.resource, request, &arguments.lock, report).await?;
    report.event(&Event::Acquired { lease: &lease });
    Ok(lease)
}

/// A lock that is held for a command.
#[derive(Clone, Copy)]
struct Held<'a> {
    arguments: &'a Run,
    urls: &'a [String],
    lease: &'a Lease,
    times: Times,
    report: &'a Report,
}

impl Held<'_> {
    /// Runs the command.
    async fn run_command(
        &self,
        occurrence: Option<&Occurrence>,
        reaper: Reaper,
        signals: &mut Signals,
    ) -> Result<Outcome, Failure> {
        let (arguments, lease) = (self.arguments, self.lease);
        let period = occurrence.map(Occurrence::to_string);
        let mut environment = vec![(PERIOD, period.as_deref())];
        let urls = self.urls.join(",");
        if arguments.testbed {
            environment.extend(nodes::testbed_variables(&urls));
        }
        let mut job = start(&arguments.job, &environment, lease, self.times, reaper).await?;
        // Set after the start: a command that was not run needs no minimum hold. The lease's TTL is in whole milliseconds.
        let least = arguments.min_hold.min(lease.ttl());
        lease.min_hold(least).map_err(Failure::usage)?;
        self.report.event(&Event::Started { pid: job.pid() });
        Ok(supervise(&mut job, lease, self.times, signals, self.report).await)
    }
}
