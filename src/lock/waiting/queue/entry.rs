//! What this client has stored in the nodes' queues: one entry, which follows the head of the local queue (W2).

use super::waiters::Position;
use crate::node::{Entry, QueueChange};

#[derive(Default)]
pub(super) struct ClientEntry {
    /// `None` if no node can have an entry for a waiting task of this client.
    stored: Option<Entry>,
}

impl ClientEntry {
    pub(super) fn stored(&self) -> Option<Entry> {
        self.stored
    }

    pub(super) fn is_stored(&self) -> bool {
        self.stored.is_some()
    }

    pub(super) fn has_arrival(&self, arrival: u64) -> bool {
        self.stored.is_some_and(|stored| stored.arrival == arrival)
    }

    /// Returns whether the entry belongs to another task than `head`.
    pub(super) fn is_outdated(&self, head: Option<Position>) -> bool {
        self.is_stored() && head.is_none_or(|head| !self.has_arrival(head.arrival))
    }

    /// Returns whether a holder's entry has become the head's entry, and so must not be removed. That can happen because tasks with a head
    /// start can have equal arrival times (W11).
    pub(super) fn is_shared_with(&self, holder: &Entry) -> bool {
        Entry::has_head_start(holder.arrival) && self.has_arrival(holder.arrival)
    }

    /// Records an attempt. If the attempt `enqueues`, each node that refuses it stores `entry`.
    pub(super) fn attempt_began(&mut self, entry: Entry, enqueues: bool) {
        self.stored = enqueues.then_some(entry);
    }

    /// Records a refusal by nodes that keep no queue.
    pub(super) fn was_not_stored(&mut self) {
        self.stored = None;
    }

    /// Records the grant of an attempt that carried `entry`. From now on, the holder removes that entry.
    pub(super) fn granted(&mut self, entry: Option<Entry>) {
        self.stored.take_if(|stored| Some(*stored) == entry);
    }

    /// Returns the change with which a release stores the next head's entry.
    pub(super) fn store_with_release(&mut self, entry: Entry) -> QueueChange {
        self.stored = Some(entry);
        QueueChange::StoreNextHead(entry)
    }

    /// Returns the request that replaces or removes the entry, if there is anything to change.
    pub(super) fn replace(&mut self, entry: Option<Entry>) -> Option<QueueChange> {
        let removal = self.stored.map(QueueChange::Leave);
        self.stored = entry;
        entry.map(QueueChange::Update).or(removal)
    }

    /// Returns the request that corrects the nodes after a skipped head's attempt. When that attempt deletes its partial grants, it restores
    /// its own entry (W3), which may replace the stored entry.
    pub(super) fn correction(&self, skipped: Entry) -> QueueChange {
        self.stored
            .map_or(QueueChange::Leave(skipped), QueueChange::Update)
    }
}
