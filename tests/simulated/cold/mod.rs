//! A deterministic simulation of the whole library. Only the sockets are simulated: the real connections, heartbeats,
//! subscriptions and Lua scripts run. A run follows exactly from its seed, down to the bytes on the wire.
//!
//! ```text
//! make simulate SECONDS=600                                                     optimised, and longer
//! QUORLOCK_SIM_SEED=7 scripts/test --test simulated --no-capture cold::without  one run, with its log
//! ```
//!
//! With `QUORLOCK_SIM_TRAFFIC=1`, the log includes every request and reply.
//!
//! | files | |
//! |---|---|
//! | `world.rs`, `process.rs`, `network.rs`, `wire.rs`, `server.rs`, `clock.rs` | the simulator |
//! | `scenes.rs`, `changes.rs`, `plan.rs`, `faults.rs`, `jobs.rs` | the scenario that gives `cold` its name: most clients live for one lock, so often no client is running when a server loses data |
//! | `busy.rs` | a scenario with long-running clients under network and clock faults |
//! | `evictions.rs` | one directed run, in which a plain acquire follows an eviction |
//! | `queue/` | many waiters for one lock: their cost, their order, and idle time under faults |
//! | `subscriptions.rs` | checks whom a simulated `PUBLISH` counts, and when its message arrives |
//! | `ledger.rs` | the log of a run, and the invariants on its leases |
//! | `replay.rs` | checks that runs repeat |

mod busy;
mod changes;
mod clock;
mod evictions;
mod faults;
mod heartbeats;
mod jobs;
mod ledger;
mod network;
mod plan;
mod process;
mod queue;
mod replay;
mod scenes;
mod server;
mod subscriptions;
mod wire;
mod world;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::env;
use std::rc::Rc;
use std::time::Instant;

use crate::seeds::{self, number};
use ledger::Ledger;

type SharedLedger = Rc<RefCell<Ledger>>;

/// Runs one seed, and records its events and violations.
type Scenario = fn(u64, SharedLedger);

struct Simulation {
    scenario: Scenario,
    /// The number of seeds, unless the environment sets a time or a number.
    seeds: u64,
    /// The events that must occur in that many seeds. Otherwise the runs prove nothing about these events.
    events: &'static [&'static str],
}

const SHORT_LIVED: Simulation = Simulation {
    scenario: scenes::run,
    seeds: 32,
    events: &[
        "granted",
        "released",
        "message",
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
        "drifting clocks",
        "request after its connection was closed",
        "member emptied",
        "node emptied and used again",
        "proposer killed",
        "client with counter keys",
        "neighbour in the cell granted",
        "plain SET",
        "plain SET refused, and repeated in the script",
        "void key deleted, and repeated in the script",
    ],
};

#[test]
fn without_running_clients_the_invariants_hold() {
    SHORT_LIVED.run_many();
}

impl Simulation {
    /// Runs the seeds that the environment asks for (`seeds.rs`). Panics on a violation, or if an event is missing.
    fn run_many(&self) {
        if let Some(seed) = number("QUORLOCK_SIM_SEED") {
            let ledger = self.check(seed).unwrap_or_else(|failure| panic!("{failure}"));
            println!("{}", ledger.text());
            return;
        }
        let (mut tally, started) = (BTreeMap::new(), Instant::now());
        let mut figures = BTreeMap::new();
        let failures = seeds::many(
            self.seeds,
            |seed| self.check(seed),
            |ledger| {
                ledger.add_to(&mut tally);
                for (what, value) in ledger.figures {
                    let largest = figures.entry(what).or_default();
                    *largest = value.max(*largest);
                }
            },
        );
        for (event, count) in &tally {
            println!("{count:>8} {event}");
        }
        for (what, largest) in &figures {
            println!("at most {largest} {what}");
        }
        println!("in {:.1} s", started.elapsed().as_secs_f64());
        let summary: Vec<_> = failures
            .iter()
            .map(|failure| failure.split("\n\n").next().unwrap())
            .collect();
        assert!(
            failures.is_empty(),
            "{}\nAll failures:\n{}",
            failures[0],
            summary.join("\n")
        );
        let missing: Vec<_> = self
            .events
            .iter()
            .filter(|event| !tally.contains_key(**event))
            .collect();
        let runs = tally.get("run").copied().unwrap_or(0);
        assert!(
            missing.is_empty() || runs < self.seeds,
            "never occurred: {missing:?}"
        );
    }

    /// Runs one seed. An error has the violations, then an empty line, then the log.
    fn check(&self, seed: u64) -> Result<Ledger, String> {
        let ledger = simulate(seed, self.scenario, env::var_os("QUORLOCK_SIM_TRAFFIC").is_some());
        if ledger.violations.is_empty() {
            return Ok(ledger);
        }
        let violations = ledger.violations.join("\n  ");
        Err(format!(
            "seed {seed} (repeat with QUORLOCK_SIM_SEED={seed}):\n  {violations}\n\n{}",
            ledger.text()
        ))
    }
}

/// Runs one seed. Panics, including those of the library's tasks, count as violations.
fn simulate(seed: u64, scenario: Scenario, logs_traffic: bool) -> Ledger {
    let ledger = SharedLedger::default();
    ledger.borrow_mut().logs_traffic = logs_traffic;
    let (_, panics) = seeds::with_panics(|| scenario(seed, ledger.clone()));
    let mut ledger = ledger.take();
    ledger.violations.extend(panics);
    ledger
}
