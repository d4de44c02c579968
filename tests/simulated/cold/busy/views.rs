//! Follows the views that proposers install, and checks that each version has one content (I8).

use std::sync::Arc;

use quorlock::change::AgreedView;

use super::plan::Plan;
use super::records::Records;
use crate::cold::process::{address, node_at};
use crate::cold::world::Node;
use crate::node_model::change;

pub(super) fn check_installed(records: &mut Records, plan: &Plan, view: Arc<AgreedView>) {
    if records.views.contains(&view) {
        return;
    }
    let has_first_list = view
        .members()
        .iter()
        .map(|it| node_at(it))
        .eq(0..plan.first_members);
    // A proposer with a later list has found no view on a quorum of it.
    if view.version() == 1 && !has_first_list && records.has_lost_data {
        forget_change(records);
    }
    if records
        .views
        .iter()
        .any(|known| known.version() == view.version())
        && !records.change_is_forgotten
    {
        records.violated(format!("I8: two views have the version of {view:?}"));
    }
    records.views.push(view);
}

/// Notes a loss of data, and whether it has left a quorum of an earlier list without a later view.
pub(super) fn note_loss(records: &mut Records, nodes: &[Node]) {
    records.has_lost_data = true;
    let version_at = |address: &str| {
        change::view(&nodes[node_at(address)].server.keyspace).map_or(0, |view| view.version())
    };
    let is_forgotten = records
        .views
        .iter()
        .filter(|view| view.target().is_some())
        .any(|joint| {
            let members = joint.members();
            let unaware = members.iter().filter(|it| version_at(it) < joint.version());
            2 * unaware.count() > members.len()
        });
    if is_forgotten {
        forget_change(records);
    }
}

/// Returns whether a change has ended without this node. Its keys are then left to expire.
pub(super) fn may_have_left(records: &Records, node: usize) -> bool {
    records
        .views
        .iter()
        .any(|view| view.target().is_none() && !view.members().contains(&address(node).into()))
}

fn forget_change(records: &mut Records) {
    if !std::mem::replace(&mut records.change_is_forgotten, true) {
        records.tally.count("change: forgotten, so I1 and I2 not checked");
    }
}
