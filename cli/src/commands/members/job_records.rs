//! Warns of the records of scheduled jobs that could not be copied. A record is only information, so such a
//! fault changes no exit code.

use std::collections::BTreeSet;

use quorlock::cli::CopiedJobs;

use crate::output::event::{Event, EventLevel};
use crate::output::format::counted;
use crate::output::report::Report;

/// How many jobs a warning names.
const MAX_NAMED_JOBS: usize = 5;

pub(super) fn warn_of_uncopied(outcomes: &[CopiedJobs], report: &Report) {
    let failures = outcomes.iter().filter_map(|outcome| {
        Some(format!(
            "the records of scheduled jobs could not all be copied from or to {}: {}. A job that no node has a \
             record of is missing from `quorlock jobs` and from the alerts until its next run. \
             `quorlock members copy-marks` repeats the copy between the current nodes",
            outcome.node,
            outcome.fault.as_ref()?
        ))
    });
    for text in failures.chain(unreadable_warning(outcomes)) {
        report.print(&Event::Log {
            weight: EventLevel::Warning,
            text: &text,
        });
    }
    report.flush();
}

fn unreadable_warning(outcomes: &[CopiedJobs]) -> Option<String> {
    let jobs = BTreeSet::from_iter(outcomes.iter().flat_map(|outcome| &outcome.unreadable));
    jobs.first()?;
    let mut names = Vec::from_iter(jobs.iter().take(MAX_NAMED_JOBS).map(|name| format!("'{name}'")));
    if jobs.len() > MAX_NAMED_JOBS {
        names.push("...".to_owned());
    }
    Some(format!(
        "records of an unknown format were neither copied nor replaced, for {}: {}",
        counted(jobs.len(), "scheduled job"),
        names.join(", ")
    ))
}
