//! The nodes' states as text for the screen. A state that is too long for the table is summarised there, and
//! explained below the table.

use std::fmt::Write as _;
use std::time::Duration;

use quorlock::cli::FaultExt;

use super::fit;
use crate::output::format::counted;
use crate::output::report::escape_control_characters;
use crate::survey::node_states::Line;

/// Returns the whole state of a node.
pub(super) fn state(node: &Line) -> String {
    let mut text = node.words();
    if node.is_good() {
        for warning in &node.warnings {
            let _ = write!(text, "; {warning}");
        }
    }
    escape_control_characters(&text)
}

/// Returns the node's state if it fits into `columns`, and otherwise a few words, which fit into 80 columns
/// even beside the longest name.
pub(super) fn cell(node: &Line, columns: usize) -> String {
    let state = state(node);
    if fit::width(&state) <= columns {
        return state;
    }
    let Some(fault) = &node.fault else {
        return format!("up; {}", counted(node.warnings.len(), "warning"));
    };
    match fault.gives_locks_in().filter(|_| fault.is_restart_guard()) {
        Some(time) => {
            let time = humantime::format_duration(Duration::from_secs(time.as_secs() + 1));
            format!("restart guard: {time}")
        }
        None => fault.kind().replace('_', " "),
    }
}

/// Returns a paragraph for each state that does not fit into `columns`, with the names of its nodes. Faults come
/// before warnings. The restart guard needs no paragraph, because its summary has all that varies.
pub(super) fn explanations(nodes: &[Line], columns: usize) -> Vec<String> {
    let is_in_guard = |node: &Line| node.fault.as_ref().is_some_and(FaultExt::is_restart_guard);
    let mut unexplained = Vec::from_iter(nodes.iter().filter(|node| !is_in_guard(node)));
    unexplained.sort_by_key(|node| node.is_good());
    let mut groups: Vec<(String, Vec<&str>)> = Vec::new();
    for node in unexplained {
        let state = state(node);
        match groups.iter_mut().find(|(other, _)| *other == state) {
            Some((_, names)) => names.push(&node.node),
            None if fit::width(&state) > columns => groups.push((state, vec![&node.node])),
            None => {}
        }
    }
    let paragraph = |(state, names): (String, Vec<&str>)| {
        if names.len() == nodes.len() && nodes.len() > 1 {
            return format!("each node: {state}");
        }
        format!("{}: {state}", escape_control_characters(&names.join(", ")))
    };
    groups.into_iter().map(paragraph).collect()
}
