//! Finds the completion marks that some members lack, and copies them from the other members (N16).
//!
//! A scan only tells which keys to compare. It can take minutes, in which marks are set, deleted or expire. So each key is read again on
//! all nodes just before its mark is copied.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::node_data::{MARKS_PER_REQUEST, NodeData, RequestTimeout};
use crate::node::{Fault, StoredMark};
use crate::options::DONE_SUFFIX;
use crate::protocol::set::restart_guard::Window;
use crate::redis::scripts::marks::backup_number;
use crate::request::{Nodes, Voter};
use crate::schedule::notes::is_note;
use crate::sys::join::join_all;

/// What [`Redlock::copy_marks`](crate::Redlock::copy_marks) has done on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CopiedMarks {
    /// The node's name: an address without credentials.
    pub node: Arc<str>,
    /// How many marks the node had before.
    pub found: usize,
    /// How many [completion marks](crate::docs::design::glossary) were copied to the node.
    pub copied: usize,
    /// Why the node could not be read or written. It may then still lack marks, or have marks that the other nodes lack.
    pub fault: Option<Fault>,
}

/// Gives each member the marks that it lacks. A node that fails does not stop the others.
pub(crate) async fn copy(nodes: Nodes, timeout: RequestTimeout) -> Vec<CopiedMarks> {
    let (mut comparison, mut keys) = Comparison::scan(&nodes, &timeout, None).await;
    comparison.copy_window().await;
    // A node parses a backup once for a run of its marks.
    keys.sort_by_cached_key(|key| backup_number(key));
    for page in keys.chunks(MARKS_PER_REQUEST) {
        let missing = comparison.missing(page).await;
        let members = comparison.members.iter_mut().zip(&missing);
        let imports: Vec<_> = members.map(|(member, marks)| member.import(marks)).collect();
        join_all(imports).await;
    }
    comparison
        .members
        .into_iter()
        .map(|member| member.outcome)
        .collect()
}

/// Compares the completion marks of one set's members.
pub(crate) struct Comparison {
    members: Vec<Member>,
}

impl Comparison {
    /// Scans all members at once, each to its end or until `enough_marks` are found. Also returns the keys whose marks seem to differ.
    pub(crate) async fn scan(
        nodes: &Nodes,
        timeout: &RequestTimeout,
        enough_marks: Option<usize>,
    ) -> (Comparison, Vec<Arc<str>>) {
        let scans: Vec<_> = nodes
            .members()
            .iter()
            .map(|node| Member::scan(node.clone(), timeout.clone(), enough_marks))
            .collect();
        let (mut members, found): (Vec<_>, Vec<_>) = join_all(scans).await.into_iter().unzip();
        if let Err(fault) = require_one_set(&members) {
            for member in &mut members {
                member.data = None;
                member.outcome.fault = Some(fault.clone());
            }
            return (Comparison { members }, Vec::new());
        }
        (Comparison { members }, keys_of(&missing_by_node(&found)))
    }

    /// Gives the guard window to the members that lack it, as the heartbeat of a client that takes locks would (M8).
    async fn copy_window(&mut self) {
        let stored = self
            .members
            .iter()
            .filter_map(|member| member.data.as_ref()?.state.window);
        let Some(window) = stored.reduce(Window::strictest) else {
            return;
        };
        for member in &mut self.members {
            if let Some(data) = &member.data
                && data.state.window.is_none()
            {
                member.outcome.fault = data
                    .timeout
                    .apply(data.node.admin().store_window(window))
                    .await
                    .err();
            }
        }
    }

    /// Reads these keys on all members. Returns for each member the marks that it lacks; none if it cannot be read.
    pub(crate) async fn missing(&mut self, keys: &[Arc<str>]) -> Vec<Vec<StoredMark>> {
        let reads: Vec<_> = self.members.iter_mut().map(|member| member.read(keys)).collect();
        missing_by_node(&join_all(reads).await)
    }
}

/// Fails if clients have used two of the nodes only in lists without a common address. A mark from another set would make this set
/// skip work that it has never done. A new server has no list yet, and fits any set.
fn require_one_set(members: &[Member]) -> Result<(), Fault> {
    let reached = members.iter().filter_map(|member| member.data.as_ref());
    let used: Vec<_> = reached.filter(|data| !data.state.used_lists.is_empty()).collect();
    for one in &used {
        let addresses = one.state.used_lists.concat();
        for other in &used {
            if !other
                .state
                .used_lists
                .iter()
                .flatten()
                .any(|address| addresses.contains(address))
            {
                let message = format!(
                    "{} and {} serve different sets of nodes, so nothing was copied: check the list of nodes",
                    one.node.name(),
                    other.node.name()
                );
                return Err(Fault::Server {
                    message: message.into(),
                });
            }
        }
    }
    Ok(())
}

/// Returns the keys of several nodes' marks, each once.
pub(crate) fn keys_of(by_node: &[Vec<StoredMark>]) -> Vec<Arc<str>> {
    let mut keys: Vec<_> = by_node
        .iter()
        .flatten()
        .map(|stored| stored.key.clone())
        .collect();
    keys.sort_unstable();
    keys.dedup();
    keys
}

/// The marks that were read from a node. `None` if the node has failed.
type Found = Option<Vec<StoredMark>>;

struct Member {
    /// `None` once a read has failed, so that a node that hangs costs only one timeout.
    data: Option<NodeData>,
    outcome: CopiedMarks,
}

impl Member {
    async fn scan(
        node: Arc<dyn Voter>,
        timeout: RequestTimeout,
        enough_marks: Option<usize>,
    ) -> (Member, Found) {
        let name = node.name().clone();
        let scanned = Member::export(node, timeout, enough_marks).await;
        let outcome = CopiedMarks {
            node: name,
            found: scanned.as_ref().map_or(0, |(_, marks)| marks.len()),
            copied: 0,
            fault: scanned.as_ref().err().cloned(),
        };
        let (data, found) = scanned.ok().unzip();
        (Member { data, outcome }, found)
    }

    async fn export(
        node: Arc<dyn Voter>,
        timeout: RequestTimeout,
        enough_marks: Option<usize>,
    ) -> Result<(NodeData, Vec<StoredMark>), Fault> {
        let state = timeout.apply(node.admin().agreement(None)).await?;
        let data = NodeData { node, state, timeout };
        let (_, mut marks) = data.export(enough_marks).await?;
        // Notes decide nothing, and later runs write them again (L8).
        marks.retain(|stored| !occurrence_name(&stored.key).is_some_and(is_note));
        Ok((data, marks))
    }

    async fn read(&mut self, keys: &[Arc<str>]) -> Found {
        let answer = self.data.as_ref()?.read(keys).await;
        if let Err(fault) = &answer {
            self.data = None;
            self.outcome.fault = Some(fault.clone());
        }
        answer.ok()
    }

    /// A node that has refused a write gets no further marks, but is still read: it may have a mark's last copy.
    async fn import(&mut self, marks: &[StoredMark]) {
        if let Some(data) = &self.data
            && self.outcome.fault.is_none()
        {
            match data.import(marks).await {
                Ok(()) => self.outcome.copied += marks.len(),
                Err(fault) => self.outcome.fault = Some(fault),
            }
        }
    }
}

/// Returns for each node the marks that it lacks, or of which it has an earlier value.
// Compiled only in the programs that copy marks.
#[inline]
fn missing_by_node(found: &[Found]) -> Vec<Vec<StoredMark>> {
    let mut by_key: BTreeMap<&str, Vec<Option<&StoredMark>>> = BTreeMap::new();
    for (node, marks) in found.iter().enumerate() {
        for stored in marks.iter().flatten() {
            let copies = by_key
                .entry(&stored.key)
                .or_insert_with(|| vec![None; found.len()]);
            copies[node] = Some(stored);
        }
    }
    let mut missing = vec![Vec::new(); found.len()];
    for copies in by_key.values() {
        let Some(latest) = latest(copies) else { continue };
        for (node, copy) in copies.iter().enumerate() {
            let is_behind =
                copy.is_none_or(|own| are_comparable(own, latest) && own.mark.end_ms < latest.mark.end_ms);
            if is_behind && found[node].is_some() {
                missing[node].push(latest.clone());
            }
        }
    }
    missing
}

/// Returns the latest of one key's marks. If their periods differ in length, the length on most nodes counts.
fn latest<'a>(copies: &[Option<&'a StoredMark>]) -> Option<&'a StoredMark> {
    copies.iter().flatten().copied().max_by_key(|stored| {
        let alike = copies
            .iter()
            .flatten()
            .filter(|other| are_comparable(stored, other));
        (alike.count(), stored.mark.end_ms, stored.ttl)
    })
}

/// Returns whether the later of two marks under one key may replace the earlier. Holders ignore a period of another length (L5), so an
/// old mark for a day must not replace the current mark for an hour.
pub(super) fn are_comparable(one: &StoredMark, other: &StoredMark) -> bool {
    one.mark.length_ms == other.mark.length_ms || occurrence_name(&one.key).is_some()
}

/// Returns the name in the key of an occurrence's mark or a note. `None` for the mark of periods with a fixed length.
fn occurrence_name(key: &str) -> Option<&str> {
    let lock_and_name = key.strip_suffix(DONE_SUFFIX)?.strip_suffix(DONE_SUFFIX)?;
    Some(lock_and_name.rsplit_once('#')?.1)
}
