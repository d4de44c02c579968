//! Formats an inspected lock as text, with control characters escaped.

use std::fmt::Write as _;

use quorlock::cli::causes;
use quorlock::node::Fault;
use quorlock::{Inspection, Leak, Redlock};

use crate::exit::{self, Failure};
use crate::output::event::{Event, EventLevel};
use crate::output::holder;
use crate::output::report::{Report, escape_control_characters};

/// Returns one line with the lock's name, its state, its holder, and the notes of all holders.
pub(crate) fn line(lock: &Inspection) -> String {
    let notes = lock.sharers.iter().map(|sharer| sharer.note.as_deref());
    let notes: String = notes.map(holder::note_words).collect();
    titled(lock, &(holder::line(lock) + &notes))
}

fn titled(lock: &Inspection, line: &str) -> String {
    escape_control_characters(&format!("{}: {line}", lock.resource)) + "\n"
}

/// Returns the lock's summary line, followed by a line for each reader, permit holder or waiting writer, for the oldest
/// waiters, and for each node.
pub(crate) fn text(lock: &Inspection) -> String {
    text_below(lock, &holder::line(lock), &[])
}

/// As [`text`], with another `summary`, and with `further_lines` just below it.
pub(crate) fn text_below(lock: &Inspection, summary: &str, further_lines: &[String]) -> String {
    let mut text = titled(lock, summary);
    for line in further_lines
        .iter()
        .cloned()
        .chain(lock.sharers.iter().map(holder::sharer_line))
        .chain(holder::waiter_lines(lock))
    {
        let _ = writeln!(text, "  {}", escape_control_characters(&line));
    }
    for node in &lock.nodes {
        let line = escape_control_characters(&holder::node_line(node));
        let _ = writeln!(text, "  {}: {line}", node.node);
    }
    text
}

/// Fails if the lock's fencing counter, completion mark or election term is stored in an unknown format. A script must not
/// mistake an unreadable value for a missing value.
pub(crate) fn require_known_format(lock: &Inspection) -> Result<(), Failure> {
    match lock.unknown_format() {
        Some(fault) => Err(Failure::new(
            exit::NO_QUORUM,
            format!(
                "{fault}. Run `quorlock doctor` first: a server setting can cause this, too, and then no upgrade helps"
            ),
        )),
        None => Ok(()),
    }
}

/// Says why a report is uncertain, if the list that other clients use lacks some of these nodes.
pub(crate) fn warn_of_outsiders(redlock: &Redlock, report: &Report) {
    let nodes = redlock.nodes();
    let causes = causes(nodes.iter().filter_map(|node| match node.left_out.as_ref()? {
        fault @ Fault::OtherNodes(conflict)
            if conflict.agreed.is_none() && !conflict.theirs.contains(&node.name) =>
        {
            Some((&*node.name, fault))
        }
        _ => None,
    }));
    if !causes.is_empty() {
        report.event(&Event::Log {
            weight: EventLevel::Warning,
            text: &format!("{causes}so some nodes may lack a holder's key: see `quorlock status`"),
        });
    }
}

/// Returns the name of a kind of leak (such as a lock key without an expiry), as used in JSON output and metric labels.
pub(crate) fn leak_name(leak: &Leak) -> &'static str {
    match leak {
        Leak::Endless => "no_expiry",
        Leak::WrongType => "wrong_type",
        Leak::Partial => "partial",
        Leak::EndlessCounter => "counter_without_expiry",
        _ => "other",
    }
}
