//! Copies the data that outlives leases to the next node list.
//!
//! Lock keys need no copying: their holders set them on the new nodes, and all others expire. Three things remain:
//!
//! * The *floor*, a lower bound for future fencing tokens, computed from the old nodes' counters (N7, N12).
//! * The completion marks (N11).
//! * The guard window that the nodes store.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::acceptors::Acceptors;
use super::error::ChangeError;
use super::marks::are_comparable;
use super::node_data::Exported;
use super::survey::{NodeSnapshot, Survey, quorum_of, require_quorum};
use crate::node::{Fault, StoredMark};
use crate::protocol::quorum::quorum;
use crate::protocol::set::agreed_view::List;
use crate::protocol::set::restart_guard::Window;
use crate::redis::scripts::marks::backup_number;
use crate::sys::join::join_all;

/// Copies the completion marks to a quorum of `list`, and returns a lower bound for future fencing tokens. `survey` must show a
/// change that is under way.
pub(super) async fn transfer(
    acceptors: &Acceptors,
    survey: &Survey,
    list: &List,
) -> Result<u64, ChangeError> {
    let survey = if survey.may_force {
        &acceptors.survey_all().await
    } else {
        survey
    };
    let started = Instant::now();
    let sources = survey
        .snapshots
        .values()
        .flatten()
        .filter(|snapshot| is_source(survey, snapshot));
    let exports =
        sources.map(|snapshot| async { (snapshot.address.clone(), export(acceptors, snapshot).await) });
    let exports: BTreeMap<_, _> = join_all(exports).await.into_iter().collect();
    require_known_formats(&exports)?;
    let floor = floor(survey, &exports)?;
    let mut marks_by_node = BTreeMap::new();
    for (node, export) in exports {
        match export {
            Ok((_, found)) => {
                marks_by_node.insert(node, found);
            }
            // A forced step cannot rely on a quorum, so this node may have the last copy of a completion mark.
            Err(fault) if survey.may_force => return Err(ChangeError::MarksUnread { node, fault }),
            Err(_) => {}
        }
    }
    let mut marks = current_marks(&marks_by_node, &survey.view.members);
    // A node parses a backup once for a run of its marks.
    marks.sort_by_cached_key(|stored| backup_number(&stored.key));

    let imports = list.nodes.iter().map(|member| {
        import(
            acceptors,
            survey.voter(list, member),
            &marks,
            survey.stored_window,
        )
    });
    let imports = join_all(imports).await;
    require_known_formats(list.addresses().iter().zip(&imports))?;
    let mut clocks = require_quorum(list, imports)?;
    clocks.sort_unstable_by(|one, other| other.cmp(one));
    let floor_ahead_by = Duration::from_micros(floor.saturating_sub(clocks[quorum(list.nodes.len()) - 1]));
    // A fencing counter that expires restarts from its node's clock. So the new nodes' clocks must have reached the old
    // counters (`floor`) when the change finishes, or tokens could repeat. The clocks were read before the transfer,
    // and advance during it and during the wait for leases. One second is tolerated, because any counter may start that
    // far ahead of its clock.
    let catch_up_time = survey.longest_lease().max(started.elapsed());
    if floor_ahead_by > catch_up_time + Duration::from_secs(1) && !survey.may_force {
        Err(ChangeError::ClocksBehind { by: floor_ahead_by })
    } else {
        Ok(floor)
    }
}

/// Returns whether to copy the completion marks from this node. Normally only the old nodes are sources. With force, so are the
/// new nodes and those that were removed from this set.
///
/// It does not matter whether the node has lost data: a mark that has survived is still true.
pub(super) fn is_source(survey: &Survey, snapshot: &NodeSnapshot) -> bool {
    let view = &survey.view;
    if snapshot.foreign_view(view).is_some() {
        return false;
    }
    if view.members.find(&snapshot.address).is_some() {
        return true;
    }
    survey.may_force
        && (snapshot.acceptor.view.is_some() || view.destination().find(&snapshot.address).is_some())
}

/// Returns a lower bound for future fencing tokens: the largest counter on a quorum of the old nodes that store the
/// change, and so grant no more tokens under earlier node lists. If the change is forced for lack of a quorum, returns
/// the largest counter on any reachable node.
fn floor(survey: &Survey, exports: &BTreeMap<Arc<str>, Exported>) -> Result<u64, ChangeError> {
    if survey.needs_force() {
        return Ok(exports
            .values()
            .flatten()
            .map(|(largest, _)| *largest)
            .max()
            .unwrap_or(0));
    }
    let mut floors = quorum_of(&survey.view.members, |member| {
        survey.installed(survey.decider(member)?)?;
        let export = exports.get(&member.address).ok_or(Fault::NoMember)?;
        export.as_ref().map(|(largest, _)| *largest).map_err(Fault::clone)
    })?;
    // Any quorum is safe. Take the one with the smallest counters, which leaves out a node whose clock is far ahead.
    floors.sort_unstable();
    Ok(floors[quorum(survey.view.members.nodes.len()) - 1])
}

/// Fails if any node reported data in an unknown format. A quorum of other nodes cannot compensate: the unreadable key
/// may be the only record that a scheduled job has run.
fn require_known_formats<'a, T: 'a>(
    outcomes: impl IntoIterator<Item = (&'a Arc<str>, &'a Result<T, Fault>)>,
) -> Result<(), ChangeError> {
    for (node, outcome) in outcomes {
        if let Err(fault @ Fault::UnknownFormat { .. }) = outcome {
            return Err(ChangeError::UnknownFormat {
                node: node.clone(),
                fault: fault.clone(),
            });
        }
    }
    Ok(())
}

/// Scans one node for its largest fencing counter, and for its completion marks.
async fn export(acceptors: &Acceptors, snapshot: &NodeSnapshot) -> Exported {
    acceptors.data(snapshot)?.export(None).await
}

/// Returns one completion mark for each Redis key.
// Compiled only in the programs that change the set.
#[inline]
fn current_marks(marks_by_node: &BTreeMap<Arc<str>, Vec<StoredMark>>, members: &List) -> Vec<StoredMark> {
    let mut by_key: BTreeMap<&str, Vec<(&str, &StoredMark)>> = BTreeMap::new();
    for (node, marks) in marks_by_node {
        for stored in marks {
            by_key.entry(&stored.key).or_default().push((node, stored));
        }
    }
    by_key
        .values()
        .filter_map(|copies| current_mark(copies, members))
        .collect()
}

/// Returns the latest of one key's marks, each given with its node. A period whose length a quorum has comes first: a node that was down
/// when a daily job became hourly still has the day's mark, which ends later (N11).
fn current_mark(copies: &[(&str, &StoredMark)], members: &List) -> Option<StoredMark> {
    let length_has_quorum = |stored: &StoredMark| {
        // Members are counted, not copies, because a scan may return a key twice.
        let agreeing = members.nodes.iter().filter(|member| {
            copies
                .iter()
                .any(|(node, copy)| *node == &*member.address && are_comparable(copy, stored))
        });
        agreeing.count() >= quorum(members.nodes.len())
    };
    copies
        .iter()
        .map(|(_, stored)| *stored)
        .max_by_key(|stored| (length_has_quorum(stored), stored.mark.end_ms, stored.ttl))
        .cloned()
}

/// Writes the completion marks and the guard window to a node. Returns the node's clock at the time of the survey, in
/// microseconds.
async fn import(
    acceptors: &Acceptors,
    snapshot: Result<&NodeSnapshot, Fault>,
    marks: &[StoredMark],
    window: Option<Window>,
) -> Result<u64, Fault> {
    let snapshot = snapshot?;
    let state = &snapshot.agreement;
    let node = acceptors.node(&snapshot.address)?;
    if let Some(window) = window.filter(|window| state.window != Some(*window)) {
        acceptors.with_timeout(node.admin().store_window(window)).await?;
    }
    acceptors.data(snapshot)?.import(marks).await?;
    Ok(state.clock)
}
