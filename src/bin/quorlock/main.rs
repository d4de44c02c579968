//! `quorlock`: runs a command under a lock on a quorum of Redis masters. Each folder imports only those below it.
//!
//! | folder | job |
//! |---|---|
//! | `commands/` | one file or folder for each command |
//! | `holding/` | takes a lock, and runs a command while it is held |
//! | `survey/` | the states of nodes, locks and elections, for operators |
//! | `settings/` | options from variables and from the configuration file |
//! | `connect/` | turns options into a manager |
//! | `process/` | the child process, its signals and its terminal |
//! | `output/` | results, events and the log |
//! | `args/` | the command line |
//! | `exit/` | exit codes, and the end of this process |

mod args;
mod commands;
mod connect;
mod exit;
mod holding;
mod output;
mod process;
mod settings;
mod survey;

use std::io::{IsTerminal, stderr};
use std::process::ExitCode;

use args::{Arguments, Command};
use exit::Failure;
use exit::end::End;
use output::log;
use output::report::Report;
use process::{reaper, signals, suspension, witness};
use settings::layers::{Given, without_variables};
use settings::usage;

fn main() -> ExitCode {
    let words: Vec<_> = std::env::args_os().collect();
    if let Some(grace) = reaper::requested(&words) {
        return reaper::run(grace);
    }
    if let Some(code) = witness::run_if_requested(&words) {
        return code;
    }
    let given = match Given::parse(words.clone()) {
        Ok(given) => given,
        Err(error) => return usage::end(error, &words, &without_variables()),
    };
    signals::unblock();
    if matches!(
        given.arguments.command,
        Command::Run(_) | Command::Lead(_) | Command::Hold(_) | Command::Acquire(_) | Command::Testbed(_)
    ) {
        suspension::block();
    }
    let report = Report::start(&given.arguments.output);
    let end = match given
        .complete(&report)
        .and_then(|arguments| work(arguments, &report))
    {
        Ok(end) => end,
        Err(failure) => {
            report.failure(&failure);
            End::Code(failure.code)
        }
    };
    report.flush();
    end.exit()
}

fn work(arguments: Arguments, report: &Report) -> Result<End, Failure> {
    let log_would_disturb = matches!(arguments.command, Command::Top(_))
        && commands::top::has_screen(report)
        && stderr().is_terminal();
    if !log_would_disturb {
        log::start(report, &arguments.output, arguments.command.shows_settings())?;
    }
    connect::guard::warn_if_off(&arguments.command, report);
    // One thread starts quickly, and a signal that stops this process takes effect where it is raised.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::system("start the runtime", &error))?;
    let end = runtime.block_on(commands::execute(arguments.command, report));
    // A DNS lookup in flight must not delay the exit.
    runtime.shutdown_background();
    end
}
