//! The state of the `quorlock top` interface: the latest snapshot of nodes and locks, the selection, the sort order and
//! the filter. Key presses update this state.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorlock::Inspection;
use quorlock::node::OwnerToken;
use ratatui::crossterm::event::{Event, KeyCode, KeyEvent, KeyEventKind, KeyModifiers};

use super::fit;
use crate::output::expiry::time_until_expiry;
use crate::output::holder;
use crate::output::report::escape_control_characters;
use crate::survey::breaking::sole_owner;
use crate::survey::surveyor::Survey;

/// How many write latencies are kept for each node. Each refresh adds one.
pub(super) const LATENCY_HISTORY_LEN: usize = 40;

#[derive(Default)]
pub(super) struct State {
    pub(super) survey: Option<Arc<Survey>>,
    /// Each node's latencies for the test write of recent refreshes, oldest first. `None` is a failed write.
    pub(super) write_latencies: BTreeMap<String, VecDeque<Option<Duration>>>,
    pub(super) sort: Sort,
    pub(super) filter: String,
    pub(super) mode: Mode,
    /// A message that replaces the footer's text until the next key press.
    pub(super) message: Option<String>,
    /// How much text the footer can hold: its width in columns times its maximum number of rows.
    pub(super) footer_capacity: usize,
    /// The name of the selected lock. Storing the name instead of an index keeps the lock selected when the list
    /// changes.
    selected: Option<Arc<str>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Sort {
    /// By how long the lock has been held, longest first.
    #[default]
    Held,
    Name,
    /// By remaining TTL, shortest first.
    Expiry,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Mode {
    #[default]
    Browse,
    /// The user is typing the filter text.
    Filter,
    /// Waiting for the user to confirm breaking this lock. The token identifies the owner that was displayed.
    Confirm(Arc<str>, OwnerToken),
}

/// What the event loop must do after a key press.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum KeyAction {
    Nothing,
    Quit,
    Break(Arc<str>, OwnerToken),
}

impl Sort {
    pub(super) fn name(self) -> &'static str {
        match self {
            Sort::Held => "longest held",
            Sort::Name => "name",
            Sort::Expiry => "soonest expiry",
        }
    }

    fn next(self) -> Sort {
        match self {
            Sort::Held => Sort::Name,
            Sort::Name => Sort::Expiry,
            Sort::Expiry => Sort::Held,
        }
    }
}

impl State {
    /// Stores a new snapshot of the nodes and locks, records its write latencies, and keeps the selection valid.
    pub(super) fn update(&mut self, survey: Arc<Survey>) {
        for node in survey.nodes.iter() {
            let write_latencies = self.write_latencies.entry(node.node.clone()).or_default();
            if write_latencies.len() == LATENCY_HISTORY_LEN {
                write_latencies.pop_front();
            }
            write_latencies.push_back(node.write);
        }
        let index = self.selected();
        self.survey = Some(survey);
        // If the selected lock has disappeared, select the lock that is now at its position.
        let locks = self.locks();
        let is_gone = self
            .selected
            .as_ref()
            .is_some_and(|name| locks.iter().all(|lock| lock.resource != *name));
        if is_gone && let Some(index) = index {
            let next = locks.get(index.min(locks.len().saturating_sub(1)));
            self.selected = next.map(|lock| lock.resource.clone());
        }
    }

    pub(super) fn set_message(&mut self, message: String) {
        self.message = Some(message);
    }

    /// Returns the locks that match the filter, in the current sort order.
    pub(super) fn locks(&self) -> Vec<&Inspection> {
        let all = self.survey.iter().flat_map(|survey| &survey.locks.shown);
        let mut locks: Vec<&Inspection> = all.filter(|lock| self.matches_filter(lock)).collect();
        locks.sort_by(|a, b| match self.sort {
            Sort::Held => held_since_key(a)
                .cmp(&held_since_key(b))
                .then_with(|| a.resource.cmp(&b.resource)),
            Sort::Name => a.resource.cmp(&b.resource),
            // Locks without an expiry (`None`) sort first, because they need an operator's attention.
            Sort::Expiry => time_until_expiry(a)
                .cmp(&time_until_expiry(b))
                .then_with(|| a.resource.cmp(&b.resource)),
        });
        locks
    }

    /// Returns whether the lock's name or the name of one of its holders contains the filter text.
    fn matches_filter(&self, lock: &Inspection) -> bool {
        lock.resource.contains(&self.filter)
            || holder::all(lock).any(|holder| holder.name().contains(&self.filter))
    }

    /// Returns the index of the selected lock in [`State::locks`], which defaults to 0. Returns `None` if no locks are
    /// shown.
    pub(super) fn selected(&self) -> Option<usize> {
        let locks = self.locks();
        if locks.is_empty() {
            return None;
        }
        let index = locks
            .iter()
            .position(|lock| Some(&lock.resource) == self.selected.as_ref());
        Some(index.unwrap_or(0))
    }

    /// Moves the selection to the index that `change` computes from the current index, or to the last lock at most.
    fn select(&mut self, change: impl FnOnce(usize) -> usize) {
        let Some(selected) = self.selected() else { return };
        let locks = self.locks();
        let to = change(selected).min(locks.len() - 1);
        self.selected = Some(locks[to].resource.clone());
    }

    pub(super) fn handle_event(&mut self, event: &Event) -> KeyAction {
        match event {
            Event::Key(key) if key.kind == KeyEventKind::Press => self.handle_key(*key),
            _ => KeyAction::Nothing,
        }
    }

    fn handle_key(&mut self, key: KeyEvent) -> KeyAction {
        self.message = None;
        if key.modifiers.contains(KeyModifiers::CONTROL) && key.code == KeyCode::Char('c') {
            return KeyAction::Quit;
        }
        if key
            .modifiers
            .intersects(KeyModifiers::CONTROL | KeyModifiers::ALT)
        {
            return KeyAction::Nothing;
        }
        match std::mem::take(&mut self.mode) {
            Mode::Browse => return self.handle_browse_key(key.code),
            Mode::Filter => match key.code {
                KeyCode::Enter => {}
                KeyCode::Esc => self.filter.clear(),
                code => {
                    self.mode = Mode::Filter;
                    match code {
                        KeyCode::Char(letter) => self.filter.push(letter),
                        KeyCode::Backspace => drop(self.filter.pop()),
                        _ => {}
                    }
                }
            },
            Mode::Confirm(lock, owner) => match key.code {
                KeyCode::Char('y' | 'Y') => return KeyAction::Break(lock, owner),
                _ => self.set_message(format!("not broken: {lock}")),
            },
        }
        KeyAction::Nothing
    }

    fn handle_browse_key(&mut self, code: KeyCode) -> KeyAction {
        match code {
            KeyCode::Char('q') | KeyCode::Esc => return KeyAction::Quit,
            KeyCode::Char('s') => self.sort = self.sort.next(),
            KeyCode::Char('/') => self.mode = Mode::Filter,
            KeyCode::Char('b') => self.confirm_break(),
            KeyCode::Up | KeyCode::Char('k') => self.select(|index| index.saturating_sub(1)),
            KeyCode::Down | KeyCode::Char('j') => self.select(|index| index + 1),
            KeyCode::PageUp => self.select(|index| index.saturating_sub(10)),
            KeyCode::PageDown => self.select(|index| index + 10),
            KeyCode::Home => self.select(|_| 0),
            KeyCode::End => self.select(|_| usize::MAX),
            _ => {}
        }
        KeyAction::Nothing
    }

    /// Asks the user to confirm breaking the selected lock. The current owner is recorded, so that a client that
    /// acquires the lock while the prompt is open is not affected.
    fn confirm_break(&mut self) {
        let locks = self.locks();
        let Some(lock) = self.selected().and_then(|index| locks.get(index)) else {
            return;
        };
        match (lock.resource.clone(), sole_owner(lock)) {
            (lock, Some(_)) if fit::width(&break_prompt(&lock)) > self.footer_capacity => {
                self.set_message("enlarge the window first: the lock's name does not fit".to_owned());
            }
            (lock, Some(owner)) => self.mode = Mode::Confirm(lock, owner),
            (name, None) if !lock.sharers.is_empty() => {
                self.set_message(format!(
                    "{name} has several owners: choose one with `quorlock break --owner`"
                ));
            }
            (lock, None) => self.set_message(format!("{lock} holds no owner token, so it is not deleted")),
        }
    }
}

pub(super) fn break_prompt(lock: &str) -> String {
    format!("[y/N] break {}?", escape_control_characters(lock))
}

/// Returns a sort key that puts the longest-held lock first, and locks with an unknown acquire time last.
fn held_since_key(lock: &Inspection) -> (bool, Option<SystemTime>) {
    let since = holder::oldest(lock).map(|holder| holder.since);
    (since.is_none(), since)
}
