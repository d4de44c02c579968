//! Whether the restart guard is off, and what to do about nodes that it leaves out.

use quorlock::node::Fault;
use quorlock::{NodeConfig, Redlock, split_urls};

use crate::args::{Command, Nodes};
use crate::output::event::{Event, Weight};
use crate::output::report::Report;

/// Returns whether the option or the URLs turn the guard off. Wrong URLs are reported when the command connects.
pub(crate) fn is_off(nodes: &Nodes) -> bool {
    let mut urls = nodes
        .node
        .iter()
        .flat_map(|list| split_urls(list).unwrap_or_default());
    // One URL is enough: URLs that disagree are refused.
    nodes.no_restart_guard
        || urls.any(|url| NodeConfig::from_url(&url).is_ok_and(|node| node.is_disposable()))
}

/// Says that the guard is off, once for the whole command.
pub(crate) fn warn_if_off(command: &Command, report: &Report) {
    // That is one of the doctor's findings, which `-q` does not hide.
    if matches!(command, Command::Doctor(_)) || !command.guarded_nodes().is_some_and(is_off) {
        return;
    }
    report.event(&Event::Log {
        weight: Weight::Warning,
        text: "the restart guard is off: after a restart, a flush or a fail-over, a lock can have two holders. Keep it on in production",
    });
}

/// Returns the way out of the restart guard, as a clause that follows a message. Empty if no fault is the guard's.
pub(crate) fn advice<'a>(faults: impl IntoIterator<Item = &'a Fault>) -> String {
    // One node that clients have used shows that the set is not new, which rules out `quorlock init`.
    let guarded = faults.into_iter().filter(|fault| fault.is_restart_guard());
    let telling = guarded.max_by_key(|fault| matches!(fault, Fault::Replaced { .. }));
    match telling.and_then(Fault::guard_advice) {
        Some(advice) => format!("; {advice}"),
        None => String::new(),
    }
}

/// As [`advice`], for the nodes that are left out now.
pub(crate) fn current_advice(redlock: &Redlock) -> String {
    let nodes = redlock.nodes();
    advice(nodes.iter().filter_map(|node| node.left_out.as_ref()))
}
