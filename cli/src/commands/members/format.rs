//! Formats the state of the node set, and the plan for changing it, as text and as JSON.

use std::fmt::Write as _;
use std::sync::Arc;

use quorlock::change::{Plan, Survey, SurveyedNode, WayOut};
use quorlock::cli::FaultExt;
use quorlock::node::Fault;
use serde_json::{Value, json};

use super::stranded::Stranded;
use super::{as_strs, fault_documents};
use crate::connect::nodes::quorum;
use crate::output::format::{counted, millis, short};
use crate::output::report::escape_control_characters;

/// The warning that lists the safety guarantees that `--force` gives up.
pub(super) const FORCE_WARNING: &str = "\
--force goes on without a quorum of the old nodes, or with tokens ahead of the new nodes' clocks, and takes nodes that have left \
another set. If missing nodes, old or new, still serve a client or return with their data, a lock can have two holders. \
Fencing tokens keep increasing only if the remaining nodes' clocks are right, and a --once-per job may run twice.";

/// Returns a sentence that names the command for recovering from an unfinished change or a lost quorum.
pub(super) fn advice(way_out: WayOut) -> &'static str {
    match way_out {
        WayOut::Undo => {
            "Unless the change is still running, `quorlock members undo` returns to the old nodes"
        }
        WayOut::Finish => {
            "The nodes may already have agreed to finish the change: `quorlock members finish --follow-changes` completes it"
        }
        WayOut::ForcedFinish => {
            "If the old nodes or their data are lost for good, `quorlock members finish --force --follow-changes` moves to the new nodes"
        }
        WayOut::ForcedUndo => {
            "If the new nodes or their data are lost for good, `quorlock members undo --force` returns to the old nodes"
        }
        WayOut::AskAllNodes => {
            "Some nodes of the set were not contacted. If your servers were started from another set's snapshots, see \
             'Clone or restore servers' in the manual. Otherwise repeat the command with --follow-changes"
        }
        _ => {
            "If the missing nodes or their data are lost for good, `quorlock members change --force --to URL,...` \
             moves to nodes that answer"
        }
    }
}

pub(super) fn document(survey: &Survey) -> Value {
    let view = survey.view();

    json!({
        "version": view.version(), "members": as_strs(&view.members()), "target": view.target().as_deref().map(as_strs),
        "pinned": view.is_pinned(), "has_proposal": survey.proposed().is_some(),
        "nodes": survey.nodes().iter().map(node_document).collect::<Vec<_>>(),
    })
}

fn node_document(node: &SurveyedNode) -> Value {
    let fault = node.fault.as_ref();
    json!({"node": &*node.address, "version": node.version, "reason": fault.map(Fault::kind), "trouble": fault.map(Fault::to_string)})
}

/// Formats the current view, the state of each node, and advice if a change is unfinished.
pub(super) fn text(survey: &Survey) -> String {
    let view = survey.view();
    let pinned = if view.is_pinned() { ", pinned" } else { "" };
    let mut text = format!("the set, version {}{pinned}: {view}\n", view.version());
    text += &node_lines(survey, view.target().as_deref());
    if let Some(proposed) = survey.proposed() {
        let _ = writeln!(
            text,
            "proposed node set, which the nodes may already have agreed on: {proposed}"
        );
    }
    let is_changing = view.target().is_some() || survey.proposed().is_some();
    match survey.way_out() {
        None | Some(WayOut::Undo | WayOut::Finish) if is_changing => {
            text += "a change is under way: `quorlock members finish --follow-changes` ends it, `quorlock members undo` takes it back\n";
        }
        Some(way_out) => text = text + advice(way_out) + "\n",
        None => {}
    }
    text
}

pub(super) fn plan_document(plan: &Plan, stranded: &Stranded) -> Value {
    let (old, new) = tolerated_failures(plan);
    json!({
        "target": as_strs(&plan.target), "pinned": plan.is_pinned, "needs_force": plan.needs_force,
        "guard_wait_ms": millis(plan.guard_wait), "leftover_wait_ms": millis(plan.leftover_wait),
        "lease_wait_ms": millis(plan.lease_wait), "survives": new, "survived_before": old,
        "other_prefixes": as_strs(&plan.other_prefixes), "unsearched": fault_documents(&plan.unsearched),
        "stranded_clients": as_strs(&stranded.clients),
    })
}

pub(super) fn plan_text(plan: &Plan) -> String {
    let members = plan.survey.view().members();
    let pinned = if plan.is_pinned { ", pinned" } else { "" };
    let mut text = format!(
        "from {} to {}{pinned}:\n",
        size_with_quorum(members.len()),
        size_with_quorum(plan.target.len())
    );
    text += &node_lines(&plan.survey, Some(&plan.target));
    let (old, new) = tolerated_failures(plan);
    let _ = writeln!(
        text,
        "the new set survives {}, the old one {old}",
        counted(new, "failed node")
    );
    let _ = writeln!(
        text,
        "waits {} for the restart guard and old keys, then about {} for leases",
        short(plan.guard_wait.max(plan.leftover_wait)),
        short(plan.lease_wait)
    );
    if plan.target.iter().any(|address| !members.contains(address)) {
        text += "clients need --follow-changes, or the new nodes' URLs: others may lose their leases, and get no locks afterwards\n";
    }
    text
}

fn size_with_quorum(nodes: usize) -> String {
    format!("{} (quorum {})", counted(nodes, "node"), quorum(nodes))
}

/// Returns how many nodes may fail without losing the quorum, before and after the change.
fn tolerated_failures(plan: &Plan) -> (usize, usize) {
    let old = plan.survey.view().members().len();
    let new = plan.target.len();
    (old - quorum(old), new - quorum(new))
}

pub(super) fn warnings(plan: &Plan, stranded: &Stranded) -> Vec<String> {
    let (old, new) = tolerated_failures(plan);
    let mut warnings = Vec::new();
    if new < old {
        warnings.push(format!(
            "the new set survives fewer failed nodes: {new} instead of {old}"
        ));
    }
    warnings.extend(stranded.warning());
    warnings.extend(prefix_warnings(plan));
    warnings
}

/// Returns warnings about other key prefixes on the same nodes. A change applies to one prefix only, so each of the
/// other prefixes needs a change of its own.
pub(super) fn prefix_warnings(plan: &Plan) -> Vec<String> {
    let mut warnings = Vec::new();
    let quoted: Vec<String> = plan
        .other_prefixes
        .iter()
        .map(|prefix| format!("{prefix:?}"))
        .collect();
    if !quoted.is_empty() {
        warnings.push(format!(
            "other key prefixes are on these nodes, and this change does not move them: {}. Each needs its own change, with \
             --key-prefix, before its clients get the new list: otherwise a lock can have two holders",
            quoted.join(", ")));
    }
    for (node, fault) in &plan.unsearched {
        warnings.push(format!("{node} may have other key prefixes, each of which needs its own change. It cannot be searched: {fault}"));
    }
    warnings
        .iter()
        .map(|text| escape_control_characters(text))
        .collect()
}

/// Returns one line for each node, with its state. Given a `target` list, each line also shows whether the node leaves,
/// stays or joins.
fn node_lines(survey: &Survey, target: Option<&[Arc<str>]>) -> String {
    let members = survey.view().members();
    let version = survey.view().version();
    let mut lines = Vec::new();
    for node in survey.nodes() {
        let is_member = members.contains(&node.address);
        let role = match target {
            None => "",
            Some(target) if !target.contains(&node.address) => "leaves  ",
            Some(_) if is_member => "stays   ",
            Some(_) => "joins   ",
        };
        let state = match (node.fault, node.version) {
            (Some(fault), _) => fault.to_string(),
            (None, Some(stored)) if is_member && stored != version => format!("up, has version {stored}"),
            (None, _) => "up".to_owned(),
        };
        lines.push(escape_control_characters(&format!("  {role}{}: {state}", node.address)) + "\n");
    }
    lines.sort_unstable();
    lines.concat()
}
