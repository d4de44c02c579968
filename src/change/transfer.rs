//! Carries to the new nodes what outlives leases: a floor for tokens, and the marks of periods (N7, N11, N12).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::join_all;

use super::acceptors::Acceptors;
use super::error::ChangeError;
use super::survey::{Survey, require_quorum};
use crate::node::{Fault, StoredMark};
use crate::protocol::agreed_view::{List, Member};
use crate::protocol::fencing::TEN_YEARS;
use crate::protocol::quorum::quorum;

/// Most marks in one request.
const PAGE: usize = 200;

/// Copies the marks to a quorum of the target, and returns the floor. The survey must be of a joint view.
pub(super) async fn transfer(
    acceptors: &Acceptors,
    survey: &Survey,
    may_force: bool,
) -> Result<u64, ChangeError> {
    let (members, target) = (&survey.view.members, survey.view.destination());
    let exports = join_all(
        members
            .nodes
            .iter()
            .map(|member| export(acceptors, survey, member)),
    )
    .await;
    require_known_formats(members, &exports)?;
    let exports = match may_force && survey.deciders().is_err() {
        true => exports.into_iter().flatten().collect(),
        false => require_quorum(members, exports)?,
    };
    // Any quorum will do. The one with the smallest counters leaves out a node whose clock is far ahead.
    let mut floors: Vec<u64> = exports.iter().map(|(floor, _)| *floor).collect();
    floors.sort_unstable();
    let floor = floors
        .into_iter()
        .take(quorum(members.nodes.len()))
        .max()
        .unwrap_or(0);
    let marks = latest(exports.into_iter().flat_map(|(_, marks)| marks).collect());

    let imports = target
        .nodes
        .iter()
        .map(|member| import(acceptors, survey, member, &marks));
    let imports = join_all(imports).await;
    require_known_formats(target, &imports)?;
    let mut clocks = require_quorum(target, imports)?;
    clocks.sort_unstable_by(|one, other| other.cmp(one));
    let by = Duration::from_micros(floor.saturating_sub(clocks[quorum(target.nodes.len()) - 1]));
    // The clocks catch up during the wait for leases. Any counter may start a second ahead of them.
    match by > survey.longest_lease() + Duration::from_secs(1) && !may_force {
        true => Err(ChangeError::ClocksBehind { by }),
        false => Ok(floor),
    }
}

/// Fails if any node has met data of an unknown format. A quorum of other nodes does not make up for it: one mark is enough to say
/// that work is done.
fn require_known_formats<T>(list: &List, outcomes: &[Result<T, Fault>]) -> Result<(), ChangeError> {
    for (node, outcome) in list.addresses().into_iter().zip(outcomes) {
        if let Err(fault @ Fault::UnknownFormat { .. }) = outcome {
            return Err(ChangeError::UnknownFormat {
                node,
                fault: fault.clone(),
            });
        }
    }
    Ok(())
}

/// Returns the largest counter and the marks of a member that refuses earlier views.
async fn export(
    acceptors: &Acceptors,
    survey: &Survey,
    member: &Member,
) -> Result<(u64, Vec<StoredMark>), Fault> {
    let state = &survey.installed(survey.decider(member)?)?.node;
    let node = acceptors.node(&member.address)?;
    let connection = node.connection();
    let now = UNIX_EPOCH + Duration::from_micros(state.clock);
    let (mut floor, mut marks, mut next) = (state.oldest_counter, Vec::new(), Some(0));
    while let Some(from) = next {
        let page = acceptors.in_time(node.export(state.memory, from)).await?;
        // No client takes a token from a counter that is years ahead (F5).
        let credible = page
            .counters
            .into_iter()
            .filter(|counter| counter.saturating_sub(state.clock) < TEN_YEARS);
        floor = credible.fold(floor, u64::max);
        marks.extend(
            page.marks
                .into_iter()
                .filter(|stored| stored.mark.is_plausible(now)),
        );
        next = page.next;
    }
    // A new connection may mean a restart, after which the cursor may have skipped keys.
    match node.connection() == connection {
        true => Ok((floor, marks)),
        false => Err(Fault::ConnectionLost {
            reason: "while its counters were read".into(),
        }),
    }
}

/// Returns the latest mark of each key.
fn latest(mut marks: Vec<StoredMark>) -> Vec<StoredMark> {
    marks.sort_unstable_by_key(|stored| stored.mark.end_ms);
    let by_key: BTreeMap<Arc<str>, _> = marks
        .into_iter()
        .map(|stored| (stored.key.clone(), stored))
        .collect();
    by_key.into_values().collect()
}

/// Writes the marks to a node of the target. Returns its clock.
async fn import(
    acceptors: &Acceptors,
    survey: &Survey,
    member: &Member,
    marks: &[StoredMark],
) -> Result<u64, Fault> {
    let (state, node) = (
        &survey.of(&member.address)?.node,
        acceptors.node(&member.address)?,
    );
    for page in marks.chunks(PAGE) {
        acceptors
            .in_time(node.import(state.memory, page.to_vec()))
            .await?;
    }
    Ok(state.clock)
}
