//! An inspected lock, as the commands print it.

use std::fmt::Write as _;

use quorlock::{Inspection, Leak, Occurrence};

use crate::exit::{self, Failure};
use crate::output::holder;
use crate::output::report::escape_control_characters;

/// Returns a lock and its holder as a line.
pub(crate) fn line(lock: &Inspection) -> String {
    line_with_periods(lock, &[])
}

fn line_with_periods(lock: &Inspection, done: &[&Occurrence]) -> String {
    let line = holder::line_with_periods(lock, done);
    escape_control_characters(&format!("{}: {line}", lock.resource)) + "\n"
}

/// Returns the lock's line, and a line for each owner that shares it and for each node.
pub(crate) fn text(lock: &Inspection) -> String {
    text_with_periods(lock, &[])
}

/// As [`text`], with the calendar periods for which the lock's job is `done`.
pub(crate) fn text_with_periods(lock: &Inspection, done: &[&Occurrence]) -> String {
    let mut text = line_with_periods(lock, done);
    for sharer in &lock.sharers {
        let _ = writeln!(
            text,
            "  {}",
            escape_control_characters(&holder::sharer_line(sharer))
        );
    }
    for node in &lock.nodes {
        let line = escape_control_characters(&holder::node_line(node));
        let _ = writeln!(text, "  {}: {line}", node.node);
    }
    text
}

/// Fails if a counter, mark or term cannot be read: a script must not take it for none.
pub(crate) fn require_known_format(lock: &Inspection) -> Result<(), Failure> {
    lock.unknown_format().map_or(Ok(()), |fault| {
        Err(Failure::new(exit::NO_QUORUM, fault.to_string()))
    })
}

pub(crate) fn leak_name(leak: &Leak) -> &'static str {
    match leak {
        Leak::Endless => "no_expiry",
        Leak::WrongType => "wrong_type",
        Leak::Partial => "partial",
        Leak::EndlessCounter => "counter_without_expiry",
        _ => "other",
    }
}
