//! Warnings and advice about the restart guard.

use quorlock::NodeConfig;
use quorlock::cli::{self, GuardAdvice, split_urls};
use quorlock::node::Fault;

use crate::args::{Command, Nodes};
use crate::output::event::{Event, EventLevel};
use crate::output::report::Report;

/// Returns whether `--no-restart-guard` or a node URL disables the restart guard. Invalid URLs are ignored here; they are
/// reported when the client connects.
pub(crate) fn is_off(nodes: &Nodes) -> bool {
    let mut urls = nodes
        .node
        .iter()
        .flat_map(|list| split_urls(list).unwrap_or_default());
    // One URL is enough, because connecting fails if the URLs disagree on this setting.
    nodes.no_restart_guard
        || urls.any(|url| NodeConfig::from_url(&url).is_ok_and(|node| cli::is_disposable(&node)))
}

/// Prints a warning if the restart guard is disabled, because a restarted node could then grant a lock that is still held. Called
/// once per process, however many clients the subcommand creates.
pub(crate) fn warn_if_off(command: &Command, report: &Report) {
    // `doctor` reports this unsafe setting among its findings, even with `-q`, so it needs no extra warning.
    if matches!(command, Command::Doctor(_)) || !command.guarded_nodes().is_some_and(is_off) {
        return;
    }
    report.event(&Event::Log {
        weight: EventLevel::Warning,
        text: "the restart guard is off: after a restart, a flush or a failover, a lock can have two holders. Keep it on if the lock protects data",
    });
}

/// Returns advice about nodes in their restart guard, as a sentence to append to a message. Empty if none of
/// the faults has that cause.
pub(crate) fn advice<'a>(
    faults: impl IntoIterator<Item = &'a Fault>,
    was_used: bool,
    key_prefix: &str,
) -> String {
    GuardAdvice::of(faults, was_used, key_prefix)
        .map_or_else(String::new, |advice| format!(". {}", advice.next_step(None)))
}
