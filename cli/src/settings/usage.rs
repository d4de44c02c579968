//! Reports clap errors: invalid command lines, and requests for help or the version.
//!
//! clap quotes a rejected word, which may be a misplaced secret. These reports name its option or its
//! position instead.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::separator;
use crate::args::Output;
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::output::out;
use crate::output::report::Report;

/// Takes the place of a rejected word while clap renders its message.
const PLACEHOLDER: &str = "REJECTED_WORD";

/// Prints the `error` that `cli` returned for `argv`. With `--json`, a usage error is printed as a JSON event.
pub(crate) fn report(mut error: clap::Error, argv: &[OsString], cli: &Command) -> ExitCode {
    if !error.use_stderr() {
        error.exit();
    }
    let tip = separator::tip(&error, argv, cli)
        .or_else(|| separator::descriptor_tip(&error, argv, cli))
        .or_else(|| confirmation_tip(&error, argv, cli));
    // clap's own tips quote the word. One advises `-- -x`, which would run an unknown option as the command.
    error.remove(ContextKind::Suggested);
    if let Some(tip) = tip {
        error.remove(ContextKind::SuggestedArg);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    let subject = unexpected_argument(&error, argv, cli).unwrap_or_default();
    // Search the raw arguments, because clap may have failed before it parsed the flag.
    let has_word = |wanted| {
        argv.iter()
            .take_while(|word| *word != "--")
            .any(|word| word == wanted)
    };
    let is_json = has_word("--json");
    if has_word("acquire") && has_word("--export") {
        out::fail_eval(exit::USAGE);
    }
    if !is_json {
        if is_help(&error) {
            error.exit();
        }
        clap::Error::raw(error.kind(), render(error, &subject)).exit();
    }
    let report = Report::start(&Output {
        verbose: 0,
        quiet: false,
        json: is_json,
    });
    let message = first_paragraph(&render(error, &subject));
    report.failure(&Failure::usage(match tip {
        Some(tip) => format!("{message}; {tip}"),
        None => message,
    }));
    report.flush();
    End::Code(exit::USAGE).exit()
}

/// Names an unexpected argument, after a blank: an option by its name, and any other word by its position.
fn unexpected_argument(error: &clap::Error, argv: &[OsString], cli: &Command) -> Option<String> {
    let is_unexpected = |error: &clap::Error| error.kind() == ErrorKind::UnknownArgument;
    if !is_unexpected(error) {
        return None;
    }
    // clap does not tell the position, but it stops at the first unexpected word.
    let position = (1..argv.len()).find(|last| {
        let parsed = cli.clone().try_get_matches_from(&argv[..=*last]);
        parsed.is_err_and(|error| is_unexpected(&error))
    })?;
    let word = argv[position].to_string_lossy();
    let name = word.split('=').next().filter(|name| is_option_name(name));
    Some(name.map_or(format!(" number {position}"), |name| format!(" '{name}'")))
}

/// Returns whether the word has the form of `-x` or `--some-option`.
fn is_option_name(word: &str) -> bool {
    let is_lower_case = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_lowercase());
    match word.strip_prefix("--") {
        Some(name) => name.split('-').all(is_lower_case),
        None => matches!(word.as_bytes(), [b'-', letter] if letter.is_ascii_alphabetic()),
    }
}

/// Returns clap's message without its heading, and with `subject` in place of the rejected word.
fn render(mut error: clap::Error, subject: &str) -> String {
    let context = match error.kind() {
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        _ => ContextKind::InvalidValue,
    };
    // clap has a message of its own for an empty value.
    if matches!(error.get(context), Some(ContextValue::String(word)) if !word.is_empty()) {
        error.insert(context, ContextValue::String(PLACEHOLDER.into()));
    }
    let text = error.render().to_string();
    let text = text.trim_prefix("error: ");
    text.replace(&format!(" '{PLACEHOLDER}'"), subject)
}

/// Returns a tip for `break --yes`, which does not exist, because it could break the lock of a holder that the user has never seen.
fn confirmation_tip(error: &clap::Error, argv: &[OsString], cli: &Command) -> Option<&'static str> {
    let subcommand = argv.iter().skip(1).find_map(|word| cli.find_subcommand(word))?;
    let option = error.get(ContextKind::InvalidArg)?.to_string();
    (subcommand.get_name() == "break" && ["--yes", "-y", "--force"].contains(&&*option)).then_some(
        "to break a lock without a question, name its holder with --owner, as `quorlock show` prints it",
    )
}

pub(super) fn is_help(error: &clap::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
    )
}

/// Returns clap's message as one line, without the usage summary and the hint about `--help`.
pub(super) fn one_line(error: clap::Error) -> String {
    first_paragraph(&render(error, ""))
}

fn first_paragraph(text: &str) -> String {
    let paragraph = text.split("\n\n").next().unwrap_or_default();
    paragraph.split_whitespace().collect::<Vec<_>>().join(" ")
}
