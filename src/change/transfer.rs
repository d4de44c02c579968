//! Copies what outlives leases to the next list of nodes: a floor for tokens, marks of periods, and the guard window (N7, N11, N12).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::acceptors::Acceptors;
use super::error::ChangeError;
use super::survey::{Reading, Survey, quorum_of, require_quorum};
use crate::node::{Fault, StoredMark};
use crate::protocol::fencing::TEN_YEARS;
use crate::protocol::quorum::quorum;
use crate::protocol::set::agreed_view::{List, Member};
use crate::protocol::set::restart_guard::Window;

/// Most marks in one request.
const PAGE: usize = 200;

/// Copies the marks to a quorum of `list`, and returns the floor. The survey must be of a joint view.
pub(super) async fn transfer(
    acceptors: &Acceptors,
    survey: &Survey,
    list: &List,
) -> Result<u64, ChangeError> {
    let survey = match survey.may_force {
        true => &acceptors.survey_all().await,
        false => survey,
    };
    let started = Instant::now();
    let sources = survey
        .readings
        .values()
        .flatten()
        .filter(|reading| is_source(survey, reading));
    let exports =
        sources.map(|reading| async { (reading.address.clone(), export(acceptors, reading).await) });
    let exports = BTreeMap::from_iter(join_all(exports).await);
    require_known_formats(&exports)?;
    let floor = floor(survey, &exports)?;
    let mut marks = Vec::new();
    for (node, export) in exports {
        match export {
            Ok((_, found)) => marks.extend(found),
            // A forced step needs the marks of each node: this one may have the last copy.
            Err(fault) if survey.may_force => return Err(ChangeError::MarksUnread { node, fault }),
            Err(_) => {}
        }
    }
    let marks = latest(marks);

    let imports = list
        .nodes
        .iter()
        .map(|member| import(acceptors, survey.voter(list, member), &marks, survey.stored));
    let imports = join_all(imports).await;
    require_known_formats(list.addresses().iter().zip(&imports))?;
    let mut clocks = require_quorum(list, imports)?;
    clocks.sort_unstable_by(|one, other| other.cmp(one));
    let by = Duration::from_micros(floor.saturating_sub(clocks[quorum(list.nodes.len()) - 1]));
    // The clocks were read before the transfer. They catch up until the wait for leases, or a longer transfer, ends. Any counter may
    // start a second ahead of them.
    let caught_up = survey.longest_lease().max(started.elapsed());
    match by > caught_up + Duration::from_secs(1) && !survey.may_force {
        true => Err(ChangeError::ClocksBehind { by }),
        false => Ok(floor),
    }
}

/// A node's largest counter, and its marks.
type Exported = Result<(u64, Vec<StoredMark>), Fault>;

/// Returns whether a node's marks are copied. Its incarnation does not matter: a mark that survived a loss of data is still true.
/// Force also reads the target, and nodes that have left this set.
fn is_source(survey: &Survey, reading: &Reading) -> bool {
    let view = &survey.view;
    let is_known = || reading.acceptor.view.is_some() || view.destination().find(&reading.address).is_some();
    reading.other_set(view).is_none()
        && (view.members.find(&reading.address).is_some() || survey.may_force && is_known())
}

/// Returns the largest counter of a quorum of members that refuse earlier views; by force, the largest that is left anywhere.
fn floor(survey: &Survey, exports: &BTreeMap<Arc<str>, Exported>) -> Result<u64, ChangeError> {
    if survey.needs_force() {
        return Ok(exports
            .values()
            .flatten()
            .map(|(largest, _)| *largest)
            .max()
            .unwrap_or(0));
    }
    let largest = |member: &Member| {
        survey.installed(survey.decider(member)?)?;
        let export = exports.get(&member.address).ok_or(Fault::NoMember)?;
        export.as_ref().map(|(largest, _)| *largest).map_err(Fault::clone)
    };
    // Any quorum will do. The one with the smallest counters leaves out a node whose clock is far ahead.
    let mut floors = quorum_of(&survey.view.members, largest)?;
    floors.sort_unstable();
    Ok(floors[quorum(survey.view.members.nodes.len()) - 1])
}

/// Fails if any node has met data of an unknown format. A quorum of other nodes does not make up for it: one mark is enough to say
/// that work is done.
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

async fn export(acceptors: &Acceptors, reading: &Reading) -> Exported {
    let (state, node) = (&reading.node, acceptors.node(&reading.address)?);
    let connection = node.connection();
    let (mut floor, mut marks, mut next) = (state.oldest_counter, Vec::new(), Some(0));
    while let Some(from) = next {
        let page = acceptors.in_time(node.export(state.memory, from)).await?;
        // No client takes a token from a counter that is years ahead (F5).
        let credible = page
            .counters
            .into_iter()
            .filter(|counter| counter.saturating_sub(state.clock) < TEN_YEARS);
        floor = credible.fold(floor, u64::max);
        marks.extend(page.marks);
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
    marks.sort_unstable_by_key(|stored| (stored.mark.end_ms, stored.ttl));
    let by_key: BTreeMap<Arc<str>, _> = marks
        .into_iter()
        .map(|stored| (stored.key.clone(), stored))
        .collect();
    by_key.into_values().collect()
}

/// Writes the marks and the window to a node. Returns its clock.
async fn import(
    acceptors: &Acceptors,
    reading: Result<&Reading, Fault>,
    marks: &[StoredMark],
    window: Option<Window>,
) -> Result<u64, Fault> {
    let reading = reading?;
    let (state, node) = (&reading.node, acceptors.node(&reading.address)?);
    if let Some(window) = window.filter(|window| state.window != Some(*window)) {
        acceptors.in_time(node.store_window(window)).await?;
    }
    for page in marks.chunks(PAGE) {
        acceptors
            .in_time(node.import(state.memory, page.to_vec()))
            .await?;
    }
    Ok(state.clock)
}
