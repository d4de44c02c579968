//! Wrong command lines, and requests for help.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::separator;
use crate::args::Output;
use crate::connect::nodes::have_passwords;
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::output::report::Report;

/// Prints clap's message: as an event if it is an error and `--json` is given, otherwise as text. `tool` has refused `words`.
pub(crate) fn end(mut error: clap::Error, words: &[OsString], tool: &Command) -> ExitCode {
    let tip = separator::tip(&error, words, tool);
    if let Some(tip) = &tip {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    // A node's URL without its option may contain passwords.
    for place in [
        ContextKind::InvalidArg,
        ContextKind::InvalidValue,
        ContextKind::InvalidSubcommand,
    ] {
        if matches!(error.get(place), Some(ContextValue::String(word)) if word.contains("://") && have_passwords(word))
        {
            error.insert(place, ContextValue::String("a URL with a password".into()));
        }
    }
    // clap may have failed before it reached `--json`.
    let json = words
        .iter()
        .take_while(|word| *word != "--")
        .any(|word| word == "--json");
    if !json || !error.use_stderr() {
        error.exit();
    }
    let report = Report::start(&Output {
        verbose: 0,
        quiet: false,
        json,
    });
    let message = match tip {
        Some(tip) => format!("{}; {tip}", self::words(&error)),
        None => self::words(&error),
    };
    report.failure(&Failure::usage(message));
    report.flush();
    End::Code(exit::USAGE).exit()
}

pub(crate) fn is_help(error: &clap::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
    )
}

/// Returns clap's message as one line, without advice about `--help`.
pub(crate) fn words(error: &clap::Error) -> String {
    let text = error.render().to_string();
    let message = text.split("\n\n").next().unwrap_or_default();
    let message = message.strip_prefix("error: ").unwrap_or(message);
    message.split_whitespace().collect::<Vec<_>>().join(" ")
}
