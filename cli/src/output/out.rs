//! Prints the results of subcommands on stdout, as text or JSON. `docs/schema` has the schemas of the JSON
//! output.

use std::io::{ErrorKind, IsTerminal, Write, stdout};

use serde_json::Value;

use super::format::json_line;
use super::report::{Report, escape_lines};
use super::stream::Blocking;
use crate::exit::{self, Failure};

/// Prints a result: `document` with `--json`, and otherwise `text` with control characters escaped.
pub(crate) fn print(
    report: &Report,
    document: impl FnOnce() -> Value,
    text: impl FnOnce() -> String,
) -> Result<(), Failure> {
    print_one(report, document, text).map(drop)
}

/// As [`print()`], for one result in a stream of results. Returns `false` if the reader has closed stdout.
pub(crate) fn print_one(
    report: &Report,
    document: impl FnOnce() -> Value,
    text: impl FnOnce() -> String,
) -> Result<bool, Failure> {
    print_for_scripts(report, document, || escape_lines(&text()))
}

/// Prints a result that a script must get unchanged, such as a lease handle. Control characters are escaped
/// only if stdout is a terminal. Returns `false` if the reader has closed stdout.
pub(crate) fn print_for_scripts(
    report: &Report,
    document: impl FnOnce() -> Value,
    text: impl FnOnce() -> String,
) -> Result<bool, Failure> {
    let text = if report.is_json() {
        json_line(document())
    } else if stdout().is_terminal() {
        escape_lines(&text())
    } else {
        text()
    };
    write(text.as_bytes())
}

/// Prints a line that makes the shell's `eval` fail with `code`, unless that code means success. In
/// `eval "$(quorlock acquire --export ...)"`, the shell drops the tool's own exit code.
pub(crate) fn fail_eval(code: u8) {
    if code != exit::OK {
        // The subshell leaves the decision to the script, and does not end an interactive shell. If the line
        // cannot be written, the first failure still matters more.
        let _ = write(format!("(exit {code})\n").as_bytes());
    }
}

/// Writes raw bytes to stdout and flushes. Returns `false` if the reader has closed stdout.
pub(crate) fn write(text: &[u8]) -> Result<bool, Failure> {
    let mut out = Blocking(stdout().lock());
    match out.write_all(text).and_then(|()| out.flush()) {
        // A reader such as `head` has closed the pipe. That is not an error.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Failure::system("print the result", &error)),
        Ok(()) => Ok(true),
    }
}
