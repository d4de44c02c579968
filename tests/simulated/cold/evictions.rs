//! A directed run: nodes evict a lock just before a connected client acquires it with plain commands (M2, A10).
//!
//! The random scenes seldom get there, because a waiter's earlier refusal sends its next acquires to the script.

use fastrand::Rng;
use tokio::time::sleep;

use super::jobs::{self, Ending, Turn};
use super::plan::Plan;
use super::process::ms;
use super::server::Server;
use super::world::World;
use super::{SharedLedger, run_once};

const WINDOW: u64 = 30_000;

#[test]
fn plain_acquire_detects_eviction_before_the_next_heartbeat() {
    let events = [
        "granted",
        "void key deleted, and repeated in the script",
        "rival refused",
    ];
    run_once(0, &events, run);
}

fn run(seed: u64, ledger: SharedLedger) {
    let mut world = World::new(Rng::with_seed(seed), Plan::without_faults(3, WINDOW), ledger);
    for node in &mut world.nodes {
        node.server = Server::new(node.server.run_id, true, "volatile-lru");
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
