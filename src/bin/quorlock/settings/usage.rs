//! Reports clap errors: invalid command lines, and requests for help or the version.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use quorlock::typed;

use super::separator;
use crate::args::Output;
use crate::connect::nodes::contains_password;
use crate::exit::end::End;
use crate::exit::{self, Failure};
use crate::output::report::{Report, escape_control_characters};

/// Prints the `error` that `cli` returned for `argv`. With `--json`, a usage error is printed as a JSON event. In all
/// other cases, clap prints its usual text and exits the process.
pub(crate) fn report(mut error: clap::Error, argv: &[OsString], cli: &Command) -> ExitCode {
    let tip = separator::tip(&error, argv, cli)
        .or_else(|| separator::descriptor_tip(&error, argv, cli))
        .or_else(|| confirmation_tip(&error, argv, cli));
    // A tip repeats the command line.
    let pem = argv
        .iter()
        .find(|word| typed::without_pem(word.as_ref()) != *word);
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

/// Returns a rejected argument as an error may quote it. It may be a URL with a password, as when the user forgot `--node`.
pub(super) fn shown(word: &str) -> String {
    if (word.contains("://") || word.contains("password=")) && contains_password(word) {
        return "a URL with a password".into();
    }
    // PEM text begins with dashes, so clap takes it for an option.
    let word = typed::without_pem(word.as_ref()).to_string_lossy();
    escape_control_characters(&typed::excerpt(&word))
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
