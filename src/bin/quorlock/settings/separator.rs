//! Suggests a fix when the `--` before the child command is missing, as in `quorlock run job echo hello`.

use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::output::format::is_unprintable;

const ADVICE: &str = "put -- before the command";

/// Returns a tip that includes the corrected command line, or `None` if inserting `--` would not fix the error.
pub(super) fn tip(error: &clap::Error, argv: &[OsString], cli: &Command) -> Option<String> {
    if error.kind() != ErrorKind::UnknownArgument || argv.iter().any(|word| word == "--") {
        return None;
    }
    let Some(ContextValue::String(unexpected)) = error.get(ContextKind::InvalidArg) else {
        return None;
    };
    // An argument that starts with a dash is an unknown option, not the name of a program.
    if unexpected.starts_with('-') {
        return None;
    }
    // Try each occurrence of the unexpected argument, because the same text may also be the lock name or an option's
    // value.
    for index in (1..argv.len()).filter(|index| argv[*index] == **unexpected) {
        let mut corrected = argv.to_vec();
        corrected.insert(index, "--".into());
        if cli.clone().try_get_matches_from(&corrected).is_ok() {
            return Some(match shell_line(&corrected) {
                Some(line) => format!("{ADVICE}: {line}"),
                None => ADVICE.to_owned(),
            });
        }
    }
    None
}

/// Formats `argv` as a shell command line, with passwords redacted. Returns `None` if an argument is not UTF-8 or
/// contains unprintable characters.
fn shell_line(argv: &[OsString]) -> Option<String> {
    let mut line = Vec::new();
    let mut previous = "";
    for word in argv {
        let word = word.to_str().filter(|word| !word.contains(is_unprintable))?;
        line.push(match word.split_once('=') {
            Some((option, value)) if option.starts_with("--") => {
                format!("{}={}", shell_quoted(option), redacted(option, value))
            }
            _ => redacted(previous, word),
        });
        previous = word;
    }
    Some(line.join(" "))
}

/// Returns the `value` of `option` quoted for a shell, or a placeholder if the value may contain a password.
fn redacted(option: &str, value: &str) -> String {
    // Search the text instead of parsing the URL, because a malformed URL can also contain a password.
    let is_url = value.contains("://") || matches!(option, "--node" | "--nodes");
    if is_url && (value.contains('@') || value.to_lowercase().contains("pass")) {
        return "YOUR_URL".to_owned();
    }
    if option == "--credentials-command" {
        return "YOUR_COMMAND".to_owned();
    }
    shell_quoted(value)
}

fn shell_quoted(word: &str) -> String {
    let is_plain = word
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "-_./:,@+".contains(c));
    if is_plain && !word.is_empty() {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', "'\\''"))
}
