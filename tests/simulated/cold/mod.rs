//! A deterministic simulation of the whole library. Only the sockets are simulated: the real connections, heartbeats,
//! subscriptions and Lua scripts run. A run follows exactly from its seed, down to the bytes on the wire.
//!
//! ```text
//! make trial NAME=simulation                                                    optimised, and longer
//! QUORLOCK_SIM_SEED=7 scripts/test --test simulated -- --nocapture cold::without  one run, with its log
//! ```
//!
//! With `QUORLOCK_SIM_TRAFFIC=1`, the log includes every request and reply.
//!
//! | files | |
//! |---|---|
//! | `world.rs`, `process.rs`, `network.rs`, `latency.rs`, `wire.rs`, `server.rs`, `cluster.rs`, `sentinel.rs`, `slowness.rs`, `clock.rs` | the simulator |
//! | `scenes.rs`, `changes.rs`, `plan.rs`, `faults.rs`, `jobs.rs` | the scenario that gives `cold` its name: most clients live for one lock, so often no client is running when a server loses data |
//! | `busy/` | a scenario with long-running clients under network and clock faults, with and without membership changes |
//! | `distant/` | a scenario with unequal distances, slow nodes and a minority that is down, which also checks the clients' answers |
//! | `bare_changes/` | a scenario in which leases have a bare majority, one of their nodes fails, and the node set changes |
//! | `overload.rs` | a scenario with more calls than the nodes can serve |
//! | `stalls.rs` | a scenario in which the clients' runtimes stall, so that second clients rescue their leases |
//! | `rescues.rs` | a scenario with one holder, whose runtime stalls at the worst times |
//! | `passing_states.rs` | a scenario in which a client connects during a failover or a setup |
//! | `names.rs` | a scenario and directed runs in which a host name has several addresses |
//! | `long_keys.rs` | a scenario with one holder, whose TTL exceeds the guard window, and one fault |
//! | `finished_work.rs` | a scenario and directed runs with many callers of work that is done once |
//! | `gate.rs` | stalls a client's runtime |
//! | `regressions.rs`, `seeds.txt` | situations and seeds that once failed |
//! | `slow_nodes.rs` | directed runs with nodes that are far away, slow or down |
//! | `multi_locks.rs` | directed runs with multi-locks that need several calls to a server, as on a partitioned cluster |
//! | `long_lists.rs` | directed runs with multi-locks that take their free resources in strides |
//! | `discovery.rs` | sentinels and cluster masters change under a running client, or name the wrong server |
//! | `storms.rs` | connections and subscriptions outlast a stall |
//! | `frozen_reads.rs` | reads during and after a freeze of their process |
//! | `admission.rs` | directed runs with calls that wait for admission |
//! | `attaching.rs` | a new client attaches a lease while nodes are still connecting |
//! | `bare_majority.rs` | directed runs with a lease that has only three of five keys |
//! | `breaks.rs` | an operator's deletions reach the nodes at different times |
//! | `cancelled/` | directed runs with overloaded callers that are cancelled or give up |
//! | `first_call.rs` | a second caller, a cancellation and a drain at each await of a call that finds its lock free |
//! | `heartbeats.rs` | what heartbeats cost |
//! | `evictions.rs` | one directed run, in which a plain acquire follows an eviction |
//! | `stored_window.rs` | all nodes lose their stored guard window while a long lease is valid |
//! | `queue/` | many waiters for one lock: their cost, their order, and idle time under faults |
//! | `subscriptions.rs` | checks whom a simulated `PUBLISH` counts, and when its message arrives |
//! | `ledger.rs` | the log of a run, and the invariants on its leases |
//! | `observer.rs` | names the events on a server |
//! | `seeds.rs` | selects seeds, and runs them in parallel |
//! | `panics.rs` | makes a panic in a background task fail the test |
//! | `replay.rs` | checks that runs repeat |

mod admission;
mod attaching;
mod bare_changes;
mod bare_majority;
mod breaks;
mod bursts;
mod busy;
mod cancelled;
mod changes;
mod clock;
mod cluster;
mod discovery;
mod distant;
mod evictions;
mod faults;
mod finished_work;
mod first_call;
mod frozen_reads;
mod gate;
mod heartbeats;
mod jobs;
mod latency;
mod ledger;
mod long_keys;
mod long_lists;
mod many_leases;
mod multi_locks;
mod names;
mod network;
mod observer;
mod overload;
mod panics;
mod passing_states;
mod plan;
mod process;
mod queue;
mod regressions;
mod replay;
mod rescues;
mod scenes;
mod seeds;
mod sentinel;
mod server;
mod slow_nodes;
mod slowness;
mod stalls;
mod standby;
mod stored_window;
mod storms;
mod subscriptions;
mod vanishing;
mod wire;
mod world;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::env;
use std::rc::Rc;
use std::time::Instant;

use ledger::Ledger;
use seeds::number;

type SharedLedger = Rc<RefCell<Ledger>>;

/// Runs one seed, and records its events and violations.
type Scenario = fn(u64, SharedLedger);

struct Simulation {
    scenario: Scenario,
    /// The usual number of seeds, and their number together with those that `QUORLOCK_THOROUGH` adds.
    seeds: (u64, u64),
    /// The events that must occur in the usual seeds. Otherwise the runs prove nothing about these events.
    events: &'static [&'static str],
    /// Further events that must occur in the thorough pass.
    rare_events: &'static [&'static str],
}

const SHORT_LIVED: Simulation = Simulation {
    scenario: scenes::run,
    seeds: (14, 56),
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
        "node emptied and used again",
        "proposer killed",
        "neighbour in the cell granted",
        "plain SET",
        "plain SET refused, and repeated in the script",
        "void key deleted, and repeated in the script",
    ],
    rare_events: &["member emptied", "client with counter keys"],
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
        let (few, all) = self.seeds;
        let selected = seeds::selected(few, all);
        let failures = seeds::many(
            selected.clone(),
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
        let runs = tally.get("run").copied().unwrap_or(0);
        let usual = self.events.iter().filter(|_| selected.start == 0 && runs >= few);
        let rare = self
            .rare_events
            .iter()
            .filter(|_| selected.start <= few && selected.start + runs >= all);
        let missing = Vec::from_iter(usual.chain(rare).filter(|event| !tally.contains_key(**event)));
        assert!(missing.is_empty(), "never occurred: {missing:?}");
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

/// Runs a directed scenario. Panics on a violation, or if one of these events is missing.
fn run_once(seed: u64, events: &[&str], scenario: impl FnOnce(u64, SharedLedger)) -> Ledger {
    let ledger = simulate(seed, scenario, env::var_os("QUORLOCK_SIM_TRAFFIC").is_some());
    assert_eq!(ledger.violations, [""; 0], "{}", ledger.text());
    for event in events {
        assert!(ledger.has(event), "never occurred: {event}\n{}", ledger.text());
    }
    ledger
}

/// Runs one seed. Panics, including those of the library's tasks, count as violations.
fn simulate(seed: u64, scenario: impl FnOnce(u64, SharedLedger), logs_traffic: bool) -> Ledger {
    let ledger = SharedLedger::default();
    ledger.borrow_mut().logs_traffic = logs_traffic;
    let (_, panics) = panics::with_panics(|| scenario(seed, ledger.clone()));
    let mut ledger = ledger.take();
    ledger.violations.extend(panics);
    ledger
}
