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

use super::busy::{BUSY, CHANGING};
use super::distant::DISTANT;
use super::ledger::Ledger;
use super::plan::THEMES;
use super::{Scenario, SharedLedger, scenes, simulate};
use crate::cold::seeds;

/// Tells a child process to print the digests of its runs.
const PRINT_DIGESTS: &str = "QUORLOCK_SIM_PRINT_DIGESTS";

/// One seed for each theme.
const SEEDS: u64 = THEMES.len() as u64;

#[test]
fn a_run_repeats_on_another_thread() {
    assert_repeats((1, SEEDS), scenes::run);
    assert_repeats((1, 2), BUSY.scenario);
    assert_repeats((0, 1), CHANGING.scenario);
    assert_repeats((1, 2), DISTANT.scenario);
}

pub(super) fn assert_repeats((few, all): (u64, u64), scenario: Scenario) {
    let failures = seeds::many(seeds::selected(few, all), |seed| run_twice(seed, scenario), drop);
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[test]
fn a_run_repeats_in_another_process() {
    let seeds = if common::is_thorough() { 2..4 } else { 0..2 };
    let digest_line = |seed| {
        format!(
            "digest of {seed}: {:x}",
            simulate(seed, scenes::run, true).digest()
        )
    };
    if env::var_os(PRINT_DIGESTS).is_some() {
        // In reverse order, so that state left behind by an earlier run would show.
        for seed in seeds.rev() {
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
    for line in seeds.map(digest_line) {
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
    // The first two rounds have no violation.
    let failed = (2..20)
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
fn run_twice(seed: u64, scenario: Scenario) -> Result<Ledger, String> {
    let first = simulate(seed, scenario, true);
    assert!(!first.traffic.is_empty(), "{:?}", first.violations);
    let second = thread::spawn(move || simulate(seed, scenario, true))
        .join()
        .unwrap();
    if first.violations == second.violations && first.log == second.log && first.traffic == second.traffic {
        return Ok(first);
    }
    let texts = [first.text(), second.text()];
    let [one, other] = texts.each_ref().map(|text| Vec::from_iter(text.lines()));
    let equal = one.iter().zip(&other).take_while(|(a, b)| a == b).count();
    Err(format!(
        "seed {seed} does not repeat. After\n  {:?}\none run has\n  {:?}\nand the other\n  {:?}\nViolations: {:?} and {:?}",
        one[..equal].last(),
        one.get(equal),
        other.get(equal),
        first.violations,
        second.violations,
    ))
}
