//! No queue stays on a node after its last waiter.

use fastrand::Rng;

use super::room::{DEFAULT_TTL, Kind, NAME, NODES, Room, Waiter};
use super::run;
use crate::cold::SharedLedger;

const LIMIT: u64 = 300;
/// Enough for the last requests to arrive, and too short for a queue to expire.
const MOMENT: u64 = 200;

#[test]
fn after_all_were_served() {
    run((3, 6), |seed, ledger| {
        let (mut room, clients) = with_queue(seed, ledger, Waiter::Once);
        // All permits, so that several hand-overs run at once.
        for _ in 0..room.kind.capacity() {
            room.release();
        }
        room.serve(&clients);
        assert_gone_after(room, MOMENT);
    });
}

#[test]
fn after_all_have_timed_out() {
    run((1, 3), |seed, ledger| {
        let (room, _) = with_queue(seed, ledger, Waiter::TimesOut(LIMIT));
        assert_gone_after(room, LIMIT + MOMENT);
    });
}

#[test]
fn after_all_were_cancelled() {
    run((1, 3), |seed, ledger| {
        let (room, _) = with_queue(seed, ledger, Waiter::Cancels(LIMIT));
        assert_gone_after(room, LIMIT + MOMENT);
    });
}

#[test]
fn after_tasks_of_one_client_were_cancelled_at_any_moment() {
    run((6, 60), |seed, ledger| {
        let mut room = Room::new(seed, ledger, Kind::of(seed), DEFAULT_TTL);
        for client in 0..12 {
            room.add_cancelled_tasks(Rng::with_seed(seed * 12 + client));
        }
        assert_gone_after(room, 3_000);
    });
}

#[test]
fn after_a_release_to_killed_waiters() {
    run((12, 60), |seed, ledger| {
        let (mut room, clients) = with_queue(seed, ledger, Waiter::Once);
        clients.iter().for_each(|client| room.kill(*client));
        room.world.pass(MOMENT);
        room.release();
        assert_gone_after(room, MOMENT);
    });
}

#[test]
fn after_every_client_was_killed() {
    run((1, 3), |seed, ledger| {
        let (mut room, _) = with_queue(seed, ledger, Waiter::Once);
        while !room.world.processes.is_empty() {
            room.world.kill(0);
        }
        assert_gone_after(room, 4 * DEFAULT_TTL);
    });
}

fn with_queue(seed: u64, ledger: SharedLedger, waiter: Waiter) -> (Room, Vec<usize>) {
    let mut room = Room::new(seed, ledger, Kind::of(seed), DEFAULT_TTL);
    let clients = room.add_waiters(&[waiter; 6], 1);
    assert_eq!(
        nodes_with_queue(&mut room),
        NODES,
        "{:?}: a queue is missing",
        room.kind
    );
    (room, clients)
}

fn assert_gone_after(mut room: Room, time: u64) {
    room.world.pass(time);
    assert_eq!(
        nodes_with_queue(&mut room),
        0,
        "{:?}: a queue has stayed",
        room.kind
    );
}

fn nodes_with_queue(room: &mut Room) -> usize {
    let pattern = format!("*{NAME}#queue#views");
    let counts = room.world.nodes.iter_mut().map(|node| {
        node.server.keyspace.now = node.clock.read(room.world.now);
        node.server.keyspace.keys(pattern.as_bytes()).count()
    });
    counts.sum()
}
