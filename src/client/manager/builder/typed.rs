//! Values as people type them, and as editors and env files leave them.
//!
//! Only a value that would be refused as it stands is cleaned. A prefix, a name or a password is never cleaned: other clients use it
//! as it stands.

use std::env;
use std::path::{Path, PathBuf};
use std::time::Duration;

const BYTE_ORDER_MARK: char = '\u{feff}';
const QUOTES: [char; 2] = ['"', '\''];

/// Returns the text without the blanks, byte-order mark and pair of quotes around it.
pub fn bare(text: &str) -> &str {
    let text = text.trim_start_matches(BYTE_ORDER_MARK).trim();
    let within = |quote| {
        let within = text.strip_prefix(quote)?.strip_suffix(quote)?;
        (!within.contains(quote)).then(|| within.trim())
    };
    QUOTES.into_iter().find_map(within).unwrap_or(text)
}

/// Describes what [`bare`] would remove, such as "ends with a blank". `None` if nothing.
pub fn stray(text: &str) -> Option<&'static str> {
    Some(match text {
        _ if text.starts_with(BYTE_ORDER_MARK) => "begins with a byte-order mark",
        _ if text.ends_with('\r') => "ends with a carriage return",
        _ if text.ends_with('\n') => "ends with a line break",
        _ if text.ends_with(char::is_whitespace) => "ends with a blank",
        _ if text.starts_with(char::is_whitespace) => "begins with a blank",
        _ if bare(text) != text => "is in quotes",
        _ => return None,
    })
}

/// Reads the value of a flag's variable.
pub fn boolean(text: &str) -> Option<bool> {
    match &*bare(text).to_lowercase() {
        "true" | "yes" | "y" | "on" | "1" => Some(true),
        "false" | "no" | "n" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// Returns the path that is meant. A relative one begins at `folder`.
///
/// A path that exists is taken as it stands. Otherwise it is made [`bare`], and `~` is the home folder: no shell has expanded it in
/// a file, or behind `--option=`.
pub fn path(folder: &Path, given: &Path) -> PathBuf {
    let as_it_stands = folder.join(given);
    let Some(text) = given.to_str().filter(|_| !as_it_stands.exists()) else {
        return as_it_stands;
    };
    let meant = Path::new(bare(text));
    match (meant.strip_prefix("~"), env::home_dir()) {
        (Ok(rest), Some(home)) => home.join(rest),
        _ => folder.join(meant),
    }
}

/// Returns whether a duration has the unit `M`, which is months.
pub fn has_capital_m(duration: &str) -> bool {
    let duration = bare(duration);
    let mut units = duration.split(|c: char| !c.is_alphabetic());
    !duration.starts_with(['P', 'p']) && units.any(|unit| unit == "M")
}

/// Rewrites a duration in capitals (`24H`), or one of ISO 8601 (`PT30S`), in the usual units. `None` if minutes and months might be
/// confused, and for months and years of ISO 8601, which have no fixed length.
fn usual_units(duration: &str) -> Option<String> {
    let lower = bare(duration).to_lowercase();
    let Some(iso) = lower.strip_prefix('p') else {
        return (!has_capital_m(duration)).then_some(lower);
    };
    let (date, time) = iso.split_once('t').unwrap_or((iso, ""));
    let only = |part: &str, units: &str| part.chars().all(|c| c.is_ascii_digit() || units.contains(c));
    let is_complete = !date.ends_with(|c: char| c.is_ascii_digit());
    (is_complete && only(date, ".wd") && only(time, ".hms")).then(|| format!("{date}{time}"))
}

/// Reads a duration. The error says what to write.
pub fn duration(text: &str) -> Result<Duration, String> {
    let respelled = |error| match usual_units(text) {
        Some(usual) => humantime::parse_duration(&usual).map_err(|_| format!("{error}")),
        None if has_capital_m(text) => Err("M is months, and m is minutes".to_owned()),
        None => Err("ISO 8601 is understood with weeks, days, hours, minutes and seconds".to_owned()),
    };
    humantime::parse_duration(bare(text))
        .or_else(respelled)
        .map_err(|error| format!("{error}: write 30s, 500ms or 1h 30m, for example"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_env_files_leave_is_named_and_nothing_else() {
        for (text, named) in [
            ("app:\r", "carriage return"),
            ("\"app:\"\r", "carriage return"),
            ("app:\n", "line break"),
            ("app: ", "blank"),
            ("\tapp:", "blank"),
            ("app:\u{a0}", "blank"),
            ("'app:'", "quotes"),
            ("\u{feff}app:", "byte-order mark"),
        ] {
            assert_eq!(bare(text), "app:");
            assert!(stray(text).unwrap().contains(named), "{text:?}");
        }
        for text in ["", "app:", "my app:", "it's", "\"", "\"a\",\"b\""] {
            assert_eq!((bare(text), stray(text)), (text, None));
        }
    }
}
