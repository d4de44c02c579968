//! Prints results on standard output. `docs/schema` has the schemas of all that is printed as JSON.

use std::io::{ErrorKind, IsTerminal, Write, stdout};

use serde_json::Value;

use super::format::json_line;
use super::report::{Report, escape_lines};
use super::stream::Blocking;
use crate::exit::Failure;

pub(crate) fn print(
    report: &Report,
    document: impl FnOnce() -> Value,
    text: impl FnOnce() -> String,
) -> Result<(), Failure> {
    print_one(report, document, text).map(drop)
}

/// Prints one of several results. Returns `false` if no more are wanted.
pub(crate) fn print_one(
    report: &Report,
    document: impl FnOnce() -> Value,
    text: impl FnOnce() -> String,
) -> Result<bool, Failure> {
    print_for_scripts(report, document, || escape_lines(&text()))
}

/// Prints a result that a script passes on, such as a handle. Only a terminal gets it escaped.
pub(crate) fn print_for_scripts(
    report: &Report,
    document: impl FnOnce() -> Value,
    text: impl FnOnce() -> String,
) -> Result<bool, Failure> {
    let text = match report.is_json() {
        true => json_line(document()),
        false if stdout().is_terminal() => escape_lines(&text()),
        false => text(),
    };
    write(text.as_bytes())
}

/// Prints text of any kind. Returns `false` if no more is wanted.
pub(crate) fn write(text: &[u8]) -> Result<bool, Failure> {
    let mut out = Blocking(stdout().lock());
    match out.write_all(text).and_then(|()| out.flush()) {
        // The reader has closed the pipe: it wants no more.
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(Failure::system("print the result", &error)),
        Ok(()) => Ok(true),
    }
}
