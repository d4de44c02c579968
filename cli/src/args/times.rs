//! The TTL and related options, and parsers for durations on the command line.

use std::ops::RangeInclusive;
use std::time::Duration;

use clap::Args;
use quorlock::cli::typed::{self, duration};
use quorlock::{MAX_TTL, MIN_TTL};

/// The TTL, and other lock settings that also affect other clients of the same nodes.
#[derive(Clone, Debug, Args)]
pub(crate) struct LockTimes {
    /// The TTL, from 10ms (run: 40ms) to 365days: how long the lock stays held after a crash of this machine. A node may take a
    /// tenth of it to answer. run and lead shorten a TTL above the guard window to that window, and acquire refuses it.
    /// With hold, the keys get the whole TTL, but the lease must be renewed within the window. A window below 30s is also the default TTL
    #[arg(long, value_name = "DURATION", env = "QUORLOCK_TTL", default_value = "30s", value_parser = parse_ttl)]
    pub(crate) ttl: Duration,
    /// Whether the user set `ttl`, on the command line, in the environment or in the configuration file. If
    /// not, a shorter guard window lowers the default TTL, whether that window is `guard_window` or the one
    /// that the nodes store.
    #[arg(skip)]
    pub(crate) is_ttl_given: bool,
    /// How long a node that was started or emptied gives no locks: this time, and up to 5s more. It must
    /// cover the longest lease of any client. A window stored by `quorlock window` replaces the default [default: 30s]
    #[arg(long, value_name = "DURATION", env = "QUORLOCK_GUARD_WINDOW", value_parser = duration)]
    #[arg(conflicts_with = "no_restart_guard")]
    pub(crate) guard_window: Option<Duration>,
    /// Take locks on nodes that evict keys, although an evicted lock can have two holders
    #[arg(long, env = "QUORLOCK_ACCEPT_EVICTION")]
    pub(crate) accept_eviction: bool,
    /// Count each name's fencing tokens in its own key, and keep that key for this long after the last grant. Give a duration
    /// or "forever"; the minimum is ten TTLs, or 5s if that is more. Without this option, names share a table of counters, which
    /// is faster and never expires. A user without the permission +bitfield always counts in keys, and keeps them for 24h (or ten TTLs
    /// if that is more) unless this option is given
    #[arg(long, value_name = "DURATION", env = "QUORLOCK_COUNTER_RETENTION", value_parser = parse_retention)]
    pub(crate) counter_retention: Option<Duration>,
}

/// How long to wait for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    Within(Duration),
    Forever,
}

impl Wait {
    pub(crate) fn limit(self) -> Duration {
        match self {
            Wait::Within(limit) => limit,
            Wait::Forever => Duration::MAX,
        }
    }

    /// Like [`Wait::parse`], but also accepts a number without a unit as seconds, for compatibility with flock(1).
    pub(super) fn parse_with_seconds(text: &str) -> Result<Wait, String> {
        let number = typed::bare(text);
        let is_decimal = number.chars().all(|c| c.is_ascii_digit() || c == '.');
        match number.parse().map(Duration::try_from_secs_f64) {
            Ok(Ok(limit)) if is_decimal => Ok(Wait::Within(limit)),
            _ => Wait::parse(text),
        }
    }

    pub(crate) fn parse(text: &str) -> Result<Wait, String> {
        if is_forever(text) {
            return Ok(Wait::Forever);
        }
        duration(text).map(Wait::Within)
    }
}

fn is_forever(text: &str) -> bool {
    typed::bare(text).eq_ignore_ascii_case("forever")
}

pub(super) fn parse_ttl(text: &str) -> Result<Duration, String> {
    parse_duration_in(text, MIN_TTL..=MAX_TTL, "10ms to 365days")
}

/// Parses a duration, and checks that it is within `bounds`. `bounds_text` describes the bounds in the error message.
pub(super) fn parse_duration_in(
    text: &str,
    bounds: RangeInclusive<Duration>,
    bounds_text: &str,
) -> Result<Duration, String> {
    let parsed = duration(text)?;
    if !bounds.contains(&parsed) {
        return Err(format!("must be from {bounds_text}"));
    }
    Ok(parsed)
}

/// Parses `--counter-retention`: a duration, or "forever".
fn parse_retention(text: &str) -> Result<Duration, String> {
    if is_forever(text) {
        return Ok(Duration::MAX);
    }
    duration(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_common_duration_formats() {
        for (text, seconds) in [
            ("30S", 30),
            ("24H", 86_400),
            ("5 MIN", 300),
            ("2000MS", 2),
            ("PT30S", 30),
            ("PT5M", 300),
            ("P1DT1H1M", 90_060),
            ("P1W", 604_800),
            ("\"30s\"\r", 30),
            ("5months", 5 * 2_630_016),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        for (text, reason) in [
            ("5M", "write 5m for five minutes, or 5months"),
            ("1H30M", "M is ambiguous"),
            ("P1M", "ISO"),
            ("P1T1H", "ISO"),
            ("30", "unit"),
        ] {
            assert!(duration(text).unwrap_err().contains(reason), "{text}");
        }
        assert_eq!(Wait::parse("Forever\r"), Ok(Wait::Forever));
        for (text, millis) in [("5", 5_000), (".5", 500), ("0", 0), ("2ms", 2)] {
            assert_eq!(
                Wait::parse_with_seconds(text),
                Ok(Wait::Within(Duration::from_millis(millis)))
            );
        }
        for text in ["", ".", "-1", "1e3", "inf", &"9".repeat(30)] {
            assert!(Wait::parse_with_seconds(text).is_err(), "{text}");
        }
        assert_eq!(parse_retention("FOREVER"), Ok(Duration::MAX));
    }
}
