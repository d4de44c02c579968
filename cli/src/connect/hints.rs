//! Adds to an error what else the tool knows of its cause. A warning is not enough, because `--quiet` hides
//! it.

use super::credentials;
use crate::args::origins;
use crate::args::variables::NODES;
use crate::exit::{self, Failure};
use crate::output::event::{Event, EventLevel};
use crate::output::report::Report;

/// Returns `failure` with the hints that fit its exit code.
pub(crate) fn added_to(mut failure: Failure, report: &Report) -> Failure {
    let hints = match failure.code {
        exit::USAGE => [places_of_settings_in(&failure.message), report.ignored_settings()].concat(),
        exit::NO_QUORUM | exit::MISCONFIGURED => for_outage(report),
        exit::LOST => credentials::rejections(),
        _ => Vec::new(),
    };
    failure.message = joined(failure.message, &hints);
    failure
}

/// Returns `message`, which says why the nodes cannot be used, with the hints for that.
pub(crate) fn added_to_outage(message: String, report: &Report) -> String {
    joined(message, &for_outage(report))
}

/// Prints the hints whose warnings were hidden. For a failure that a result or an event shows, so that there
/// is no error to add them to.
pub(crate) fn print_hidden(report: &Report) {
    let mut hints = Vec::new();
    if !tracing::enabled!(target: "quorlock::redis", tracing::Level::WARN) {
        hints.extend(credentials::rejections());
    }
    if report.is_quiet() {
        hints.extend(report.ignored_settings());
    }
    for text in &hints {
        let weight = EventLevel::Warning;
        report.print(&Event::Log { weight, text });
    }
}

fn for_outage(report: &Report) -> Vec<String> {
    [credentials::rejections(), report.ignored_settings()].concat()
}

fn joined(message: String, hints: &[String]) -> String {
    if hints.is_empty() {
        return message;
    }
    format!("{message} (note: {})", hints.join("; "))
}

/// Says where the settings come from that `message` speaks of. Many checks follow the merging of the
/// settings, also in the library, and those know only the values.
fn places_of_settings_in(message: &str) -> Vec<String> {
    let words = message.to_lowercase().replace(['-', '_'], " ");
    let is_mentioned = |variable: &str| {
        let name = origins::option(variable).replace('-', " ");
        // These options' names are common words, or are missing from their errors.
        let phrases: &[&str] = match variable {
            NODES => &["node url", "listed twice", "nodes are configured"],
            "QUORLOCK_NAME" => &["client's name"],
            "QUORLOCK_WAIT" => &[&name],
            "QUORLOCK_ACKNOWLEDGED_WITHIN" => &["acknowledged by("],
            _ => &[&name[1..]],
        };
        phrases.iter().any(|phrase| format!(" {words}").contains(phrase))
    };
    origins::all()
        .filter(|(variable, place)| is_mentioned(variable) && !message.contains(place))
        .map(|(variable, place)| format!("{} is set by {place}", origins::option(variable)))
        .collect()
}
