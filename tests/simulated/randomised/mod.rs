//! A deterministic simulation of the protocol: the library's clients and simulated servers, each with its own clock, under random
//! faults. The seed determines the run. The connections are a model (`connections/`, `world/`), not the library's.
//!
//! `cold/busy.rs` runs the same plans, workload and invariants over the real connections. Only the model here has announcements,
//! membership changes under these faults, and the runs that `seeds.txt` names.
//!
//! ```text
//! make simulate SECONDS=600           optimised, and longer
//! QUORLOCK_SIM_SEED=7 make simulate   one run, with its log
//! ```
//!
//! `plan.rs` has the faults, `check.rs` the invariants.

pub(crate) mod check;
pub(crate) mod client;
pub(crate) mod connections;
mod heap;
pub(crate) mod ledger;
mod log;
pub(crate) mod plan;
mod report;
pub(crate) mod server;
pub(crate) mod store;
pub(crate) mod workload;
mod world;

/// The model of the connections uses these private modules of the library.
#[allow(dead_code, unreachable_pub, unused_imports)]
#[path = "../../../src/protocol/set/incarnation.rs"]
mod incarnation;
#[allow(dead_code, unreachable_pub, unused_imports)]
#[path = "../../../src/protocol/node_clock.rs"]
mod node_clock;

use plan::{CHANGES_FROM, KEYS_ONLY, SHARES_FROM};
use report::Report;
use world::{Outcome, World};

use crate::seeds::{self, number};

/// The number of seeds, unless the environment sets a time or a number.
const SEEDS: u64 = 40;

#[test]
fn whatever_goes_wrong_the_invariants_hold() {
    match number("QUORLOCK_SIM_SEED") {
        Some(seed) => print_run(seed),
        None => many(|seed| seed, false),
    }
}

#[test]
fn they_also_hold_while_the_set_of_nodes_changes() {
    if number("QUORLOCK_SIM_SEED").is_none() {
        many(|seed| CHANGES_FROM + seed, true);
    }
}

/// Every other run also changes the node set.
#[test]
fn they_also_hold_for_readers_and_permits() {
    if number("QUORLOCK_SIM_SEED").is_none() {
        many(|seed| SHARES_FROM + seed % 2 * CHANGES_FROM + seed, true);
    }
}

/// Runs one seed. `Err` if the simulation itself panicked.
fn run(seed: u64, with_text: bool) -> Result<Outcome, String> {
    let (outcome, panics) = seeds::with_panics(|| World::new(seed, with_text).run());
    match outcome {
        Some(mut outcome) => {
            outcome.records.violations.extend(panics);
            Ok(outcome)
        }
        None => Err(panics.join("\n")),
    }
}

fn check(seed: u64) -> Result<Outcome, String> {
    let outcome = run(seed, false)?;
    if outcome.records.violations.is_empty() {
        return Ok(outcome);
    }
    let profile = outcome.plan.profile;
    let violations = outcome.records.violations.join("\n  ");
    Err(format!(
        "seed {seed} ({profile}):\n  {violations}\n\
         Log: QUORLOCK_SIM_SEED={seed} make simulate"
    ))
}

fn print_run(seed: u64) {
    let outcome = run(seed, true).unwrap();
    println!("{:#?}\n{}", outcome.plan, outcome.log);
    for (what, count) in &outcome.records.tally.0 {
        println!("{count:>8} {what}");
    }
    assert_holds(seed);
}

fn assert_holds(seed: u64) {
    if let Err(failure) = check(seed) {
        panic!("{failure}");
    }
}

/// Each line of the file has a seed and a reason. Each seed also runs with counter keys only, which is how most of them failed.
#[test]
fn seeds_that_once_failed_do_so_no_more() {
    let lines = include_str!("seeds.txt").lines();
    for line in lines.filter(|line| !line.starts_with('#') && !line.trim().is_empty()) {
        let seed = line.split_whitespace().next().unwrap_or_default();
        let seed: u64 = seed.parse().unwrap_or_else(|_| panic!("not a seed: {line:?}"));
        assert_holds(seed);
        assert_holds(seed % KEYS_ONLY + KEYS_ONLY);
    }
}

#[test]
fn the_same_seed_is_the_same_run() {
    for seed in (0..24)
        .chain(CHANGES_FROM..CHANGES_FROM + 12)
        .chain(SHARES_FROM..SHARES_FROM + 8)
    {
        let hash = || run(seed, false).unwrap().log.hash();
        assert_eq!(hash(), hash(), "seed {seed} is a different run each time");
    }
}

/// Runs one seed after the other, until the time or the number is reached.
fn many(seed_of: fn(u64) -> u64, has_changes: bool) {
    let started = std::time::Instant::now();
    let mut report = Report::default();
    report.failures = seeds::many(SEEDS, |seed| check(seed_of(seed)), |outcome| report.add(&outcome));
    println!("{report}in {:.1} s", started.elapsed().as_secs_f64());
    if let Err(failure) = report.verdict(has_changes) {
        panic!("{failure}");
    }
}
