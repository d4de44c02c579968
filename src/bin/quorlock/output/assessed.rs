//! Decides what a report may claim about an inspected lock (H10 in the design).
//!
//! A node that has not answered, or is in its restart guard, may have any key. Such a node is no witness, and
//! neither is a node that the list in use lacks.
//!
//! `locks --leaked` warns of a lock that is `unknown`, and does not list it as a key on too few nodes.
//! `locks --holders` warns if a holder may be missing.
//!
//! `extend` and `release` report the fate of a lease, which has ended once a quorum lacks its key (E3), even
//! if a restart has lost that key. The library's `LockStatus` counts each answer as it stands.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use quorlock::node::quorum;
use quorlock::{Inspection, KeyState, KeyValue, LockStatus};

/// An inspection whose status allows for the keys that restarted nodes may have lost.
#[derive(Clone)]
pub(crate) struct AssessedLock {
    pub(crate) inspection: Inspection,
    /// Whether the lock may have holders that the inspection does not list.
    pub(crate) is_holder_count_uncertain: bool,
    /// Whether the status is unknown although enough nodes have answered.
    is_status_hidden: bool,
}

impl AssessedLock {
    /// `doubtful` names the nodes that may lack a holder's key although they answer.
    pub(crate) fn new(mut lock: Inspection, doubtful: &[Arc<str>]) -> Self {
        let has_one_holder = lock.status == LockStatus::Held && lock.holding_sharers().next().is_none();
        let is_uncertain = !has_one_holder && may_have_unlisted_holder(&lock, doubtful);
        let is_status_hidden = is_uncertain && matches!(lock.status, LockStatus::Free | LockStatus::Partial);
        if is_status_hidden {
            lock.status = LockStatus::Unknown;
        }
        AssessedLock {
            inspection: lock,
            is_holder_count_uncertain: is_uncertain,
            is_status_hidden,
        }
    }

    pub(crate) fn status_words(&self) -> String {
        if self.is_status_hidden {
            return "unknown, because nodes in their restart guard, or outside the set or the list in use, \
                    may lack keys"
                .to_owned();
        }
        self.status.to_string()
    }
}

impl Deref for AssessedLock {
    type Target = Inspection;

    fn deref(&self) -> &Inspection {
        &self.inspection
    }
}

/// Returns whether the nodes that are no witnesses could complete the quorum of an owner that lacks one.
fn may_have_unlisted_holder(lock: &Inspection, doubtful: &[Arc<str>]) -> bool {
    let witnesses: Vec<&KeyState> = lock
        .nodes
        .iter()
        .filter(|node| !doubtful.contains(&node.node))
        .flat_map(|node| &node.key)
        .collect();
    let quorum = quorum(lock.nodes.len());
    if witnesses.len() < quorum {
        return true;
    }
    let other_nodes = lock.nodes.len() - witnesses.len();
    let listed = listed_holders(lock);
    let claims: Vec<KeyValue> = witnesses.iter().flat_map(|key| key.value.holders()).collect();
    let mut unlisted = claims.iter().filter(|claim| !listed.contains(claim));
    unlisted.any(|claim| count(&claims, claim) + other_nodes >= quorum)
}

/// Returns the time until the lock ends unless it is renewed. `None` if there is no key, or one never
/// expires. Unlike [`Inspection::remaining`], this ignores other owners' stale keys while the lock is held.
pub(crate) fn time_until_expiry(lock: &Inspection) -> Option<Duration> {
    let keys = relevant_keys(lock);
    if keys.iter().any(|key| key.is_endless()) {
        return None;
    }
    let longest = keys.iter().filter_map(|key| key.remaining).max()?;
    // A key of readers or permits lasts as long as its last entry, which may be stale.
    let last_holder = lock.holding_sharers().map(|sharer| sharer.remaining).max();
    Some(last_holder.map_or(longest, |last_holder| last_holder.min(longest)))
}

/// Returns the holders' keys if the lock is held, and otherwise all keys.
pub(crate) fn relevant_keys(lock: &Inspection) -> Vec<&KeyState> {
    let holders = listed_holders(lock);
    let is_relevant = |key: &&KeyState| match lock.status {
        LockStatus::Held => key.value.holders().iter().any(|claim| holders.contains(claim)),
        _ => key.value != KeyValue::Free,
    };
    lock.nodes
        .iter()
        .flat_map(|node| &node.key)
        .filter(is_relevant)
        .collect()
}

/// Returns the holders that a quorum of nodes has, in the form of [`KeyValue::holders`].
fn listed_holders(lock: &Inspection) -> Vec<KeyValue> {
    let sharers = lock.holding_sharers().map(|sharer| KeyValue::Owner(sharer.owner));
    let values = || lock.nodes.iter().flat_map(|node| &node.key).map(|key| &key.value);
    let exclusive = values()
        .filter(|value| !matches!(value, KeyValue::Free | KeyValue::Group(_)))
        .find(|value| count(values(), value) >= quorum(lock.nodes.len()));
    sharers.chain(exclusive.cloned()).collect()
}

fn count<'a>(values: impl IntoIterator<Item = &'a KeyValue>, wanted: &KeyValue) -> usize {
    values.into_iter().filter(|value| *value == wanted).count()
}
