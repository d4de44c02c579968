//! Formats timestamps, durations, counts and JSON lines for the CLI's output.

use std::fmt::{Display, Write as _};
use std::time::{Duration, Instant, SystemTime};

pub(crate) use quorlock::cli::typed::one_word;
use serde_json::Value;

/// The version of the JSON schemas in `docs/schema`. Increase it when a field is removed or renamed, or
/// changes its meaning.
const SCHEMA_VERSION: u32 = 1;

/// Serialises a JSON object as one line, with a `schema_version` field added and unprintable characters
/// escaped.
pub(crate) fn json_line(mut object: Value) -> String {
    object["schema_version"] = SCHEMA_VERSION.into();
    let mut line = String::new();
    // serde_json escapes only the control characters below U+0020. Other unprintable characters can occur
    // only inside strings, where a `\u` escape is valid.
    for character in object.to_string().chars() {
        if is_unprintable(character) {
            let _ = write!(line, "\\u{:04x}", u32::from(character));
        } else {
            line.push(character);
        }
    }
    line + "\n"
}

/// Returns whether a character is a control character, a bidirectional text override, or invisible.
pub(crate) fn is_unprintable(character: char) -> bool {
    let is_bidi_control = matches!(character, '\u{61c}' | '\u{200e}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    character.is_control()
        || is_bidi_control
        || matches!(character, '\u{200b}' | '\u{2028}' | '\u{2029}' | '\u{feff}')
}

/// Formats a duration, truncated to whole milliseconds.
pub(crate) fn short(duration: Duration) -> humantime::FormattedDuration {
    humantime::format_duration(Duration::from_millis(millis(duration)))
}

/// Returns a duration in whole milliseconds, saturating at `u64::MAX`.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Formats a duration in milliseconds with one decimal place, such as `1.5 ms`.
pub(crate) fn tenths(time: Duration) -> String {
    format!("{:.1} ms", time.as_secs_f64() * 1e3)
}

/// Formats a time as an RFC 3339 timestamp in UTC, with whole seconds.
pub(crate) fn utc(moment: SystemTime) -> String {
    humantime::format_rfc3339_seconds(moment).to_string()
}

/// Formats a time as an RFC 3339 timestamp in UTC, with milliseconds. This is the format of timestamps in
/// JSON output.
pub(crate) fn time(moment: SystemTime) -> String {
    humantime::format_rfc3339_millis(moment).to_string()
}

/// Converts a monotonic `Instant` to wall-clock time, and formats it like [`time`].
pub(crate) fn at(instant: Instant) -> String {
    let now = Instant::now();
    let wall = SystemTime::now();
    let moment = match instant.checked_duration_since(now) {
        Some(ahead) => wall.checked_add(ahead),
        None => wall.checked_sub(now - instant),
    };
    time(moment.unwrap_or(wall))
}

/// Formats a count with its noun, adding "s" for the plural: `1 node`, `3 nodes`.
pub(crate) fn counted<N: Display + PartialEq + From<u8>>(count: N, noun: &str) -> String {
    let plural = if count == N::from(1) { "" } else { "s" };
    format!("{count} {noun}{plural}")
}

/// Formats a job's period as one word, in whole days if possible, and otherwise in hours and smaller units.
/// [`one_word`] would print `1000h` as `1month11days5h26m24s`.
pub(crate) fn hours_or_days(duration: Duration) -> String {
    let hours = duration.as_secs() / 3_600;
    let rest = duration.saturating_sub(Duration::from_hours(hours));
    match (hours, rest.is_zero()) {
        (0, _) => one_word(rest),
        (_, false) => format!("{hours}h{}", one_word(rest)),
        _ if hours.is_multiple_of(24) => format!("{}d", hours / 24),
        _ => format!("{hours}h"),
    }
}
