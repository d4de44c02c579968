//! The permits that were released, and that nobody is known to have taken since. A lock has the single permit 0.

use std::collections::{BTreeMap, VecDeque};

use tokio::time::Instant;

use crate::node::{OwnerToken, WaiterId};

/// How many past releases are remembered, to recognise late copies of their announcements.
const REMEMBERED: usize = 32;

#[derive(Clone, Debug, Default)]
pub(super) struct Vacancy {
    /// The owner that has released the permit.
    pub(super) released: Option<OwnerToken>,
    /// The process that the release has named as the next one.
    pub(super) named: Option<WaiterId>,
    /// From when the permit counts as free. `None` while too few nodes have announced the release.
    pub(super) opens: Option<Instant>,
    /// For a hand-over within this process: when the process got the permit from another one.
    pub(super) run_began: Option<Instant>,
    /// The nodes that have announced the release.
    pub(super) nodes: Vec<usize>,
    /// Whether a status has announced the release instead, so that its deletions may still be on their way (W6).
    pub(super) is_relayed: bool,
}

impl Vacancy {
    pub(super) fn open_by(&mut self, at: Instant) {
        self.opens = Some(self.opens.map_or(at, |opens| opens.min(at)));
    }

    pub(super) fn is_handed_over(&self) -> bool {
        self.run_began.is_some()
    }
}

#[derive(Default)]
pub(super) struct Vacancies {
    current: BTreeMap<u16, Vacancy>,
    past: VecDeque<OwnerToken>,
}

impl Vacancies {
    pub(super) fn get(&self, permit: u16) -> Option<&Vacancy> {
        self.current.get(&permit)
    }

    pub(super) fn get_or_insert(&mut self, permit: u16) -> &mut Vacancy {
        self.current.entry(permit).or_default()
    }

    /// Returns the vacancies that count, each with its permit and the time from which that permit is free.
    pub(super) fn open(&self) -> impl Iterator<Item = (u16, Instant, &Vacancy)> {
        self.current
            .iter()
            .filter_map(|(permit, vacancy)| Some((*permit, vacancy.opens?, vacancy)))
    }

    pub(super) fn replace(&mut self, permit: u16, vacancy: Vacancy) {
        self.remove(permit);
        self.current.insert(permit, vacancy);
    }

    pub(super) fn remove(&mut self, permit: u16) -> Option<Vacancy> {
        let vacancy = self.current.remove(&permit)?;
        if let Some(owner) = vacancy.released {
            self.add_past(owner);
        }
        Some(vacancy)
    }

    pub(super) fn add_past(&mut self, owner: OwnerToken) {
        self.past.truncate(REMEMBERED - 1);
        self.past.push_front(owner);
    }

    /// Returns whether this owner's release has been acted on, or was followed by another grant.
    pub(super) fn is_past(&self, owner: OwnerToken) -> bool {
        self.past.contains(&owner)
    }

    /// Returns whether any node has announced this owner's release.
    pub(super) fn was_released(&self, owner: OwnerToken) -> bool {
        self.is_past(owner)
            || self
                .current
                .values()
                .any(|vacancy| vacancy.released == Some(owner))
    }

    /// Starts the slot anew for all open vacancies, because another process may be next by now.
    pub(super) fn restart(&mut self, now: Instant) {
        for opens in self
            .current
            .values_mut()
            .filter_map(|vacancy| vacancy.opens.as_mut())
        {
            *opens = now.max(*opens);
        }
    }
}
