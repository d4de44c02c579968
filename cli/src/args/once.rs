//! The options of `run` that make a scheduled job run only once per period or key, across all hosts.

use std::num::NonZeroU8;
use std::time::Duration;

use clap::Args;
use quorlock::CalendarUnit;
use quorlock::cli::typed::{self, duration};

/// Identifies the occurrence of a scheduled job, and limits the attempts to run it.
#[derive(Debug, Args)]
pub(crate) struct Once {
    /// Run the command only if no run that started in the current period has ended with code 0. PERIOD is a calendar day, week, month
    /// or year, or a length from 1s to 365days, counted from 1970 in UTC. QUORLOCK_PERIOD names the period. If the period is done,
    /// quorlock exits with 0, or the code of -E
    #[arg(long, value_name = "PERIOD", value_parser = Per::parse)]
    pub(crate) once_per: Option<Per>,
    /// The time zone of --once-per day, week, month or year, such as Europe/Berlin [default: this host's]
    #[arg(long, value_name = "ZONE")]
    pub(crate) tz: Option<String>,
    /// Count a job of --once-per as overdue after this long without a success, in `quorlock jobs` and in the alert. Give the longest
    /// time between two successes, such as 27h for a daily job. It never decides whether the command runs [default: two periods]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) overdue_after: Option<Duration>,
    /// As --once-per, for the occurrence that your scheduler calls KEY: its scheduled time, or the number of a pipeline
    #[arg(long, value_name = "KEY")]
    pub(crate) once_for: Option<String>,
    /// How long the nodes remember a key of --once-for [default: 7days]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) remember: Option<Duration>,
    /// Start the command at most N times (1 to 255) for a period or key, on all hosts together. With 1, a failed run is not repeated
    /// [default: until it succeeds]
    #[arg(long, value_name = "N", value_parser = parse_attempts)]
    pub(crate) attempts: Option<NonZeroU8>,
}

/// The value of `--once-per`: a calendar unit, or a fixed length.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Per {
    Calendar(CalendarUnit),
    Length(Duration),
}

impl Per {
    fn parse(text: &str) -> Result<Per, String> {
        let unit = match typed::bare(text).trim_start_matches('@').to_lowercase().as_str() {
            "day" | "daily" => CalendarUnit::Day,
            "week" | "weekly" => CalendarUnit::Week,
            "month" | "monthly" | "p1m" => CalendarUnit::Month,
            "year" | "yearly" | "annually" | "p1y" => CalendarUnit::Year,
            word if word.chars().all(char::is_alphabetic) => {
                return Err("use day, week, month or year, or a length such as 1h".to_owned());
            }
            _ => return duration(text).map(Per::Length),
        };
        Ok(Per::Calendar(unit))
    }
}

fn parse_attempts(text: &str) -> Result<NonZeroU8, String> {
    text.trim()
        .parse()
        .map_err(|_| "use a number from 1 to 255".to_owned())
}
