//! The results of many runs.

use std::collections::BTreeMap;
use std::fmt;

use crate::randomised::SEEDS;
use crate::randomised::ledger::Tally;
use crate::randomised::plan::Profile;
use crate::randomised::world::Outcome;

/// The events that must occur in some run. Otherwise the runs prove nothing about these events.
const REQUIRED_EVENTS: [&str; 31] = [
    "set: acquired together",
    "set: acquired one by one",
    "set: nested",
    "contention: held",
    "takeover after a loss",
    "lost: expired",
    "lost: gone",
    "lost: max_hold",
    "lost: suspended",
    "lost: clock put forward",
    "healed",
    "late SET refused",
    "late SET cleaned",
    "guard refused",
    "second round: raised",
    "cancelled, and cleaned",
    "stale write refused by the store",
    "overlap, where allowed",
    "counter expired",
    "forgotten",
    "connections given up",
    "extended by hand",
    "announced",
    "turn started",
    "announcement lost",
    "split vote: asked again",
    "flushed",
    "another memory found",
    "refused by another memory",
    "memory resumed",
    "extended, which does not count yet",
];

/// Events of the table of counters (A10, F7). They are so common that they must occur even in the default number of runs.
const COMMON_EVENTS: [&str; 6] = [
    "plain: granted",
    "plain: not set, and repeated",
    "plain: void, then granted",
    "plain: void, then refused",
    "cell: used by two resources at once",
    "counter: passed between cell and key",
];

/// Events that must also occur in runs that change the set of nodes.
const REQUIRED_WITH_CHANGES: [&str; 6] = [
    "change: carried out",
    "change: finish succeeded",
    "change: undo succeeded",
    "change: proposer killed",
    "change: another came first",
    "change: earlier view refused",
];

/// The number of runs after which all required events must have occurred.
const MIN_RUNS_FOR_ALL_EVENTS: u64 = 2_000;

#[derive(Default)]
pub(crate) struct Report {
    runs: BTreeMap<Profile, u64>,
    tally: Tally,
    simulated: u64,
    events: u64,
    pub(crate) failures: Vec<String>,
}

impl Report {
    pub(crate) fn add(&mut self, outcome: &Outcome) {
        *self.runs.entry(outcome.plan.profile).or_default() += 1;
        self.tally.merge(&outcome.records.tally);
        self.simulated += outcome.simulated;
        self.events += outcome.events;
    }

    /// Returns an error if a run has failed, or if an event is missing after enough runs.
    pub(crate) fn verdict(&self, has_changes: bool) -> Result<(), String> {
        if !self.failures.is_empty() {
            return Err(self.failures.join("\n\n"));
        }
        let runs: u64 = self.runs.values().sum();
        let mut missing = Vec::new();
        if runs >= SEEDS {
            missing.extend(COMMON_EVENTS);
        }
        if runs >= MIN_RUNS_FOR_ALL_EVENTS {
            missing.extend(REQUIRED_EVENTS);
            if has_changes {
                missing.extend(REQUIRED_WITH_CHANGES);
            }
        }
        missing.retain(|what| !self.tally.0.contains_key(what));
        match missing.is_empty() {
            true => Ok(()),
            false => Err(format!("never seen: {}", missing.join(", "))),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let runs: u64 = self.runs.values().sum();
        for (profile, runs) in &self.runs {
            writeln!(f, "{runs:>12} runs: {profile}")?;
        }
        for (what, count) in &self.tally.0 {
            let is_required = REQUIRED_EVENTS.contains(what) || COMMON_EVENTS.contains(what);
            let sometimes = if is_required { "*" } else { "" };
            writeln!(f, "{count:>12} {what}{sometimes}")?;
        }
        write!(
            f,
            "{runs} runs, {} events, {} simulated hours; * has to occur; ",
            self.events,
            self.simulated / 3_600_000
        )
    }
}
