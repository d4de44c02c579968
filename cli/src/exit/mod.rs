//! The CLI's exit codes, and [`Failure`], the error type that carries an exit code and a message.
//!
//! * `end.rs`: how this process terminates, with an exit code or by a signal.
//! * `help.rs`: the exit code tables in `--help`.

pub(crate) mod end;
pub(crate) mod help;

use std::fmt::Display;

use quorlock::cli::typed;
use serde_json::Value;

pub(crate) const OK: u8 = 0;
/// `quorlock doctor` found problems.
pub(crate) const FINDINGS: u8 = 1;
/// `quorlock leader` found that the election has no leader.
pub(crate) const NO_LEADER: u8 = 1;
/// `quorlock break --mark` found no such mark.
pub(crate) const NO_MARK: u8 = 1;
/// `quorlock jobs --forget` found no such record.
pub(crate) const NO_RECORD: u8 = 1;
/// The command line, an environment variable or the configuration file is invalid.
pub(crate) const USAGE: u8 = 2;
/// Too few nodes are available. `EX_UNAVAILABLE` in `sysexits.h`.
pub(crate) const NO_QUORUM: u8 = 69;
/// The command of `quorlock lead` exited with 0 by itself, but left processes that had to be ended.
/// `EX_SOFTWARE` in `sysexits.h`.
pub(crate) const IN_BACKGROUND: u8 = 70;
/// An operating system call failed. `EX_OSERR` in `sysexits.h`.
pub(crate) const SYSTEM: u8 = 71;
/// Another client holds the lock, so a later retry may succeed. `EX_TEMPFAIL` in `sysexits.h`.
pub(crate) const HELD: u8 = 75;
/// A node or the node list is misconfigured. `EX_CONFIG` in `sysexits.h`.
pub(crate) const MISCONFIGURED: u8 = 78;
/// The lease was lost. This is one above the last code in `sysexits.h`, so it has no conventional meaning to clash
/// with.
pub(crate) const LOST: u8 = 79;
/// The command to run exists, but cannot be executed. Shells use the same code.
pub(crate) const NOT_EXECUTABLE: u8 = 126;
/// The command to run does not exist. Shells use the same code.
pub(crate) const NOT_FOUND: u8 = 127;

/// An error that ends the CLI with an exit code of its own, rather than with the exit code of the child process.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) code: u8,
    /// One line: what happened, and what to do.
    pub(crate) message: String,
    /// Additional fields for the `--json` error event: a JSON object, or null.
    pub(crate) details: Value,
    /// Whether the cause is that another client holds the lock. With `--conflict-exit-code 0`, contention is not
    /// treated as an error.
    pub(crate) is_contention: bool,
}

impl Failure {
    pub(crate) fn new(code: u8, message: impl Into<String>) -> Self {
        Failure {
            code,
            message: message.into(),
            details: Value::Null,
            is_contention: false,
        }
    }

    pub(crate) fn usage(message: impl Display) -> Self {
        Failure::new(USAGE, typed::abridged(&message.to_string()))
    }

    /// Creates the failure for an operating system error. `action` completes the message "cannot ...".
    pub(crate) fn system(action: &str, error: &dyn Display) -> Self {
        Failure::new(SYSTEM, format!("cannot {action}: {error}"))
    }
}

/// Returns the exit code that shells report for a process killed by this signal: 128 plus the signal number.
pub(crate) fn by_signal(number: i32) -> u8 {
    u8::try_from(128 + number).unwrap_or(u8::MAX)
}
