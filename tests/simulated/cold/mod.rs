//! Simulates all of the library, down to its bytes and scripts, in a world where clients seldom run: most live for one lock.
//!
//! ```text
//! make simulate SECONDS=600                                              optimised, and longer
//! QUORLOCK_SIM_SEED=7 scripts/test --test simulated --no-capture cold::  one run, with its log
//! ```
//!
//! `plan.rs` and `faults.rs` have the faults, `scenes.rs` the course of a run, `ledger.rs` the invariants on leases.
//!
//! The seed decides all that the world does, and what the library draws from `fastrand`. Two things are not seeded: the random
//! bits of owner tokens, which settle a split vote (W3), and the order in which tokio serves wake-ups of one millisecond. So a run
//! may differ in its details when it is repeated, and a failure comes with its log.

mod changes;
mod faults;
mod jobs;
mod ledger;
mod plan;
mod process;
mod scenes;
mod server;
mod wire;
mod world;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::env;
use std::process::Command;
use std::rc::Rc;
use std::time::Instant;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::seeds::{self, number};
use ledger::Ledger;
use plan::THEMES;
use world::World;

/// The number of seeds, unless the environment sets a time or a number.
const SEEDS: u64 = 32;

/// What has to occur in so many seeds.
const EVENTS: &[&str] = &[
    "granted",
    "released",
    "refused",
    "lost",
    "died with a lease",
    "detached",
    "detached lease extended",
    "detached lease released",
    "killed",
    "frozen",
    "thawed",
    "long-running client",
    "cut off for good",
    "observed",
    "spell without clients",
    "durable restart",
    "empty restart",
    "restart from an image",
    "promotion",
    "snapshot",
    "hidden fail-over",
    "eviction",
    "hung",
    "partition",
    "move to a new server",
    "move to a checked server",
    "wrong clock",
    "member emptied",
    "node emptied and used again",
    "proposer killed",
];

#[test]
fn without_running_clients_the_invariants_hold() {
    if !forbid_sockets() {
        return;
    }
    if let Some(seed) = number("QUORLOCK_SIM_SEED") {
        return println!(
            "{}",
            check(seed).unwrap_or_else(|failure| panic!("{failure}")).text()
        );
    }
    let (mut tally, started) = (BTreeMap::new(), Instant::now());
    let failures = seeds::many(SEEDS, check, |ledger| ledger.add_to(&mut tally));
    tally
        .iter()
        .for_each(|(event, count)| println!("{count:>8} {event}"));
    println!("in {:.1} s", started.elapsed().as_secs_f64());
    let summary = Vec::from_iter(
        failures
            .iter()
            .map(|failure| failure.split("\n\n").next().unwrap()),
    );
    assert!(
        failures.is_empty(),
        "{}\nAll failures:\n{}",
        failures[0],
        summary.join("\n")
    );
    let missing = Vec::from_iter(EVENTS.iter().filter(|event| !tally.contains_key(**event)));
    let runs = tally.get("run").copied().unwrap_or(0);
    assert!(missing.is_empty() || runs < SEEDS, "never occurred: {missing:?}");
}

/// Runs one seed. An error has the violations, and the log behind an empty line.
fn check(seed: u64) -> Result<Ledger, String> {
    let ledger = Rc::new(RefCell::new(Ledger::default()));
    let (_, panics) = seeds::with_panics(|| World::new(seed, ledger.clone()).run());
    let mut ledger = ledger.take();
    ledger.violations.extend(panics);
    if ledger.violations.is_empty() {
        return Ok(ledger);
    }
    let (theme, violations) = (
        THEMES[seed as usize % THEMES.len()].name,
        ledger.violations.join("\n  "),
    );
    Err(format!(
        "seed {seed} ({theme}):\n  {violations}\n\n{}",
        ledger.text()
    ))
}

/// Lets this process open no further file or socket. Each client would open one, to find out whether its runtime has I/O.
///
/// If other tests share the process, runs this test in one of its own instead, and returns `false`.
fn forbid_sockets() -> bool {
    const ALONE: [&str; 2] = ["NEXTEST", "QUORLOCK_SIM_ALONE"];
    let is_alone = ALONE.iter().any(|name| env::var_os(name).is_some());
    if is_alone {
        setrlimit(
            Resource::Nofile,
            Rlimit {
                current: Some(0),
                ..getrlimit(Resource::Nofile)
            },
        )
        .unwrap();
    } else {
        let mut alone = Command::new(env::current_exe().unwrap());
        assert!(
            alone
                .args(["--nocapture", "cold::"])
                .env(ALONE[1], "1")
                .status()
                .unwrap()
                .success()
        );
    }
    is_alone
}
