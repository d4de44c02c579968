//! Leases have keys on a bare majority, as after a race. One of those nodes fails, and the node set changes at about the same time. So
//! the client may adopt a view while a renewal is undecided (E4, N9).
//!
//! ```text
//! QUORLOCK_SIM_SEED=7 scripts/test --test simulated -- --nocapture for_bare_majorities   one run, with its log
//! ```
//!
//! This file draws the random cases, and has the directed ones. `case.rs` runs and checks a case.

mod case;

use fastrand::Rng;

use super::latency::Latency;
use super::ledger::Ledger;
use super::{Simulation, run_once};
use case::{BareLease, Case, FAILURE, Failure};

/// The most members, and two nodes that may join.
const NODES: usize = 7;

pub(super) const BARE_CHANGES: Simulation = Simulation {
    scenario: |seed, ledger| {
        let mut rng = Rng::with_seed(seed);
        random_case(seed, &mut rng).run(rng, ledger);
    },
    seeds: (6, 48),
    events: &[
        "hung",
        "dead",
        "partition",
        "change: carried out",
        "repaired",
        "extended by hand",
        "not extended",
        "kept through an outage",
    ],
    rare_events: &["kept without the node", "lost without the node"],
};

#[test]
fn invariants_hold_for_bare_majorities_during_a_change() {
    BARE_CHANGES.run_many();
}

fn random_case(seed: u64, rng: &mut Rng) -> Case {
    let members = [3, 5, 5, 5][rng.usize(..4)];
    let failing_node = rng.usize(..members);
    let ttl = [6_000, 9_000][rng.usize(..2)];
    let mut target = Vec::from_iter(0..members);
    let (leaving, joining) = match rng.u8(..5) {
        0 | 1 => (None, rng.usize(1..=2)),
        2 => (Some(failing_node), rng.usize(..=2)),
        _ => (Some(rng.usize(..members)), rng.usize(..=2)),
    };
    target.retain(|node| Some(*node) != leaving);
    target.extend(members..members + joining);
    let lease = |rng: &mut Rng| BareLease {
        acquired_at: rng.u64(FAILURE - 1_500..FAILURE - 500),
        lacking: rng.choose_multiple((0..members).filter(|node| *node != failing_node), members / 2),
        extended_at: rng.bool().then(|| FAILURE + rng.u64(..500)),
    };
    Case {
        members,
        target,
        change_at: rng.u64(FAILURE - 100..FAILURE + 500),
        ttl,
        request_timeout: rng.u64(150..=ttl / 10),
        latencies: (0..NODES).map(|_| Latency::choose(rng, true)).collect(),
        leases: (0..4).map(|_| lease(rng)).collect(),
        failing_node,
        failure: [Failure::Hung, Failure::Dead, Failure::CutOff][seed as usize % 3],
        // The client needs some of the remaining validity to reconnect.
        outage: (rng.u8(..4) > 0).then(|| rng.u64(100..=ttl / 6)),
    }
}

const REQUEST_TIMEOUT: u64 = 400;
/// When the renewal of a directed case begins.
const RENEWAL: u64 = FAILURE + 10;

/// A lease has keys on nodes 0, 1 and 2 of five. The client adopts the joint view while a renewal waits for node 2.
fn change_during_renewal(target: &[usize], is_by_hand: bool, outage: u64) -> Case {
    Case {
        members: 5,
        target: target.to_vec(),
        change_at: RENEWAL + 50,
        ttl: 9_000,
        request_timeout: REQUEST_TIMEOUT,
        // Node 1 replies after the other members, and the new nodes reply last.
        latencies: [1, 10, 1, 1, 1, 20, 20].map(Latency::Constant).into(),
        leases: vec![BareLease {
            // A watchdog renews once it has subscribed, which is a second after the acquire.
            acquired_at: RENEWAL - 1_000,
            lacking: vec![3, 4],
            extended_at: is_by_hand.then_some(RENEWAL),
        }],
        failing_node: 2,
        failure: Failure::CutOff,
        outage: Some(outage),
    }
}

fn assert_kept(case: &Case) -> Ledger {
    let events = ["change: carried out", "kept through an outage"];
    run_once(0, &events, |seed, ledger| case.run(Rng::with_seed(seed), ledger))
}

/// The node returns just after the renewal's timeout, or several renewals later.
fn assert_kept_by_watchdog_and_by_hand(target: &[usize]) {
    for is_by_hand in [false, true] {
        for outage in [REQUEST_TIMEOUT + 15, 2_000] {
            assert_kept(&change_during_renewal(target, is_by_hand, outage));
        }
    }
}

#[test]
fn lease_is_kept_if_nodes_join_during_an_undecided_renewal() {
    assert_kept_by_watchdog_and_by_hand(&[0, 1, 2, 3, 4, 5, 6]);
}

#[test]
fn lease_is_kept_if_its_node_is_replaced_during_an_undecided_renewal() {
    assert_kept_by_watchdog_and_by_hand(&[0, 1, 3, 4, 5]);
}

/// Node 4 leaves, so the joint view has five nodes, too. But node 1 gets the number that the silent node had.
#[test]
fn renewal_awaits_the_node_that_inherits_a_failed_nodes_number() {
    let ledger = assert_kept(&change_during_renewal(&[0, 1, 2, 3], true, REQUEST_TIMEOUT + 15));
    assert!(!ledger.has("not extended"), "{}", ledger.text());
}
