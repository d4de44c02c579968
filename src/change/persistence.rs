//! Keeps a long guard window from moving to nodes that can all lose it in a restart (M8).

use std::sync::Arc;
use std::time::Duration;

use super::acceptors::Acceptors;
use super::error::ChangeError;
use super::plan::Plan;
use crate::node::Fault;
use crate::options::DEFAULT_GUARD_WINDOW;
use crate::sys::join::join_all;

/// Refuses a new change that would take the last append-only file from a set with a long stored window.
/// After a restart, new clients would wait only for their own window, and could take a lock that is held.
pub(super) async fn check(acceptors: &Acceptors, plan: &Plan) -> Result<(), ChangeError> {
    let survey = &plan.survey;
    let window = survey
        .stored_window
        .map_or(Duration::ZERO, |stored| stored.longest);
    let known_to_clients = DEFAULT_GUARD_WINDOW.max(acceptors.times.own_window.unwrap_or_default());
    let latest = survey.proposed().unwrap_or_else(|| survey.view.clone());
    if window <= known_to_clients || latest.destination().has_addresses(&plan.target) {
        return Ok(());
    }
    let members = survey.view.members();
    if !append_only_files(acceptors, plan, &members)
        .await
        .contains(&Ok(Some(true)))
    {
        return Ok(());
    }
    let files = append_only_files(acceptors, plan, &plan.target).await;
    // A member that is down may have the file. An added node has to answer, as for the rest of the plan.
    let mut may_have_file = false;
    for (node, file) in plan.target.iter().cloned().zip(files) {
        match file {
            Err(fault) if !members.contains(&node) => return Err(ChangeError::Unavailable { node, fault }),
            file => may_have_file |= file != Ok(Some(false)),
        }
    }
    if may_have_file {
        Ok(())
    } else {
        Err(ChangeError::NoPersistence { window })
    }
}

/// Asks each node whether it has an append-only file. Does not wait again for a node that missed the survey.
async fn append_only_files(
    acceptors: &Acceptors,
    plan: &Plan,
    addresses: &[Arc<str>],
) -> Vec<Result<Option<bool>, Fault>> {
    let requests = addresses.iter().map(|address| async move {
        plan.survey.snapshot(address)?;
        let request = acceptors.node(address)?.admin().has_append_only_file();
        acceptors.with_timeout(request).await
    });
    join_all(requests).await
}
