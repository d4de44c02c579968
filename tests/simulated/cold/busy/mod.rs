//! A few long-running clients compete for locks, shared locks, semaphores and multi-locks, while servers crash, hang and are
//! flushed, the network delays, partitions and resets connections, clocks drift and jump, clients pause, and the node set changes.
//!
//! ```text
//! QUORLOCK_SIM_SEED=7 scripts/test --test simulated -- --nocapture for_busy_clients   one run, with its log
//! ```
//!
//! `plan.rs` draws the faults, `run.rs` injects them, `workload/` has the clients, and `check.rs` lists the invariants.

mod check;
mod outside;
mod plan;
mod records;
mod run;
mod store;
mod views;
mod workload;

use common::log::Log;

use super::{SharedLedger, Simulation, run_once};
use plan::{CHANGES_FROM, Plan, Profile, SHARES_FROM, Trouble};
use run::run;

pub(super) const BUSY: Simulation = Simulation {
    scenario: |seed, ledger| run(seed, Plan::of(seed + seed % 2 * SHARES_FROM), ledger),
    seeds: (5, 24),
    events: &[
        "grants",
        "message",
        "plain SET",
        "plain SET refused, and repeated in the script",
        "void key deleted, and repeated in the script",
        "contention: held",
        "acquires cancelled",
        "extended by hand",
        "forgotten",
        "takeover after a loss",
        "lost: expired",
        "lost: max_hold",
        "readers together",
        "permits together",
        "stale write refused by the store",
        "request after its connection was closed",
        "late request rejected",
        "rejected by another incarnation",
        "rejected by the restart guard",
        "crash",
        "flush",
        "hung",
        "partition",
        "connection reset",
        "clock jump",
        "frozen",
        "I1 checked",
        "I2 checked",
        "I3 checked",
        "I4 checked",
        "I5 checked",
    ],
    rare_events: &[
        "set: acquired one by one",
        "set: nested",
        "set: acquired together",
        "lost: suspended",
        "lost: clock put forward",
        "repaired",
        "counter raised",
        "cancelled, and cleaned",
        "counter expired",
        "connection given up",
        "turn started",
        "request parked",
        "parked request executed",
        "message lost",
        "message overtook",
        "asked again after a refusal",
        "incarnation replaced",
        "incarnation resumed",
        "extended within the restart guard",
        "void, then granted",
        "void, then refused",
        "cell: used by two resources at once",
        "counter: passed between cell and key",
    ],
};

pub(super) const CHANGING: Simulation = Simulation {
    scenario: |seed, ledger| {
        run(
            seed,
            Plan::of(CHANGES_FROM + seed + seed % 2 * SHARES_FROM),
            ledger,
        )
    },
    seeds: (2, 20),
    events: &["I1 checked", "I2 checked", "I8 checked", "earlier view rejected"],
    rare_events: &[
        "change: carried out",
        "change: finish succeeded",
        "change: undo succeeded",
        "change: proposer killed",
        "change: another came first",
        "clock jump",
        "crash",
        "flush",
        "partition",
        "frozen",
        "repaired",
        "late request rejected",
        "readers together",
        "permits together",
    ],
};

/// Every other seed changes the node set.
const LONG_LISTS: Simulation = Simulation {
    scenario: |seed, ledger| {
        let (log, _guard) = Log::start();
        let plan = Plan::with_long_lists(seed + seed % 2 * CHANGES_FROM);
        run(seed, plan, ledger.clone());
        count_joint_attempts_in_key_order(&log, &ledger);
    },
    seeds: (4, 16),
    events: &[
        "key order: joint attempt granted",
        "key order: joint attempt failed",
        "set: reader beside it",
        "acquires cancelled",
        "I1 checked",
        "I2 checked",
        "I5 checked",
        "I8 checked",
    ],
    rare_events: &[
        "key order: joint attempt cancelled",
        "set: nested",
        "change: carried out",
        "crash",
        "partition",
        "frozen",
    ],
};

/// Notes how the runs of C8 have ended. Only the log shows that, because a list goes on after a failed one.
fn count_joint_attempts_in_key_order(log: &Log, ledger: &SharedLedger) {
    let text = log.text();
    let count = |words: &str| {
        text.matches(&format!("joint attempt in key order {words}"))
            .count()
    };
    for (event, count) in [
        ("key order: joint attempt granted", count("ended is_granted=true")),
        ("key order: joint attempt failed", count("ended is_granted=false")),
        (
            "key order: joint attempt cancelled",
            count("began") - count("ended"),
        ),
    ] {
        if count > 0 {
            ledger.borrow_mut().note(0, event, format_args!("{count} times"));
        }
    }
}

#[test]
fn invariants_hold_for_long_lists() {
    LONG_LISTS.run_many();
}

#[test]
fn invariants_hold_for_busy_clients() {
    BUSY.run_many();
}

#[test]
fn invariants_hold_while_the_node_set_changes() {
    CHANGING.run_many();
}

/// The first seeds have no multi-locks.
#[test]
fn multi_locks_are_acquired_within_their_bound() {
    run_once(0, &["set: acquired together", "set: nested"], |seed, ledger| {
        run(seed, calm_plan(true), ledger)
    });
}

/// Shows that the check of exclusion sees overlaps, which few random plans allow.
#[test]
fn leases_overlap_if_unguarded_nodes_are_flushed() {
    run_once(0, &["overlap, where allowed", "lost: gone"], |seed, ledger| {
        let calm = calm_plan(false);
        let flush_all = |at| (0..calm.clocks.len()).map(move |server| (at, Trouble::Flush { server }));
        let plan = Plan {
            profile: Profile::Crashes,
            guard: None,
            keeps_data: false,
            counters_keep_order: false,
            until: 4_000,
            ttl: (2_000, 2_000),
            troubles: [700, 1_600, 2_500].into_iter().flat_map(flush_all).collect(),
            ..calm
        };
        run(seed, plan, ledger);
    });
}

fn calm_plan(has_sets: bool) -> Plan {
    (0..SHARES_FROM)
        .map(Plan::of)
        .find(|plan| plan.profile == Profile::Calm && plan.has_sets == has_sets)
        .unwrap()
}
