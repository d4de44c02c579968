//! Reports clap errors: invalid command lines, and requests for help or the version.

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use quorlock::typed;

use super::separator;
use crate::args::Output;
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::output::report::{Report, escape_control_characters};

/// Prints the `error` that `cli` returned for `argv`. With `--json`, a usage error is printed as a JSON event. In all
/// other cases, clap prints its usual text and exits the process.
pub(crate) fn report(mut error: clap::Error, argv: &[OsString], cli: &Command) -> ExitCode {
    let tip = separator::tip(&error, argv, cli)
        .or_else(|| separator::descriptor_tip(&error, argv, cli))
        .or_else(|| confirmation_tip(&error, argv, cli));
    // A tip repeats the command line, with placeholders for passwords, but not for the lines of a key.
    let pem = argv
        .iter()
        .find(|word| typed::is_pem(&word.to_string_lossy()) && !Path::new(word).exists());
    let tip = tip.as_deref().filter(|_| pem.is_none()).map(typed::abridged);
    // A shell splits a key without quotes into its lines, and the last line is too short to be recognised.
    if let Some(pem) = pem
        && error.kind() == ErrorKind::UnknownArgument
        && matches!(error.get(ContextKind::InvalidArg), Some(ContextValue::String(word)) if !word.starts_with('-'))
    {
        error.insert(
            ContextKind::InvalidArg,
            ContextValue::String(shown(&pem.to_string_lossy())),
        );
    }
    // clap advises `-- -x` for an unknown option, which would run the option as the command, or take it for a lock's name.
    if error
        .get(ContextKind::Suggested)
        .is_some_and(|tips| tips.to_string().contains("as a value"))
    {
        error.remove(ContextKind::Suggested);
    }
    // clap splits a list at its commas, and a piece of a URL is not recognised.
    if let Some(ContextValue::String(piece)) = error.get(ContextKind::InvalidValue)
        && let Some(list) = secret_list_with(piece, argv)
    {
        error.insert(ContextKind::InvalidValue, ContextValue::String(list.to_owned()));
    }
    for context in [
        ContextKind::InvalidArg,
        ContextKind::InvalidValue,
        ContextKind::InvalidSubcommand,
    ] {
        if let Some(ContextValue::String(word)) = error.get(context)
            && shown(word) != *word
        {
            error.insert(context, ContextValue::String(shown(word)));
            // clap's tips quote the argument, too.
            error.remove(ContextKind::Suggested);
        }
    }
    if let Some(tip) = &tip {
        error.remove(ContextKind::SuggestedArg);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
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

/// Returns a tip for `break --yes`, which does not exist, because it could break the lock of a holder that the user has never seen.
fn confirmation_tip(error: &clap::Error, argv: &[OsString], cli: &Command) -> Option<String> {
    let subcommand = argv.iter().skip(1).find_map(|word| cli.find_subcommand(word))?;
    let option = error.get(ContextKind::InvalidArg)?.to_string();
    (subcommand.get_name() == "break" && ["--yes", "-y", "--force"].contains(&&*option)).then(|| {
        "to break a lock without a question, name its holder with --owner, as `quorlock show` prints it"
            .to_owned()
    })
}

/// Returns the argument that has a secret, and has `piece` between its commas.
fn secret_list_with<'a>(piece: &str, argv: &'a [OsString]) -> Option<&'a str> {
    let words = argv.iter().filter_map(|word| word.to_str());
    let mut values = words.map(|word| match word.split_once('=') {
        Some((option, value)) if option.starts_with("--") => value,
        _ => word,
    });
    values.find(|value| {
        value.split(',').any(|other| other == piece)
            && typed::without_secrets(value.as_ref()) != Path::new(value)
    })
}

/// Returns a rejected argument as an error may quote it. It may be a URL with a password, as when the user forgot `--node`.
pub(super) fn shown(word: &str) -> String {
    escape_control_characters(&typed::rejected(word))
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
