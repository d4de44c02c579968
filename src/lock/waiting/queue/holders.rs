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
    /// The permits that searches are asking for (B9).
    searched: Vec<u16>,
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
        self.current(now).count() + self.searched.len() >= usize::from(limit)
    }

    pub(super) fn first_expiry(&self, now: Instant) -> Option<Instant> {
        self.current(now).map(|holder| holder.until).min()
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

    /// Records a search for the `wanted` permit, or else for the first unused one from `start` on. Returns its number.
    pub(super) fn begin_search(&mut self, wanted: Option<u16>, start: u16, limit: u16, now: Instant) -> u16 {
        let permit = wanted.unwrap_or_else(|| {
            let is_held = |permit| self.current(now).any(|holder| holder.permit == permit);
            let mut circle = (0..limit).map(|step| (start % limit + step) % limit);
            let unused = circle.find(|permit| !is_held(*permit) && !self.searched.contains(permit));
            unused.unwrap_or(start % limit)
        });
        self.searched.push(permit);
        permit
    }

    pub(super) fn end_search(&mut self, permit: u16) {
        if let Some(index) = self.searched.iter().position(|searched| *searched == permit) {
            self.searched.swap_remove(index);
        }
    }

    fn current(&self, now: Instant) -> impl Iterator<Item = &Holder> {
        let holders = self.all.iter().map(|(_, holder)| holder);
        holders.filter(move |holder| holder.until > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn searches_that_begin_together_ask_for_different_permits() {
        let (mut holders, now) = (Holders::default(), Instant::now());
        assert_eq!([(); 3].map(|()| holders.begin_search(None, 7, 3, now)), [1, 2, 0]);
        assert!(holders.are_full(3, now));
        holders.end_search(2);
        assert_eq!(holders.begin_search(None, 7, 3, now), 2);
    }
}
