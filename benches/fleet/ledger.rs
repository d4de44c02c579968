//! What the tasks of one turn have done. Another thread reads it, so a collapsed contender has figures, too.

use std::collections::HashMap;
use std::mem;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::common::report::Report;
use crate::contender::Failure;

pub(crate) struct Ledger(Mutex<State>);

#[derive(Default)]
struct State {
    /// For each task.
    waiting_since: Vec<Option<Instant>>,
    /// Only names that are held or wanted.
    names: HashMap<usize, Name>,
    window: Window,
    faults: Faults,
}

struct Name {
    waiters: usize,
    /// Since when the name has been wanted and without a holder; `None` while it is held.
    free_since: Option<Instant>,
}

#[derive(Default)]
pub(crate) struct Window {
    /// For each grant, how long its name had been wanted and free.
    pub(crate) free: Vec<Duration>,
    /// Includes failed and unfinished waits. Without them, a lock that starves most tasks would have the best percentiles.
    pub(crate) waits: Vec<Duration>,
}

/// Of the whole turn, with its warm-up.
#[derive(Default)]
pub(crate) struct Faults {
    pub(crate) acquires: usize,
    releases: usize,
    first: Option<Failure>,
    overlaps: usize,
}

impl Ledger {
    pub(crate) fn new(tasks: usize) -> Ledger {
        Ledger(Mutex::new(State {
            waiting_since: vec![None; tasks],
            ..State::default()
        }))
    }

    pub(crate) fn begin_wait(&self, task: usize, name: usize) {
        let mut state = self.state();
        state.waiting_since[task] = Some(Instant::now());
        state.name(name).waiters += 1;
    }

    pub(crate) fn begin_hold(&self, task: usize, name: usize) {
        let mut state = self.state();
        state.end_wait(task, name);
        match state.name(name).free_since.take() {
            Some(since) => state.window.free.push(since.elapsed()),
            None => state.faults.overlaps += 1,
        }
    }

    pub(crate) fn end_hold(&self, name: usize) {
        let mut state = self.state();
        state.name(name).free_since = Some(Instant::now());
        state.forget_if_unused(name);
    }

    pub(crate) fn acquire_failed(&self, task: usize, name: usize, failure: Failure) {
        let mut state = self.state();
        state.end_wait(task, name);
        state.forget_if_unused(name);
        state.faults.acquires += 1;
        state.faults.first.get_or_insert(failure);
    }

    pub(crate) fn release_failed(&self, failure: Failure) {
        let mut state = self.state();
        state.faults.releases += 1;
        state.faults.first.get_or_insert(failure);
    }

    /// Returns what has happened since the last call.
    pub(crate) fn take_window(&self) -> Window {
        let mut state = self.state();
        let mut window = mem::take(&mut state.window);
        window
            .waits
            .extend(state.waiting_since.iter().flatten().map(Instant::elapsed));
        window
    }

    pub(crate) fn take_faults(&self) -> Faults {
        mem::take(&mut self.state().faults)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn name(&mut self, name: usize) -> &mut Name {
        self.names.entry(name).or_insert_with(|| Name {
            waiters: 0,
            free_since: Some(Instant::now()),
        })
    }

    /// The time for which nobody wants a name must not count as free.
    fn forget_if_unused(&mut self, name: usize) {
        if let Name {
            waiters: 0,
            free_since: Some(_),
        } = self.name(name)
        {
            self.names.remove(&name);
        }
    }

    fn end_wait(&mut self, task: usize, name: usize) {
        self.name(name).waiters -= 1;
        if let Some(since) = self.waiting_since[task].take() {
            self.window.waits.push(since.elapsed());
        }
    }
}

impl Faults {
    pub(crate) fn report(&self, label: &str, report: &mut Report) {
        if self.overlaps > 0 {
            report.violated(&format!(
                "{label}: {} grants of a name that was held",
                self.overlaps
            ));
        }
        if let Some(first) = &self.first {
            let first = first.lines().next().unwrap_or_default();
            report.failed(format!(
                "{label}: {} acquires and {} releases; the first: {first}",
                self.acquires, self.releases
            ));
        }
    }
}
