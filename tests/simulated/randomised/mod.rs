//! Simulates the whole protocol: clients of the library and servers, each on its own clock, with faults between them. The seed
//! determines the run.
//!
//! ```text
//! make simulate SECONDS=600           optimised, and longer
//! QUORLOCK_SIM_SEED=7 make simulate   one run, with its log
//! ```
//!
//! `plan.rs` has the faults, `check.rs` the invariants.

mod check;
mod client;
mod connections;
mod heap;
mod ledger;
mod log;
mod plan;
mod report;
mod server;
mod store;
mod workload;
mod world;

/// The library's own modules, not copies.
#[allow(dead_code, unreachable_pub, unused_imports)]
#[path = "../../../src/protocol/memory.rs"]
mod memory;
#[allow(dead_code, unreachable_pub, unused_imports)]
#[path = "../../../src/protocol/node_clock.rs"]
mod node_clock;

use std::cell::RefCell;
use std::env;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::{Duration, Instant};

use plan::CHANGES_FROM;
use report::Report;
use world::{Outcome, World};

/// The number of seeds, unless the environment sets a time or a number.
const SEEDS: u64 = 40;
const THREADS: u64 = 2;

thread_local! {
    /// Panics of the library's tasks during a run, which nothing else would show. `None` outside of runs.
    static PANICS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

#[test]
fn whatever_goes_wrong_the_invariants_hold() {
    match number("QUORLOCK_SIM_SEED") {
        Some(seed) => tell(seed),
        None => many(0),
    }
}

#[test]
fn they_also_hold_while_the_set_of_nodes_changes() {
    if number("QUORLOCK_SIM_SEED").is_none() {
        many(CHANGES_FROM);
    }
}

fn collect_panics() {
    static HOOKED: Once = Once::new();
    HOOKED.call_once(|| {
        let before = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            PANICS.with_borrow_mut(|panics| match panics {
                Some(panics) => panics.push(panic.to_string()),
                None => before(panic),
            });
        }));
    });
    PANICS.set(Some(Vec::new()));
}

fn number(name: &str) -> Option<u64> {
    let text = env::var(name).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{name} is a number, not {text:?}")),
    )
}

/// Runs one seed. `Err` if the simulation itself panicked.
fn run(seed: u64, with_text: bool) -> Result<Outcome, String> {
    collect_panics();
    let outcome = panic::catch_unwind(AssertUnwindSafe(|| World::new(seed, with_text).run()));
    let panics = PANICS.take().unwrap_or_default();
    match outcome {
        Ok(mut outcome) => {
            outcome.records.violations.extend(panics);
            Ok(outcome)
        }
        Err(_) => Err(panics.join("\n")),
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

fn tell(seed: u64) {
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

/// Each line of the file has a seed and a reason.
#[test]
fn seeds_that_once_failed_do_so_no_more() {
    let lines = include_str!("seeds.txt").lines();
    for line in lines.filter(|line| !line.starts_with('#') && !line.trim().is_empty()) {
        let seed = line.split_whitespace().next().unwrap_or_default();
        assert_holds(seed.parse().unwrap_or_else(|_| panic!("not a seed: {line:?}")));
    }
}

#[test]
fn the_same_seed_is_the_same_run() {
    for seed in (0..24).chain(CHANGES_FROM..CHANGES_FROM + 12) {
        let hash = || run(seed, false).unwrap().log.hash();
        assert_eq!(hash(), hash(), "seed {seed} is a different run each time");
    }
}

/// Runs the seeds from `base` on, until the time or the number is reached.
fn many(base: u64) {
    let seconds = number("QUORLOCK_SIM_SECONDS");
    let most = if seconds.is_some() { u64::MAX } else { SEEDS };
    let seeds = number("QUORLOCK_SIM_SEEDS").unwrap_or(most);
    let time = seconds.map_or(Duration::MAX, Duration::from_secs);
    let (next, started) = (
        AtomicU64::new(number("QUORLOCK_SIM_FIRST").unwrap_or(0)),
        Instant::now(),
    );
    let reports = thread::scope(|scope| {
        let worker = || {
            let mut report = Report::default();
            while started.elapsed() < time {
                let seed = next.fetch_add(1, SeqCst);
                if seed >= seeds {
                    break;
                }
                match check(base + seed) {
                    Ok(outcome) => report.add(&outcome),
                    Err(failure) => report.failures.push(failure),
                }
                if report.failures.len() > 4 {
                    break;
                }
            }
            report
        };
        let workers: Vec<_> = (0..THREADS).map(|_| scope.spawn(worker)).collect();
        let mut told = Instant::now();
        while workers.iter().any(|worker| !worker.is_finished()) {
            thread::park_timeout(Duration::from_millis(20));
            if told.elapsed() >= Duration::from_secs(5) {
                told = Instant::now();
                println!(
                    "{:>4} s: {} seeds",
                    started.elapsed().as_secs(),
                    next.load(SeqCst)
                );
            }
        }
        workers
            .into_iter()
            .map(|worker| worker.join().expect("a worker ends"))
            .collect::<Vec<_>>()
    });
    let mut report = Report::default();
    reports.into_iter().for_each(|other| report.merge(other));
    println!("{report}in {:.1} s", started.elapsed().as_secs_f64());
    if let Err(failure) = report.verdict(base == CHANGES_FROM) {
        panic!("{failure}");
    }
}
