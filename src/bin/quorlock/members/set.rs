//! The state of the set, and the plan of a change, for people and for programs.

use std::fmt::Write as _;
use std::sync::Arc;

use quorlock::change::{Plan, Survey, SurveyedNode};
use quorlock::node::Fault;
use serde_json::{Value, json};

use super::words;
use crate::format::{counted, millis, short};
use crate::nodes::quorum;
use crate::report::escape_control_characters;

/// What `--force` gives up.
pub(super) const FORCED: &str = "\
--force goes on without a quorum of the old nodes, or with tokens ahead of the new nodes' clocks. If the missing nodes still serve \
a client, or return with their data, a lock can have two holders. \
Tokens rise only if the new nodes' clocks are right, and the work of a period may be done twice.";

pub(super) fn document(survey: &Survey) -> Value {
    let view = survey.view();
    let node = |node: &SurveyedNode| {
        let fault = node.fault.as_ref();
        json!({"node": &*node.address, "version": node.version, "reason": fault.map(Fault::kind), "trouble": fault.map(Fault::to_string)})
    };
    json!({
        "version": view.version(), "members": words(&view.members()), "target": view.target().as_deref().map(words),
        "pinned": view.is_pinned(), "has_proposal": survey.proposed().is_some(),
        "nodes": survey.nodes().iter().map(node).collect::<Vec<_>>(),
    })
}

pub(super) fn text(survey: &Survey) -> String {
    let view = survey.view();
    let pinned = if view.is_pinned() { ", pinned" } else { "" };
    let mut text = format!("the set, version {}{pinned}: {view}\n", view.version());
    text += &nodes(survey, view.target().as_deref());
    if let Some(proposed) = survey.proposed() {
        let _ = writeln!(text, "proposed, and perhaps decided: {proposed}");
    }
    if view.target().is_some() || survey.proposed().is_some() {
        text += "a change is under way: `quorlock members finish` ends it, `quorlock members undo` takes it back\n";
    }
    text
}

pub(super) fn plan_document(plan: &Plan) -> Value {
    json!({
        "target": words(&plan.target), "pinned": plan.is_pinned, "needs_force": plan.needs_force,
        "guard_wait_ms": millis(plan.guard_wait), "leftover_wait_ms": millis(plan.leftover_wait),
        "lease_wait_ms": millis(plan.lease_wait),
    })
}

pub(super) fn plan_text(plan: &Plan) -> String {
    let (members, pinned) = (
        plan.survey.view().members(),
        if plan.is_pinned { ", pinned" } else { "" },
    );
    let size = |nodes: usize| format!("{} (quorum {})", counted(nodes, "node"), quorum(nodes));
    let mut text = format!(
        "from {} to {}{pinned}:\n",
        size(members.len()),
        size(plan.target.len())
    );
    text += &nodes(&plan.survey, Some(&plan.target));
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

/// Returns a line for each node.
fn nodes(survey: &Survey, target: Option<&[Arc<str>]>) -> String {
    let (members, version) = (survey.view().members(), survey.view().version());
    let line = |node: SurveyedNode| {
        let is_member = members.contains(&node.address);
        let role = match target {
            None => "",
            Some(_) if !is_member => "joins   ",
            Some(target) if target.contains(&node.address) => "stays   ",
            Some(_) => "leaves  ",
        };
        let state = match (node.fault, node.version) {
            (Some(fault), _) => fault.to_string(),
            (None, Some(stored)) if is_member && stored != version => format!("up, has version {stored}"),
            (None, _) => "up".to_owned(),
        };
        escape_control_characters(&format!("  {role}{}: {state}", node.address)) + "\n"
    };
    let mut lines: Vec<String> = survey.nodes().into_iter().map(line).collect();
    lines.sort_unstable();
    lines.concat()
}
