//! The implementations of the subcommands. No subcommand imports another: shared code lives outside this directory.
//!
//! Each file or directory is named after its subcommand, with these exceptions:
//!
//! * `break_lock.rs`: `break`, which is a Rust keyword.
//! * `detached.rs`: `acquire`, `extend` and `release`.
//! * `manual.rs`: `completions` and `man`.

mod bench;
mod break_lock;
mod detached;
mod doctor;
mod exporter;
mod hold;
mod init;
mod jobs;
mod lead;
mod leader;
mod locks;
mod manual;
mod members;
mod run;
mod show;
mod status;
mod testbed;
pub(crate) mod top;
mod wait;
mod window;

use std::time::Duration;

use futures_util::{FutureExt, TryFutureExt};
use quorlock::cli::BuilderExt;

use crate::args::{Acquire, Command, Hold, Release, Run, Wait};
use crate::connect::password_files::LateFiles;
use crate::connect::{locking, nodes};
use crate::exit::Failure;
use crate::exit::end::{End, exit_as_pid_1_on};
use crate::holding::release::retry_time;
use crate::output::report::Report;
use crate::process::signals::{END, is_ignored};

/// The library's default TTL. `wait` has no `--ttl`, so this one decides when an outage ends "forever".
const LIBRARY_DEFAULT_TTL: Duration = Duration::from_secs(30);

/// Runs a subcommand, and returns how the process should terminate.
pub(crate) async fn execute(
    command: Command,
    late_files: &LateFiles,
    report: &Report,
) -> Result<End, Failure> {
    if !handles_signals(&command) {
        exit_as_pid_1_on(END.into_iter().filter(|signal| !is_ignored(*signal)))?;
    }
    // Boxed, so that the compiler does not optimise all subcommands as one function.
    let subcommand = match command {
        Command::Run(run) => run::run(run, late_files, report).boxed_local(),
        Command::Lead(lead) => lead::lead(lead, late_files, report).boxed_local(),
        Command::Leader(leader) => leader::leader(leader, report).map_ok(End::Code).boxed_local(),
        Command::Hold(hold) => hold::hold(hold, report).boxed_local(),
        Command::Acquire(acquire) => detached::acquire(acquire, report).boxed_local(),
        Command::Extend(extend) => detached::extend(extend, report).boxed_local(),
        Command::Release(release) => detached::release(release.handle, report).boxed_local(),
        Command::Wait(wait) => wait::wait(wait, report).map_ok(End::Code).boxed_local(),
        Command::Status(status) => status::status(status, report).map_ok(End::Code).boxed_local(),
        Command::Doctor(doctor) => doctor::doctor(doctor, report).map_ok(End::Code).boxed_local(),
        Command::Init(init) => init::init(init, report).map_ok(End::Code).boxed_local(),
        Command::Window(window) => window::window(window, report).map_ok(End::Code).boxed_local(),
        Command::Members(members) => members::members(members, report).map_ok(End::Code).boxed_local(),
        Command::Show(show) => show::show(show, report).map_ok(End::Code).boxed_local(),
        Command::Locks(locks) => locks::locks(locks, report).map_ok(End::Code).boxed_local(),
        Command::Jobs(jobs) => jobs::jobs(jobs, report).map_ok(End::Code).boxed_local(),
        Command::Break(arguments) => break_lock::break_lock(arguments, report)
            .map_ok(End::Code)
            .boxed_local(),
        Command::Exporter(exporter) => exporter::exporter(exporter, report).boxed_local(),
        Command::Top(top) => top::top(top, report).boxed_local(),
        Command::Bench(bench) => bench::bench(bench, report).boxed_local(),
        Command::Testbed(testbed) => testbed::testbed(testbed, report).boxed_local(),
        Command::Completions(completions) => return manual::completions(&completions).map(End::Code),
        Command::Man(man) => return manual::man(&man).map(End::Code),
    };
    subcommand.await
}

/// Returns whether the subcommand listens for the termination signals before its first wait.
fn handles_signals(command: &Command) -> bool {
    match command {
        Command::Run(_)
        | Command::Lead(_)
        | Command::Hold(_)
        | Command::Acquire(_)
        | Command::Exporter(_)
        | Command::Top(_)
        | Command::Bench(_)
        | Command::Testbed(_) => true,
        Command::Leader(leader) => leader.watch,
        _ => false,
    }
}

/// Returns how long the subcommand waits for a quorum, unless the connect timeout is longer. `None` if the
/// subcommand outlasts any outage.
pub(crate) fn tolerated_outage(command: &Command, report: &Report) -> Result<Option<Duration>, Failure> {
    Ok(Some(match command {
        Command::Lead(_) | Command::Exporter(_) => return Ok(None),
        Command::Leader(leader) if leader.watch => return Ok(None),
        Command::Top(_) if top::is_interactive(report) => return Ok(None),
        Command::Run(Run { nodes, lock, .. })
        | Command::Hold(Hold { nodes, lock, .. })
        | Command::Acquire(Acquire { nodes, lock, .. }) => {
            locking::tolerated_outage(&nodes::builder(nodes, &nodes::urls(nodes)?)?, lock)
        }
        Command::Wait(wait) if !wait.no_wait => match wait.wait {
            Wait::Within(limit) => limit,
            Wait::Forever => nodes::builder_for(&wait.inspected.existing)?.outage_limit(LIBRARY_DEFAULT_TTL),
        },
        Command::Release(Release { handle }) if !handle.is_connect_timeout_given => {
            retry_time(handle.lease()?.ttl())
        }
        _ => Duration::ZERO,
    }))
}
