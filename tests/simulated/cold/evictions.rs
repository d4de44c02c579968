//! Directed runs on nodes that evict. In the main one, they evict a lock just before a connected client
//! acquires it with plain commands (M2, A10).
//!
//! The random scenes seldom get there, because a waiter's earlier refusal sends its next acquires to the script.

use std::cell::OnceCell;
use std::rc::Rc;

use fastrand::Rng;
use quorlock::AcquireError;
use quorlock::node::Fault;
use tokio::time::sleep;

use super::jobs::{self, Ending, Turn};
use super::plan::Plan;
use super::process::ms;
use super::server::{HIDDEN_POLICY, Server};
use super::world::World;
use super::{SharedLedger, run_once};

const WINDOW: u64 = 30_000;

const EVENTS: &[&str] = &[
    "granted",
    "void key deleted, and repeated in the script",
    "rival refused",
];

#[test]
fn plain_acquire_detects_eviction_before_the_next_heartbeat() {
    run_once(0, EVENTS, |seed, ledger| run(seed, ledger, "volatile-lru"));
}

#[test]
fn plain_acquire_detects_eviction_under_a_hidden_policy() {
    run_once(0, EVENTS, |seed, ledger| run(seed, ledger, HIDDEN_POLICY));
}

/// The server was a cache before any client of quorlock saw it.
#[test]
fn only_new_evictions_are_blamed_for_the_guard_of_a_new_server() {
    for policy in ["volatile-lru", HIDDEN_POLICY] {
        let mut world = World::new(Rng::with_seed(0), Plan::without_faults(1, WINDOW), Rc::default());
        let node = world.members[0];
        world.nodes[node].server = Server::new(1, true, policy);
        let mut refusal_after_eviction = || {
            world.nodes[node].server.evicted += 1;
            world.nodes[node].server.write_info();
            let refusal = Rc::new(OnceCell::new());
            let kept = refusal.clone();
            world.start(&[node], async move |_, builder| {
                let redlock = builder.connect().await.unwrap();
                kept.set(redlock.lock(jobs::JOB).try_acquire().await.unwrap_err())
                    .unwrap();
            });
            world.pass(WINDOW / 2);
            Rc::into_inner(refusal).unwrap().into_inner().unwrap()
        };
        let first = refusal_after_eviction();
        assert!(
            matches!(fault_of(&first), Fault::Restarted { .. }),
            "{policy}: {first}"
        );
        assert!(first.to_string().contains("quorlock init"), "{policy}: {first}");
        let second = refusal_after_eviction();
        assert!(
            matches!(fault_of(&second), Fault::Evicted { .. }),
            "{policy}: {second}"
        );
    }
}

fn fault_of(error: &AcquireError) -> &Fault {
    let AcquireError::NoQuorum { votes, .. } = error else {
        panic!("{error:?}");
    };
    let vote = votes.iter().next().unwrap();
    vote.answer.as_ref().unwrap().as_ref().unwrap_err()
}

fn run(seed: u64, ledger: SharedLedger, policy: &'static str) {
    let mut world = World::new(Rng::with_seed(seed), Plan::without_faults(3, WINDOW), ledger);
    for node in &mut world.nodes {
        node.server = Server::new(node.server.run_id, true, policy);
    }
    world.settle();
    let members = world.members.clone();
    let turn = Turn {
        wait: 0,
        hold: 0,
        ending: Ending::Die,
    };
    world.start(&members, move |host, builder| jobs::once(host, builder, turn));
    world.start(&members, async |host, builder| {
        let redlock = builder.connect().await.unwrap();
        sleep(ms(2_000)).await;
        let outcome = redlock.lock(jobs::JOB).try_acquire().await;
        assert!(outcome.is_err(), "an evicted lock was granted again");
        host.note("rival refused", "");
    });
    world.pass(1_900);
    for node in &mut world.nodes {
        node.server.evicted += node
            .server
            .keyspace
            .evict(|key, _| key.ends_with(jobs::JOB.as_bytes()));
        node.server.write_info();
    }
    world.pass(WINDOW / 2);
}
