//! Reports clap errors: invalid command lines, and requests for help or the version.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::separator;
use crate::args::Output;
use crate::connect::nodes::contains_password;
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::output::report::Report;

/// Prints the `error` that `cli` returned for `argv`. With `--json`, a usage error is printed as a JSON event. In all
/// other cases, clap prints its usual text and exits the process.
pub(crate) fn report(mut error: clap::Error, argv: &[OsString], cli: &Command) -> ExitCode {
    let tip = separator::tip(&error, argv, cli);
    if let Some(tip) = &tip {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    // clap quotes the rejected argument. Redact it if it is a URL with a password, as when the user forgot `--node`.
    for context in [
        ContextKind::InvalidArg,
        ContextKind::InvalidValue,
        ContextKind::InvalidSubcommand,
    ] {
        if matches!(error.get(context), Some(ContextValue::String(word)) if word.contains("://") && contains_password(word))
        {
            error.insert(context, ContextValue::String("a URL with a password".into()));
        }
    }
    // Search the raw arguments, because clap may have failed before it parsed `--json`.
    let is_json = argv
        .iter()
        .take_while(|word| *word != "--")
        .any(|word| word == "--json");
    if !is_json || !error.use_stderr() {
        error.exit();
    }
    let report = Report::start(&Output {
        verbose: 0,
        quiet: false,
        json: is_json,
    });
    let message = match tip {
        Some(tip) => format!("{}; {tip}", one_line(&error)),
        None => one_line(&error),
    };
    report.failure(&Failure::usage(message));
    report.flush();
    End::Code(exit::USAGE).exit()
}

pub(super) fn is_help(error: &clap::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
    )
}

/// Returns the first paragraph of clap's message as one line, without the usage summary and the hint about `--help`.
pub(super) fn one_line(error: &clap::Error) -> String {
    let text = error.render().to_string();
    let message = text.split("\n\n").next().unwrap_or_default();
    let message = message.strip_prefix("error: ").unwrap_or(message);
    message.split_whitespace().collect::<Vec<_>>().join(" ")
}
