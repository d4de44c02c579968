//! The tasks of this client that hold a lock or its permits, or ask for permits. Readers are not recorded, because they keep no reader
//! waiting.

use std::panic::Location;

use tokio::time::Instant;

use crate::node::Entry;

pub(super) struct Holder {
    /// Zero for a lock.
    pub(super) permit: u16,
    pub(super) since: Instant,
    /// The end of the first TTL. Afterwards the lease may have been leaked, so waiters ask the nodes.
    pub(super) until: Instant,
    /// Where the lease was requested. `None` once it is lost.
    pub(super) location: Option<&'static Location<'static>>,
    /// The entry that nodes may have kept, because they refused this holder or granted its plain `SET`.
    pub(super) entry: Option<Entry>,
    /// When to remove that entry, unless the release has done so.
    pub(super) leaves_at: Option<Instant>,
}

#[derive(Default)]
pub(super) struct Holders {
    /// Each with its number.
    all: Vec<(u64, Holder)>,
    grants: u64,
    /// The permits that searches are asking for (B9), each with the time after which its search counts as not being polled.
    searched: Vec<(u16, Instant)>,
}

impl Holders {
    /// Returns the holder's number.
    pub(super) fn insert(&mut self, holder: Holder) -> u64 {
        self.grants += 1;
        // A lock hardly ever has a second holder.
        self.all.reserve_exact(1);
        self.all.push((self.grants, holder));
        self.grants
    }

    pub(super) fn get_mut(&mut self, number: u64) -> Option<&mut Holder> {
        let (_, holder) = self.all.iter_mut().find(|(own, _)| *own == number)?;
        Some(holder)
    }

    pub(super) fn remove(&mut self, number: u64) -> Option<Holder> {
        let index = self.all.iter().position(|(own, _)| *own == number)?;
        Some(self.all.swap_remove(index).1)
    }

    pub(super) fn location(&self) -> Option<&'static Location<'static>> {
        self.all.iter().find_map(|(_, holder)| holder.location)
    }

    /// Returns whether tasks hold or ask for all `limit` permits.
    pub(super) fn are_full(&self, limit: u16, now: Instant) -> bool {
        self.in_use(now).count() >= usize::from(limit)
    }

    pub(super) fn first_expiry(&self, now: Instant) -> Option<Instant> {
        self.in_use(now).map(|(_, until)| until).min()
    }

    pub(super) fn next_leave(&self) -> Option<Instant> {
        self.all.iter().filter_map(|(_, holder)| holder.leaves_at).min()
    }

    pub(super) fn take_due_entries(&mut self, now: Instant) -> impl Iterator<Item = Entry> {
        self.all.iter_mut().filter_map(move |(_, holder)| {
            holder.leaves_at.take_if(|at| *at <= now)?;
            holder.entry.take()
        })
    }

    /// Returns the first permit from `start` on that no task holds or asks for.
    pub(super) fn unused(&self, start: u16, limit: u16, now: Instant) -> u16 {
        let mut circle = (0..limit).map(|step| (start % limit + step) % limit);
        let unused = circle.find(|permit| self.in_use(now).all(|(used, _)| used != *permit));
        unused.unwrap_or(start % limit)
    }

    pub(super) fn begin_search(&mut self, permit: u16, until: Instant) {
        self.searched.push((permit, until));
    }

    pub(super) fn end_search(&mut self, permit: u16) {
        if let Some(index) = self
            .searched
            .iter()
            .rposition(|(searched, _)| *searched == permit)
        {
            self.searched.remove(index);
        }
    }

    /// Returns the permits that tasks hold or ask for, and until when.
    fn in_use(&self, now: Instant) -> impl Iterator<Item = (u16, Instant)> {
        let held = self.all.iter().map(|(_, holder)| (holder.permit, holder.until));
        held.chain(self.searched.iter().copied())
            .filter(move |(_, until)| *until > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn searches_that_begin_together_ask_for_different_permits() {
        let (mut holders, now) = (Holders::default(), Instant::now());
        for expected in [1, 2, 0] {
            assert_eq!(holders.unused(7, 3, now), expected);
            holders.begin_search(expected, now + std::time::Duration::from_secs(1));
        }
        assert!(holders.are_full(3, now));
        holders.end_search(2);
        assert_eq!(holders.unused(7, 3, now), 2);
    }
}
