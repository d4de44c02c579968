//! The tip for a command line that lacks the `--` before its command.

use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::output::format::is_unprintable;

const ADVICE: &str = "put -- before the command";

/// Returns the advice, with the corrected line. `None` if a `--` would not correct the error.
pub(super) fn tip(error: &clap::Error, words: &[OsString], tool: &Command) -> Option<String> {
    if error.kind() != ErrorKind::UnknownArgument || words.iter().any(|word| word == "--") {
        return None;
    }
    let Some(ContextValue::String(unexpected)) = error.get(ContextKind::InvalidArg) else {
        return None;
    };
    // That is an unknown option rather than a program.
    if unexpected.starts_with('-') {
        return None;
    }
    // The same word may also be the lock's name, or an option's value.
    for place in (1..words.len()).filter(|place| words[*place] == **unexpected) {
        let mut corrected = words.to_vec();
        corrected.insert(place, "--".into());
        if tool.clone().try_get_matches_from(&corrected).is_ok() {
            return Some(match shell_line(&corrected) {
                Some(line) => format!("{ADVICE}: {line}"),
                None => ADVICE.to_owned(),
            });
        }
    }
    None
}

/// Returns the words as a line for a shell, without the nodes' passwords. `None` if a terminal cannot show a word as it is.
fn shell_line(words: &[OsString]) -> Option<String> {
    let mut line = Vec::new();
    let mut previous = "";
    for word in words {
        let word = word.to_str().filter(|word| !word.contains(is_unprintable))?;
        line.push(match word.split_once('=') {
            Some((option, value)) if option.starts_with("--") => {
                format!("{}={}", quoted(option), shown(option, value))
            }
            _ => shown(previous, word),
        });
        previous = word;
    }
    Some(line.join(" "))
}

/// Returns the value that follows `option`, or a placeholder if the value may contain a password.
fn shown(option: &str, value: &str) -> String {
    // The URL is not parsed: a malformed URL can contain a password, too.
    let is_url = value.contains("://") || matches!(option, "--node" | "--nodes");
    if is_url && (value.contains('@') || value.to_lowercase().contains("pass")) {
        return "YOUR_URL".to_owned();
    }
    if option == "--credentials-command" {
        return "YOUR_COMMAND".to_owned();
    }
    quoted(value)
}

fn quoted(word: &str) -> String {
    let is_plain = word
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "-_./:,@+".contains(c));
    if is_plain && !word.is_empty() {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', "'\\''"))
}
