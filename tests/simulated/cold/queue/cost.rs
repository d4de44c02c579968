//! A hand-over costs the same, however many clients wait.

use super::room::{DEFAULT_TTL, Kind, NAME, NODES, PATIENCE, Room, Waiter};
use super::run;
use crate::cold::SharedLedger;

/// In a shorter queue, the youngest waiter may get the lock before it asks as a backup (W5), which saves one call on each node.
const FEW: usize = 16;

#[test]
fn messages_for_a_grant_do_not_grow_with_the_waiters() {
    run((1, 2), |seed, ledger| {
        let most = if seed == 0 { 48 } else { 128 };
        let [few, many] =
            [FEW, most].map(|waiters| messages_for_a_grant(seed, ledger.clone(), waiters, most));
        // The count begins and ends within a hand-over, and is rounded.
        assert!(
            many <= few + few / 10,
            "{few} messages with {FEW} waiters, {many} with {most}"
        );
    });
}

/// Returns the calls and deliveries on all nodes together. Each waiter comes back, so the queue keeps its length.
fn messages_for_a_grant(seed: u64, ledger: SharedLedger, waiters: usize, grants: usize) -> u64 {
    let mut room = Room::new(seed, ledger.clone(), Kind::Lock, DEFAULT_TTL);
    room.latencies.clear();
    let clients = room.add_waiters(&vec![Waiter::Repeats; waiters], 1);
    for node in &mut room.world.nodes {
        node.server.counted_lock = Some(NAME);
    }
    let before = ledger.borrow().messages;
    let end = room.world.now + PATIENCE;
    room.release();
    room.serve(&clients);
    while room.grants().len() < grants {
        assert!(room.world.now < end, "only {} grants", room.grants().len());
        room.world.pass(20);
    }
    let grants = room.grants().len() as u64;
    let calls: u64 = room
        .world
        .nodes
        .iter()
        .map(|node| node.server.counted_calls)
        .sum();
    let deliveries = ledger.borrow().messages - before;
    assert!(
        calls >= grants * NODES as u64,
        "{calls} calls cannot make {grants} grants"
    );
    for (what, count) in [("calls", calls), ("deliveries", deliveries)] {
        let what = format!("{what} for a grant on {NODES} nodes, with {waiters} waiters");
        room.measure(&what, (count + grants / 2) / grants);
    }
    (calls + deliveries + grants / 2) / grants
}
