//! `quorlock run`: acquires a lock, runs a child command while renewing the lease, and releases the lock.
//!
//! * `once.rs`: skips the command if it has already succeeded for this period or key (`--once-per`, `--once-for`).
//! * `latecomers.rs`: handles nodes that are slow to connect.

mod latecomers;
pub(crate) mod once;

use std::time::Duration;

use quorlock::cli::BuilderExt;
use quorlock::testbed::Testbed;
use quorlock::{Lease, Occurrence, Redlock};

use crate::args::Run;
use crate::args::variables::PERIOD;
use crate::connect::locking;
use crate::connect::nodes::{self, CLEAN_UP_TIMEOUT, clean_up};
use crate::connect::password_files::LateFiles;
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::holding::acquire::acquire;
use crate::holding::ending::Subcommand;
use crate::holding::release::{Releaser, SHORT_CLEAN_UP_TIMEOUT};
use crate::holding::supervise::{Outcome, Supervision, start};
use crate::holding::times::{LONGER_WINDOW_ADVICE, Times};
use crate::output::event::Event;
use crate::output::format::one_word;
use crate::output::report::Report;
use crate::process::command;
use crate::process::reaper::Reaper;
use crate::process::signals::Signals;
use crate::process::systemd::{Phase, Systemd};
use once::ScheduledRun;

/// A long `--min-hold` is usually meant as a cool-down, which needs no long TTL.
const COOL_DOWN_ADVICE: &str = "For a cool-down, use --once-for with --remember instead";

pub(crate) async fn run(arguments: Run, late_files: &LateFiles, report: &Report) -> Result<End, Failure> {
    let times = Times::new(
        arguments.lock.times.ttl,
        arguments.job.kill_after,
        arguments.max_hold,
    )?;
    command::check_exists(&arguments.job.command)?;
    locking::check(&arguments.resource, &arguments.lock)?;
    let min_hold = arguments.min_hold;
    let ttl = arguments.lock.times.ttl;
    if min_hold > ttl {
        return Err(Failure::usage(format!(
            "--min-hold {min} is longer than --ttl {}, so a crash would end the lock earlier: use --ttl {min}. \
             {COOL_DOWN_ADVICE}",
            humantime::format_duration(ttl),
            min = one_word(min_hold),
        )));
    }
    let scheduled = ScheduledRun::now(&arguments.once, arguments.lock.name.as_deref(), report)?;
    let scheduled = scheduled.as_ref();
    if scheduled.is_some() && (arguments.lock.shared || arguments.lock.permits.is_some()) {
        return Err(Failure::usage(
            "--once-per and --once-for need an exclusive lock, or several runs would do the work: leave out --shared and --permits",
        ));
    }
    let mut signals = Signals::for_command()?;
    let on_nodes = async |urls: &[String], signals: &mut Signals| {
        let systemd = Systemd::start(false, late_files.obstacles());
        let end = with_nodes(&arguments, urls, times, scheduled, &systemd, signals, report).await;
        let is_success = matches!(end, Ok(End::Code(exit::OK)) | Err(Failure { code: exit::OK, .. }));
        systemd.finish(is_success).await;
        end
    };
    if !arguments.testbed {
        return on_nodes(&nodes::urls(&arguments.nodes)?, &mut signals).await;
    }
    nodes::with_testbed(
        Testbed::builder().key_prefix(&arguments.lock.key_prefix),
        &mut signals,
        async |testbed: &Testbed, signals: &mut Signals| on_nodes(&testbed.urls(), signals).await,
    )
    .await
}

/// Connects to the nodes at `urls`, acquires the lock, runs the child command, and releases the lock.
async fn with_nodes(
    arguments: &Run,
    urls: &[String],
    times: Times,
    scheduled: Option<&ScheduledRun>,
    systemd: &Systemd,
    signals: &mut Signals,
    report: &Report,
) -> Result<End, Failure> {
    let redlock = match signals.or(connect(arguments, urls, scheduled.is_some())).await {
        Ok(redlock) => redlock?,
        Err(signal) => return Ok(End::by(signal)),
    };
    let times = match locking::window_below_ttl(&redlock, &arguments.lock.times) {
        None => times,
        Some(window) => match shortened_times(arguments, window) {
            Ok(times) => times,
            Err(failure) => {
                clean_up(&redlock, CLEAN_UP_TIMEOUT).await;
                return Err(failure);
            }
        },
    };
    let late = latecomers::of(&redlock);
    // Start the reaper now, so that its start-up overlaps with the acquire.
    let reaper = Reaper::start(times.kill_after)?;
    let lease = match signals.or(lock(arguments, &redlock, scheduled, report)).await {
        Ok(Ok(Some(lease))) => lease,
        Ok(Ok(None)) => {
            clean_up(&redlock, CLEAN_UP_TIMEOUT).await;
            return Ok(End::Code(arguments.lock.conflict_exit_code.unwrap_or(exit::OK)));
        }
        Ok(Err(failure)) => {
            clean_up(&redlock, CLEAN_UP_TIMEOUT).await;
            return Err(locking::not_acquired(failure, &arguments.lock));
        }
        Err(signal) => {
            clean_up(&redlock, CLEAN_UP_TIMEOUT).await;
            return Ok(End::by(signal));
        }
    };
    let (times, reaper) = match times.fitted(reaper, &lease, arguments.job.kill_after, arguments.max_hold) {
        Ok(fitted) => fitted,
        Err(failure) => {
            drop(lease);
            clean_up(&redlock, CLEAN_UP_TIMEOUT).await;
            return Err(failure);
        }
    };
    let spreading = latecomers::give_lock(&redlock, lease.handle(), late);
    let held = HeldLock {
        arguments,
        urls,
        lease: &lease,
        times,
        systemd,
        report,
    };
    let mut has_run = false;
    let command = async |signals: &mut Signals| {
        let outcome = held
            .run_command(scheduled.map(|scheduled| &scheduled.occurrence), reaper, signals)
            .await;
        systemd.enter(Phase::Busy);
        has_run = outcome.is_ok();
        outcome
    };
    let (outcome, recorder) = match scheduled {
        None => (command(signals).await, None),
        Some(scheduled) => {
            let skip_code = arguments.lock.conflict_exit_code;
            scheduled
                .run(&lease, times, skip_code, signals, report, command)
                .await
        }
    };
    let is_lost = match &outcome {
        Ok(outcome) => matches!(outcome, Outcome::Lost { .. }),
        Err(failure) => failure.code == exit::LOST,
    };
    drop(spreading);
    if matches!(
        outcome,
        Ok(Outcome::Lost {
            is_stopped: false,
            ..
        })
    ) {
        // The child command could not be killed. Leave the remaining keys on the nodes, where they help to block the
        // next holder until they expire.
        let _ = lease.try_detach();
        clean_up(&redlock, SHORT_CLEAN_UP_TIMEOUT).await;
        return Ok(End::Code(exit::LOST));
    }
    let handle = lease.handle();
    let mut releaser = Releaser::new(&redlock, report);
    let taken_over = releaser.release(&handle, lease.release(), is_lost, signals).await;
    if let Some(recorder) = recorder {
        recorder.repeat_if_unconfirmed();
    }
    releaser.clean_up().await;
    // A takeover by another client matters only if the command ran, because only then could their work overlap.
    if has_run {
        taken_over?;
    }
    Ok(match outcome? {
        Outcome::Lost { .. } => End::Code(exit::LOST),
        // SIGINT or SIGQUIT may have arrived after the child command exited. The signal then takes precedence over the
        // exit code.
        Outcome::Ended(end) => signals.interrupt().map_or(end, End::by),
    })
}

/// Returns the times for a lease that is shortened to the guard `window`. Fails if an option needs the full TTL.
fn shortened_times(arguments: &Run, window: Duration) -> Result<Times, Failure> {
    if arguments.min_hold > window {
        return Err(Failure::usage(format!(
            "--min-hold {} is longer than the guard window of {}: {LONGER_WINDOW_ADVICE}. {COOL_DOWN_ADVICE}",
            humantime::format_duration(arguments.min_hold),
            humantime::format_duration(window),
        )));
    }
    Times::shortened_to(window, arguments.job.kill_after, arguments.max_hold)
}

async fn connect(arguments: &Run, urls: &[String], is_once: bool) -> Result<Redlock, Failure> {
    let mut builder = locking::builder(
        &arguments.nodes,
        urls,
        &arguments.resource,
        &arguments.lock,
        command::client_name("run", &arguments.job.command),
    )?
    .short_keys();
    if arguments.testbed {
        // These temporary servers were started for this run and cannot have lost any locks, so skip the restart guard.
        builder = builder.restart_guard(false);
    }
    if let Some(max_hold) = arguments.max_hold {
        builder = builder.max_hold(max_hold);
    }
    let redlock = nodes::connect(builder, latecomers::grace(arguments, is_once)).await?;
    if is_once {
        latecomers::wait_for_marks(&redlock, arguments).await;
    }
    Ok(redlock)
}

/// Acquires the lock. Returns `None` if the lock is held, but the scheduled job is done and needs no lock.
async fn lock(
    arguments: &Run,
    redlock: &Redlock,
    scheduled: Option<&ScheduledRun>,
    report: &Report,
) -> Result<Option<Lease>, Failure> {
    let resource = &arguments.resource;
    let request = locking::request(redlock, resource, &arguments.lock);
    let failure = match acquire(redlock, resource, request.clone(), &arguments.lock, report).await {
        Ok(lease) => {
            report.event(&Event::Acquired { lease: &lease });
            return Ok(Some(lease));
        }
        Err(failure) => failure,
    };
    if failure.code == exit::HELD
        && let Some(scheduled) = scheduled
        && scheduled.skip_if_done(&request, resource, report).await
    {
        return Ok(None);
    }
    Err(failure)
}

/// An acquired lock, with everything needed to run the child command under it.
#[derive(Clone, Copy)]
struct HeldLock<'a> {
    arguments: &'a Run,
    urls: &'a [String],
    lease: &'a Lease,
    times: Times,
    systemd: &'a Systemd,
    report: &'a Report,
}

impl HeldLock<'_> {
    /// Starts the child command, and supervises it until it exits or the lease is lost.
    async fn run_command(
        &self,
        occurrence: Option<&Occurrence>,
        reaper: Reaper,
        signals: &mut Signals,
    ) -> Result<Outcome, Failure> {
        let arguments = self.arguments;
        let lease = self.lease;
        let period = occurrence.map(Occurrence::to_string);
        let mut environment = vec![(PERIOD, period.as_deref())];
        let urls = self.urls.join(",");
        if arguments.testbed {
            environment.extend(nodes::testbed_variables(&urls));
        }
        let mut job = start(
            &arguments.job,
            &environment,
            lease,
            self.times,
            reaper,
            self.systemd,
        )
        .await?;
        // Apply `--min-hold` only after the command has started, so that the lock is released immediately if the
        // command is skipped or fails to start. Cap it at the lease's TTL, which is rounded to whole milliseconds.
        let min_hold = arguments.min_hold.min(lease.ttl());
        lease.min_hold(min_hold).map_err(Failure::usage)?;
        self.report.event(&Event::Started { pid: job.pid() });
        let supervision = Supervision {
            subcommand: Subcommand::Run,
            supervised: &arguments.job,
            options: &arguments.lock.times,
            lease,
            times: self.times,
            systemd: self.systemd,
            report: self.report,
        };
        Ok(supervision.run(&mut job, signals, || {}).await)
    }
}
