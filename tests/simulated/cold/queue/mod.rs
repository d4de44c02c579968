//! Tests of the queue that the nodes keep for a contended lock, through the public API. Each waiter is a process with its own client.
//!
//! ```text
//! QUORLOCK_SIM_SEEDS=300 scripts/test --test simulated -- --nocapture cold::queue   more seeds, with the measured figures
//! ```
//!
//! | file | |
//! |---|---|
//! | `room.rs` | the holders and waiters of one run, and the check of exclusion with which each run ends |
//! | `cost.rs` | messages for a grant |
//! | `loads.rs` | scripts and commands for a grant, with many names |
//! | `idle.rs` | how long a free lock idles under faults |
//! | `permits.rs` | calls do not wait beside free permits, and busy clients leave a light one its permits |
//! | `order.rs` | the order of grants |
//! | `head_start.rs` | the order with head starts |
//! | `watchers.rs` | clients that only wait for a release |
//! | `parked.rs` | hand-overs by parked requests: their round trips, and their faults |
//! | `leftovers.rs` | the queue's key goes with its last waiter |
//! | `sweeps.rs` | killed waiters leave the queue during a long hold |
//! | `full.rs` | waiters for which the queue has no room |
//! | `missing.rs` | waiters on nodes that cannot keep a queue |

mod cost;
mod full;
mod head_start;
mod idle;
mod leftovers;
mod loads;
mod missing;
mod order;
mod parked;
mod permits;
mod room;
mod sweeps;
mod watchers;

use super::{Scenario, Simulation};

/// Runs as many seeds as [`Simulation::seeds`] says. Three consecutive seeds cover locks, permits and readers.
fn run(seeds: (u64, u64), scenario: Scenario) {
    let events = &["granted", "arrived"];
    Simulation {
        scenario,
        seeds,
        events,
        rare_events: &[],
    }
    .run_many();
}
