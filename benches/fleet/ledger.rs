//! What the tasks of one turn have done. Another thread reads it, so a collapsed contender has figures, too.

use std::collections::HashSet;
use std::mem;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::common::report::Report;
use crate::contender::Failure;

pub(crate) struct Ledger(Mutex<State>);

#[derive(Default)]
struct State {
    acquires_left: usize,
    /// For each task.
    waiting_since: Vec<Option<Instant>>,
    held: HashSet<usize>,
    window: Window,
    faults: Faults,
}

#[derive(Default)]
pub(crate) struct Window {
    pub(crate) grants: usize,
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
    pub(crate) fn new(tasks: usize, acquires: Option<usize>) -> Ledger {
        Ledger(Mutex::new(State {
            acquires_left: acquires.unwrap_or(usize::MAX),
            waiting_since: vec![None; tasks],
            ..State::default()
        }))
    }

    /// Returns `false` if the turn has no acquire left.
    pub(crate) fn begin_wait(&self, task: usize) -> bool {
        let mut state = self.state();
        if state.acquires_left == 0 {
            return false;
        }
        state.acquires_left -= 1;
        state.waiting_since[task] = Some(Instant::now());
        true
    }

    pub(crate) fn begin_hold(&self, task: usize, name: usize) {
        let mut state = self.state();
        state.end_wait(task);
        state.window.grants += 1;
        if !state.held.insert(name) {
            state.faults.overlaps += 1;
        }
    }

    pub(crate) fn end_hold(&self, name: usize) {
        self.state().held.remove(&name);
    }

    pub(crate) fn acquire_failed(&self, task: usize, failure: Failure) {
        let mut state = self.state();
        state.end_wait(task);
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
    fn end_wait(&mut self, task: usize) {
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
