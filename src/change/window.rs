//! Checks that whoever changes the node set has the stored guard window as their own setting (M8).

use std::time::Duration;

use super::error::ChangeError;
use super::plan::Plan;
use crate::options::{advice_on_own_window, lacks_long_window};
use crate::sys::log;

/// Refuses to remove a working member while only the nodes have the long window: the clients may have relied on
/// that member to keep it. Any other change may be a repair, which must not wait, so it only gets a warning.
pub(super) fn check(plan: &Plan, own_window: Duration) -> Result<(), ChangeError> {
    let stored = plan.survey.stored_window.map(|stored| stored.longest);
    let Some(window) = stored.filter(|stored| lacks_long_window(own_window, *stored)) else {
        return Ok(());
    };
    if removes_answering_member(plan) && !is_under_way(plan) {
        return Err(ChangeError::WindowOnlyStored { window });
    }
    log::warn!(
        target: "quorlock::window",
        "this change was planned without the set's guard window as its own setting; {}",
        advice_on_own_window(window)
    );
    Ok(())
}

fn removes_answering_member(plan: &Plan) -> bool {
    let members = plan.survey.view.members();
    let mut removed = members.iter().filter(|member| !plan.target.contains(member));
    removed.any(|member| plan.survey.snapshot(member).is_ok())
}

/// Returns whether the plan continues a change, or replaces one that is stuck.
fn is_under_way(plan: &Plan) -> bool {
    let proposed = plan.survey.proposed();
    plan.survey.view.target.is_some() || proposed.is_some_and(|view| plan.is_destination_of(&view))
}
