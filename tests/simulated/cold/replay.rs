//! Checks that a run follows exactly from its seed.
//!
//! If a test here fails, the library or the simulation has an unseeded source of randomness. The usual ones are:
//!
//! * a `tokio::select!` without `biased;`
//! * a `tokio::sync::watch` channel on which several tasks wait: tokio wakes them in random order
//! * iteration over a `HashMap` or `HashSet`
//! * a random ID or a wall-clock time that does not come from `src/sys/host.rs`

use std::process::Command;
use std::{env, thread};

use super::busy::BUSY;
use super::ledger::Ledger;
use super::plan::THEMES;
use super::{Scenario, SharedLedger, scenes, simulate};
use crate::seeds;

/// Tells a child process to print the digests of its runs.
const PRINT_DIGESTS: &str = "QUORLOCK_SIM_PRINT_DIGESTS";

/// One seed for each theme.
const SEEDS: u64 = THEMES.len() as u64;

#[test]
fn a_run_repeats_on_another_thread() {
    let run_both = |seed| run_twice(seed, scenes::run).and_then(|_| run_twice(seed, BUSY.scenario));
    let failures = seeds::many(SEEDS, run_both, drop);
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[test]
fn a_run_repeats_in_another_process() {
    let digest_line = |seed| {
        format!(
            "digest of {seed}: {:x}",
            simulate(seed, scenes::run, false).digest()
        )
    };
    if env::var_os(PRINT_DIGESTS).is_some() {
        // In reverse order, so that state left behind by an earlier run would show.
        for seed in (0..SEEDS / 2).rev() {
            println!("{}", digest_line(seed));
        }
        return;
    }
    let child = Command::new(env::current_exe().unwrap())
        .args(["--nocapture", "--include-ignored"])
        // The test harness names this thread after the test.
        .arg(thread::current().name().unwrap())
        .env(PRINT_DIGESTS, "1")
        .output()
        .unwrap();
    let printed = String::from_utf8(child.stdout).unwrap();
    for line in (0..SEEDS / 2).map(digest_line) {
        assert!(
            printed.contains(&line),
            "{line}, but the child printed:\n{printed}"
        );
    }
}

/// Servers that go back to a snapshot can grant a lock twice, so demanding exclusion of these runs provokes real violations.
#[test]
fn a_failing_run_repeats_with_the_same_failure() {
    fn demand_exclusion(seed: u64, ledger: SharedLedger) {
        scenes::run(seed, ledger.clone());
        ledger.borrow_mut().check_exclusion();
    }
    let snapshots = THEMES.iter().position(|theme| theme.name == "snapshots").unwrap() as u64;
    let failed = (0..20)
        .map(|round| run_twice(round * SEEDS + snapshots, demand_exclusion))
        .map(|run| run.unwrap_or_else(|difference| panic!("{difference}")))
        .find(|ledger| !ledger.violations.is_empty())
        .expect("no run has failed");
    assert!(
        failed.violations[0].starts_with("two holders"),
        "{:?}",
        failed.violations
    );
}

/// Runs a seed on this thread and on a new one. If the runs differ, returns the first difference.
pub(super) fn run_twice(seed: u64, scenario: Scenario) -> Result<Ledger, String> {
    let first = simulate(seed, scenario, true);
    assert!(
        first.log.iter().any(|(_, event, _)| *event == "traffic"),
        "{:?}",
        first.violations
    );
    let second = thread::spawn(move || simulate(seed, scenario, true))
        .join()
        .unwrap();
    if first.violations == second.violations && first.digest() == second.digest() {
        return Ok(first);
    }
    let equal = first
        .log
        .iter()
        .zip(&second.log)
        .take_while(|(a, b)| a == b)
        .count();
    Err(format!(
        "seed {seed} does not repeat. After\n  {:?}\none run has\n  {:?}\nand the other\n  {:?}\nViolations: {:?} and {:?}",
        first.log[..equal].last(),
        first.log.get(equal),
        second.log.get(equal),
        first.violations,
        second.violations,
    ))
}
