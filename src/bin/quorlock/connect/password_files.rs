//! Reports password files that are missing or empty at the start.
//!
//! An agent may be about to write such a file, so the subcommand waits for it as for a node that is down. The file is a usage error
//! only if that wait fails.

use std::path::{Path, PathBuf};

use quorlock::CredentialsProvider;

use crate::args::Command;
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::output::event::{Event, EventLevel};
use crate::output::report::Report;

/// The password files that could not be used at the start.
pub(crate) struct LateFiles {
    /// Each file, with the option that names it.
    files: Vec<(&'static str, PathBuf)>,
    /// How the subcommand ends without a quorum, unless it fails. `None` if it passes on a child process's exit code.
    end_in_outage: Option<End>,
}

impl LateFiles {
    /// Finds the files, and warns of each.
    pub(crate) fn find(command: &Command, report: &Report) -> LateFiles {
        let mut files = Vec::new();
        for (option, file) in needed_files(command) {
            if let Err(reason) = CredentialsProvider::check_file(file) {
                report.event(&Event::Log {
                    weight: EventLevel::Warning,
                    text: &format!("{option} cannot be used yet: {reason}; waiting for the file"),
                });
                files.push((option, file.to_owned()));
            }
        }
        let end_in_outage = match command {
            Command::Run(_) | Command::Lead(_) => None,
            Command::Top(_) => Some(End::Code(exit::OK)),
            _ => Some(End::Code(exit::NO_QUORUM)),
        };
        LateFiles { files, end_in_outage }
    }

    /// Turns a subcommand's lack of a quorum into a usage error, if one of the files still cannot be used.
    pub(crate) fn explain(&self, result: Result<End, Failure>) -> Result<End, Failure> {
        let is_outage = match &result {
            Ok(end) => self.end_in_outage.as_ref() == Some(end),
            Err(failure) => failure.code == exit::NO_QUORUM,
        };
        if is_outage {
            for (option, file) in &self.files {
                CredentialsProvider::check_file(file)
                    .map_err(|reason| Failure::usage(format!("{option} cannot be used: {reason}")))?;
            }
        }
        result
    }
}

fn needed_files(command: &Command) -> Vec<(&'static str, &Path)> {
    let nodes = match command {
        Command::Bench(bench) if bench.testbed.is_none() => Some(&bench.nodes),
        other => other.guarded_nodes(),
    };
    let Some(nodes) = nodes else {
        return Vec::new();
    };
    let has_sentinels = nodes
        .node
        .iter()
        .any(|list| list.to_lowercase().contains("-sentinel://"));
    let mut files = Vec::new();
    if let Some(file) = nodes.password_file.as_deref() {
        files.push(("--password-file", file));
    }
    if has_sentinels && let Some(file) = nodes.sentinel_password_file.as_deref() {
        files.push(("--sentinel-password-file", file));
    }
    files
}
