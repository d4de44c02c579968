//! Clients and nodes are at unequal distances, nodes are slow for a while, and a minority is down. A quorum always answers within the
//! request timeout, so a run checks the clients' answers as well as exclusion and token order.
//!
//! The races and the calls with limits also run on a partitioned cluster.
//!
//! ```text
//! QUORLOCK_SIM_SEED=7 scripts/test --test simulated -- --nocapture distant   one run, with its log
//! ```
//!
//! | file | |
//! |---|---|
//! | `layout.rs` | draws the sites, the distances and the timeouts |
//! | `run.rs` | starts clients, slows nodes down and stops them |
//! | `client.rs` | a process that runs the tasks that a scene gives it |
//! | `races.rs` | of simultaneous single attempts on a free lock, one wins |
//! | `leases.rs` | waiters and new clients are served, holders keep their leases, and an attached lease excludes others |
//! | `limits.rs` | calls answer within their limits, with any TTL, beside stale keys and nodes that connect late |
//! | `rule.rs` | how long a call may take |
//! | `backlog.rs` | a far node keeps up with many locks |

mod backlog;
mod client;
mod layout;
mod leases;
mod limits;
mod races;
mod rule;
mod run;

use fastrand::Rng;

use super::{SharedLedger, Simulation};
use layout::Layout;
use run::Run;

/// One seed in this many runs the load of `backlog.rs`, which is costly. The usual seeds include one of these.
const SEEDS_PER_LOAD: u64 = 8;

pub(super) const DISTANT: Simulation = Simulation {
    scenario,
    seeds: (5, 32),
    events: &[
        "race won",
        "race lost",
        "race within a client",
        "race for permits",
        "race for several locks",
        "waiter served",
        "lease kept",
        "new client served",
        "attached lease dropped",
        "backlog drained",
        "far node served",
        "late replies",
        "slow disk",
        "refusing",
        "hung",
    ],
    rare_events: &["load with releases", "load with drops"],
};

#[test]
fn on_an_uneven_network_the_invariants_hold() {
    DISTANT.run_many();
}

fn scenario(seed: u64, ledger: SharedLedger) {
    let mut rng = Rng::with_seed(seed);
    if seed % SEEDS_PER_LOAD == 3 {
        let layout = Layout::with_far_minority(&mut rng);
        return Run::new(rng, layout, ledger).scene("load", backlog::load);
    }
    let layout = Layout::draw(&mut rng);
    let mut run = Run::new(rng, layout, ledger);
    run.scene("races", races::races);
    run.scene("races", races::races);
    run.scene("waiters", leases::waiters);
    run.scene("long hold", leases::long_hold);
    run.scene("attach again", leases::attach_again);
}

pub(super) const LIMITS: Simulation = Simulation {
    scenario: limited_calls,
    seeds: (24, 120),
    events: &[
        "short-lived callers",
        "stale key",
        "refusing",
        "hung",
        "all nodes hang",
        "acquired",
        "held",
        "undecided",
        "no_quorum",
    ],
    rare_events: &[],
};

#[test]
fn for_calls_with_limits_the_invariants_hold() {
    LIMITS.run_many();
}

fn limited_calls(seed: u64, ledger: SharedLedger) {
    let mut rng = Rng::with_seed(seed);
    let layout = Layout::with_any_ttl(&mut rng);
    let mut run = Run::new(rng, layout, ledger);
    for _ in 0..4 {
        run.scene("calls", limits::calls);
    }
}

pub(super) const PARTITIONED: Simulation = Simulation {
    scenario: on_partitions,
    seeds: (4, 16),
    events: &[
        "race for several locks",
        "race won",
        "race lost",
        "acquired",
        "held",
    ],
    rare_events: &["stale key", "refusing", "hung"],
};

#[test]
fn on_a_partitioned_cluster_the_invariants_hold() {
    PARTITIONED.run_many();
}

fn on_partitions(seed: u64, ledger: SharedLedger) {
    let mut rng = Rng::with_seed(seed);
    let layout = Layout::with_partitions(&mut rng);
    let mut run = Run::new(rng, layout, ledger);
    run.scene("races", races::races);
    run.scene("calls", limits::calls);
    run.scene("calls", limits::calls);
}
