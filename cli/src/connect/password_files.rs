//! Reports password files that are missing or empty at the start, and reads pipes and terminals.
//!
//! An agent may be about to write such a file, so the subcommand waits for it as for a node that is down. The file is a usage error
//! only if that wait fails. A named pipe without a writer counts as such a file.

use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use quorlock::cli;
use tokio::time::{Instant, sleep};

use crate::args::variables::{PASSWORD_FILE, SENTINEL_PASSWORD_FILE};
use crate::args::{Command, Nodes, origins};
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::output::event::{Event, EventLevel};
use crate::output::report::Report;
use crate::process::systemd::Obstacles;

/// How often an unusable file is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How often a named pipe is checked for a writer.
const WRITER_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The password files that could not be used at the start.
#[derive(Clone)]
pub(crate) struct LateFiles {
    /// Each file, with the place that names it.
    files: Vec<(String, PathBuf)>,
    connect_timeout: Duration,
    /// How the subcommand ends without a quorum, unless it fails. `None` if it passes on a child process's exit code.
    end_in_outage: Option<End>,
}

impl LateFiles {
    /// Finds the files, and warns of each. Blocks until pipes and terminals have been read.
    ///
    /// `tolerated_outage` returns how long the subcommand waits for nodes that are down, or `None` if it
    /// never gives up. The first writer of a named pipe has that time to come, or the connect timeout.
    pub(crate) fn find(
        command: &Command,
        tolerated_outage: impl Fn() -> Result<Option<Duration>, Failure>,
        report: &Report,
    ) -> Result<LateFiles, Failure> {
        let nodes = match command {
            Command::Bench(bench) if bench.testbed.is_none() => Some(&bench.nodes),
            other => other.guarded_nodes(),
        };
        let connect_timeout = nodes.map_or(Duration::ZERO, |nodes| nodes.connect_timeout);
        let mut files = Vec::new();
        for (option, file) in nodes.into_iter().flat_map(needed_files) {
            let started = Instant::now();
            read_ahead(&option, file, connect_timeout, report);
            if let Some(text) = &problem(&option, file) {
                let weight = EventLevel::Warning;
                report.event(&Event::Log { weight, text });
                // A writer may take long once it has come, so the wait for it must precede the subcommand's timeout.
                if is_named_pipe(file)
                    && let Some(limit) = tolerated_outage()?
                {
                    wait_for_writer(file, started, connect_timeout);
                    // As in `warn_if_overdue`, `--quiet` must not cause a long, silent wait.
                    if report.is_quiet()
                        && limit > connect_timeout
                        && let Some(text) = &problem(&option, file)
                    {
                        report.print(&Event::Log { weight, text });
                    }
                    wait_for_writer(file, started, limit);
                    check(&option, file)?;
                    read_ahead(&option, file, connect_timeout, report);
                }
                files.push((option, file.to_owned()));
            }
        }
        let end_in_outage = match command {
            Command::Run(_) | Command::Lead(_) => None,
            Command::Top(_) => Some(End::Code(exit::OK)),
            _ => Some(End::Code(exit::NO_QUORUM)),
        };
        Ok(LateFiles {
            files,
            connect_timeout,
            end_in_outage,
        })
    }

    /// Names the files that are overdue, if `--quiet` has hidden the first warning. A mistyped path must not cause a silent wait.
    pub(crate) async fn warn_if_overdue(self, report: Report) {
        if !report.is_quiet() || self.obstacles().next().await.is_none() {
            return;
        }
        // A subcommand that gives up at the connect timeout names the file in its error.
        sleep(CHECK_INTERVAL).await;
        if let Some(text) = &self.problems() {
            let weight = EventLevel::Warning;
            report.print(&Event::Log { weight, text });
        }
    }

    /// Yields each change of the files' problems from the connect timeout on. Ends once all files have been usable.
    pub(crate) fn obstacles(&self) -> Obstacles {
        let started = Instant::now();
        let next_change = move |(files, known): (LateFiles, Option<String>)| async move {
            loop {
                let problems = files.problems();
                if problems != known && started.elapsed() >= files.connect_timeout {
                    return Some((problems.clone(), (files, problems)));
                }
                problems?;
                sleep(CHECK_INTERVAL).await;
            }
        };
        stream::unfold((self.clone(), None), next_change).boxed()
    }

    fn problems(&self) -> Option<String> {
        let problems = Vec::from_iter(
            self.files
                .iter()
                .filter_map(|(option, file)| problem(option, file)),
        );
        (!problems.is_empty()).then(|| problems.join("; "))
    }

    /// Returns whether the subcommand ends like this if it finds no quorum.
    pub(crate) fn is_outage(&self, end: &End) -> bool {
        self.end_in_outage.as_ref() == Some(end)
    }

    /// Turns a subcommand's lack of a quorum into a usage error, if one of the files still cannot be used.
    pub(crate) fn explain(&self, result: Result<End, Failure>) -> Result<End, Failure> {
        let is_outage = match &result {
            Ok(end) => self.is_outage(end),
            Err(failure) => failure.code == exit::NO_QUORUM,
        };
        if is_outage {
            for (option, file) in &self.files {
                check(option, file)?;
            }
        }
        result
    }
}

/// Blocks until the named pipe has had a writer, or until `limit` has passed since `started`.
fn wait_for_writer(pipe: &Path, started: Instant, limit: Duration) {
    while cli::check_password_file(pipe).is_err() && started.elapsed() < limit {
        thread::sleep(WRITER_CHECK_INTERVAL);
    }
}

fn is_named_pipe(file: &Path) -> bool {
    file.metadata().is_ok_and(|file| file.file_type().is_fifo())
}

fn check(option: &str, file: &Path) -> Result<(), Failure> {
    cli::check_password_file(file)
        .map_err(|reason| Failure::usage(format!("{option} cannot be used: {reason}")))
}

/// Reads a pipe or a terminal before any timeout begins, because a person or a password manager may take
/// long.
fn read_ahead(option: &str, file: &Path, warn_after: Duration, report: &Report) {
    if file.is_file() {
        return;
    }
    let (reading, done) = mpsc::channel::<()>();
    let (report, text) = (
        report.clone(),
        format!("still reading {option}: close the pipe, or press Ctrl-D"),
    );
    // If the thread cannot start, only the warning is lost.
    let _ = thread::Builder::new().spawn(move || {
        if done.recv_timeout(warn_after) == Err(RecvTimeoutError::Timeout) {
            let weight = EventLevel::Warning;
            report.print(&Event::Log { weight, text: &text });
        }
    });
    cli::read_password_ahead(file);
    drop(reading);
}

fn problem(option: &str, file: &Path) -> Option<String> {
    let reason = cli::check_password_file(file).err()?;
    Some(format!(
        "{option} cannot be used yet: {reason}; waiting for the file"
    ))
}

fn needed_files(nodes: &Nodes) -> Vec<(String, &Path)> {
    let has_sentinels = nodes
        .node
        .iter()
        .any(|list| list.to_lowercase().contains("-sentinel://"));
    let mut files = Vec::new();
    if let Some(file) = nodes.password_file.as_deref() {
        files.push((origins::of(PASSWORD_FILE), file));
    }
    if has_sentinels && let Some(file) = nodes.sentinel_password_file.as_deref() {
        files.push((origins::of(SENTINEL_PASSWORD_FILE), file));
    }
    files
}
