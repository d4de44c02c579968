//! Formats a lock's completion marks for `quorlock show --marks`, and finds them for `quorlock break --mark`.
//!
//! Each node has its own copy of a mark; identical copies are merged into one line.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use quorlock::{MarkState, NodeMarks};
use serde_json::{Value, json};

use crate::exit::{self, Failure};
use crate::output::format::{counted, millis, short};
use crate::output::report::escape_control_characters;

/// A completion mark, and the number of nodes that have an identical copy.
struct Summary<'a> {
    /// The copy that expires last. That expiry is the one that matters, because a copy on a single node is
    /// enough to skip a run.
    longest: &'a MarkState,
    nodes: usize,
}

/// Merges the copies that agree on name, period and number of attempts.
fn summaries(listed: &[NodeMarks]) -> impl Iterator<Item = Summary<'_>> {
    let mut found = BTreeMap::new();
    for mark in listed.iter().flat_map(|node| node.marks.iter().flatten()) {
        let first = Summary {
            longest: mark,
            nodes: 0,
        };
        let summary = found
            .entry((&mark.name, &mark.occurrence, mark.attempts))
            .or_insert(first);
        summary.nodes += 1;
        if expires_later(mark, summary.longest) {
            summary.longest = mark;
        }
    }
    found.into_values()
}

/// Returns whether `one` expires later than `other`. A mark without an expiry counts as the latest.
fn expires_later(one: &MarkState, other: &MarkState) -> bool {
    match (one.remaining, other.remaining) {
        (Some(one), Some(other)) => one > other,
        (one, _) => one.is_none(),
    }
}

/// Fails if any node could not list its completion marks. A mark on a single node is enough to skip a run, so a partial list
/// would mislead.
pub(crate) fn require_all_listed(node_marks: &[NodeMarks]) -> Result<(), Failure> {
    for NodeMarks { node, marks, .. } in node_marks {
        if let Err(fault) = marks {
            let what =
                format!("marks may be missing, because {node} could not list its completion marks: {fault}");
            return Err(Failure::new(exit::NO_QUORUM, what));
        }
    }
    Ok(())
}

/// Returns the names of the marks for a period or key, which `shown` gives as `quorlock show` prints it.
pub(crate) fn names_for<'a>(listed: &'a [NodeMarks], shown: &str) -> BTreeSet<&'a str> {
    // Without `--marks`, `show` prints a week by its number.
    let numbered_week = |mark: &MarkState| {
        let monday = jiff::Timestamp::try_from(mark.monday?).ok()?;
        Some(monday.strftime("%G-W%V").to_string())
    };
    summaries(listed)
        .map(|summary| summary.longest)
        .filter(|mark| *mark.occurrence == *shown || numbered_week(mark).is_some_and(|week| week == shown))
        .map(|mark| &*mark.name)
        .collect()
}

/// Returns a line of text for each completion mark.
pub(crate) fn text(listed: &[NodeMarks]) -> String {
    let mut text = String::new();
    for Summary { longest: mark, nodes } in summaries(listed) {
        let progress = match mark.attempts {
            Some(attempts) => format!("has had {}", counted(attempts, "attempt")),
            None => "is done".to_owned(),
        };
        let expiry = match mark.remaining {
            Some(remaining) => format!("expires in {}", short(remaining)),
            None => "no expiry".to_owned(),
        };
        let line = format!(
            "mark {}: {} {progress}, {expiry}, on {nodes} of {} nodes",
            mark.name,
            mark.occurrence,
            listed.len()
        );
        let _ = writeln!(text, "{}", escape_control_characters(&line));
    }
    if text.is_empty() {
        text.push_str("no marks found\n");
    }
    text
}

/// Returns a JSON array with an object for each completion mark.
pub(crate) fn document(listed: &[NodeMarks]) -> Value {
    summaries(listed)
        .map(|Summary { longest: mark, nodes }| {
            json!({
                "name": &*mark.name, "occurrence": &*mark.occurrence, "is_done": mark.attempts.is_none(),
                "attempts": mark.attempts, "remaining_ms": mark.remaining.map(millis), "nodes": nodes,
            })
        })
        .collect()
}

/// Returns whether the text has the form of a mark's name, rather than that of a period or a key, which only a listing can find.
pub(crate) fn is_name(text: &str) -> bool {
    match text.split_once(':') {
        Some(("for" | "day" | "week" | "month" | "year", _)) => true,
        Some((length, _)) => length
            .strip_suffix('s')
            .is_some_and(|seconds| seconds.parse::<u64>().is_ok()),
        None => text == "period",
    }
}
