//! The tasks of this client that hold a lock or its permits, or ask for permits. Readers are not recorded, because they keep no reader
//! waiting.

use std::panic::Location;

use tokio::time::Instant;

use crate::node::Entry;

pub(super) struct Grant {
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
    /// Whether a release deletes the key. A detached lease and a minimum hold leave the key on the nodes.
    pub(super) is_deleted: bool,
}

#[derive(Default)]
pub(super) struct Grants {
    /// Each with its number.
    all: Vec<(u64, Grant)>,
    last_number: u64,
    /// The permits that searches are asking for (B9), each with the time after which its search counts as not being polled.
    searched: Vec<(u16, Instant)>,
    /// The permits that this client has released, and has not asked for since. The latest is last.
    released: Vec<u16>,
    /// The permit that this client leaves free for outsiders, and until when (B14).
    gap: Option<(u16, Instant)>,
}

impl Grants {
    /// Returns the grant's number.
    pub(super) fn insert(&mut self, grant: Grant) -> u64 {
        self.last_number += 1;
        // A lock hardly ever has a second holder.
        self.all.reserve_exact(1);
        self.all.push((self.last_number, grant));
        self.last_number
    }

    pub(super) fn get_mut(&mut self, number: u64) -> Option<&mut Grant> {
        let (_, grant) = self.all.iter_mut().find(|(own, _)| *own == number)?;
        Some(grant)
    }

    pub(super) fn remove(&mut self, number: u64) -> Option<Grant> {
        let index = self.all.iter().position(|(own, _)| *own == number)?;
        Some(self.all.swap_remove(index).1)
    }

    pub(super) fn location(&self) -> Option<&'static Location<'static>> {
        self.all.iter().find_map(|(_, grant)| grant.location)
    }

    /// Returns whether tasks hold or ask for all `limit` permits.
    pub(super) fn are_full(&self, limit: u16, now: Instant) -> bool {
        self.in_use(now).count() >= usize::from(limit)
    }

    pub(super) fn first_expiry(&self, now: Instant) -> Option<Instant> {
        self.in_use(now).map(|(_, until)| until).min()
    }

    pub(super) fn next_leave(&self) -> Option<Instant> {
        self.all.iter().filter_map(|(_, grant)| grant.leaves_at).min()
    }

    pub(super) fn take_due_entries(&mut self, now: Instant) -> impl Iterator<Item = Entry> {
        self.all.iter_mut().filter_map(move |(_, grant)| {
            grant.leaves_at.take_if(|at| *at <= now)?;
            grant.entry.take()
        })
    }

    /// Returns the first permit from `start` on that no task holds or asks for.
    pub(super) fn unused(&self, start: u16, limit: u16, now: Instant) -> u16 {
        let mut circle = (0..limit).map(|step| (start % limit + step) % limit);
        let unused = circle.find(|permit| self.in_use(now).all(|(used, _)| used != *permit));
        unused.unwrap_or(start % limit)
    }

    /// Returns a permit that is probably free. The best guess is the permit that this client has released last,
    /// because other clients have had the least time to take that one.
    pub(super) fn guess(&self, random: u16, limit: u16, now: Instant) -> u16 {
        let mut released = self.released.iter().rev().copied();
        let latest = released.find(|permit| !self.is_set_aside(*permit, now));
        self.unused(latest.unwrap_or(random), limit, now)
    }

    pub(super) fn remember_release(&mut self, permit: u16) {
        self.released.retain(|other| *other != permit);
        self.released.push(permit);
    }

    /// Returns whether a task asks for this permit, or the permit is left free for outsiders.
    pub(super) fn is_set_aside(&self, permit: u16, now: Instant) -> bool {
        let mut set_aside = self.searched.iter().chain(&self.gap);
        set_aside.any(|(other, until)| *other == permit && *until > now)
    }

    /// Counts the permit of the grant with this number as in use until `end`, even after its release.
    pub(super) fn leave_free(&mut self, number: u64, end: Instant) {
        self.gap = self.get_mut(number).map(|grant| (grant.permit, end));
    }

    pub(super) fn gap_end(&self, now: Instant) -> Option<Instant> {
        self.gap.map(|(_, end)| end).filter(|end| *end > now)
    }

    pub(super) fn begin_search(&mut self, permit: u16, until: Instant) {
        self.released.retain(|other| *other != permit);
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

    /// Returns the permits that tasks hold, ask for or leave free, and until when.
    fn in_use(&self, now: Instant) -> impl Iterator<Item = (u16, Instant)> {
        let held = self.all.iter().map(|(_, grant)| (grant.permit, grant.until));
        held.chain(self.searched.iter().copied())
            .chain(self.gap)
            .filter(move |(_, until)| *until > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn searches_that_begin_together_ask_for_different_permits() {
        let (mut grants, now) = (Grants::default(), Instant::now());
        for expected in [1, 2, 0] {
            assert_eq!(grants.unused(7, 3, now), expected);
            grants.begin_search(expected, now + std::time::Duration::from_secs(1));
        }
        assert!(grants.are_full(3, now));
        grants.end_search(2);
        assert_eq!(grants.unused(7, 3, now), 2);
    }
}
