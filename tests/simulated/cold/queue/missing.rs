//! If the nodes cannot keep a queue, a crowd asks more slowly, and a few waiters do not (W9).

use super::room::{DEFAULT_TTL, Kind, NAME, NODES, Room, Waiter};
use super::run;
use crate::cold::SharedLedger;
use crate::node_model::Trouble;

/// The time in which a crowd must be served.
const LIMIT: u64 = 25_000;
/// On each node. A waiter's first attempts and its release are included.
const MOST_SCRIPTS_FOR_A_GRANT: u64 = 25;

#[derive(Clone, Copy, Debug)]
enum Cause {
    ForeignValue,
    MissingRights,
}

#[test]
fn a_crowd_beside_a_foreign_value_is_served_cheaply() {
    run((1, 2), |seed, ledger| {
        serve_crowd(seed, ledger, Cause::ForeignValue)
    });
}

#[test]
fn a_crowd_without_rights_is_served_cheaply() {
    run((1, 2), |seed, ledger| {
        serve_crowd(seed, ledger, Cause::MissingRights)
    });
}

#[test]
fn a_few_waiters_are_served_at_once() {
    run((2, 6), |seed, ledger| {
        let cause = [Cause::ForeignValue, Cause::MissingRights][seed as usize % 2];
        let (mut room, clients) = without_queue(seed, ledger, cause, 6);
        let released = room.world.now;
        room.release();
        room.serve(&clients);
        let took = room.grants().last().unwrap().from - released;
        room.measure("ms until 6 waiters without a queue are served", took);
        assert!(took < 500, "{cause:?}: {took} ms");
    });
}

fn without_queue(seed: u64, ledger: SharedLedger, cause: Cause, waiters: usize) -> (Room, Vec<usize>) {
    let mut room = Room::new(seed, ledger, Kind::Lock, DEFAULT_TTL);
    let queue = format!("quorlock:{NAME}#queue#views");
    for node in &mut room.world.nodes {
        node.server.counted_lock = Some(NAME);
        let keyspace = &mut node.server.keyspace;
        match cause {
            Cause::ForeignValue => drop(keyspace.execute(&["SET", &queue, "foreign"])),
            Cause::MissingRights => keyspace.trouble = Trouble::ForbiddenKeys("#queue#views"),
        }
    }
    let clients = room.add_waiters(&vec![Waiter::Once; waiters], 1);
    (room, clients)
}

fn serve_crowd(seed: u64, ledger: SharedLedger, cause: Cause) {
    let waiters = if common::is_thorough() { 200 } else { 48 };
    let (mut room, _) = without_queue(seed, ledger, cause, waiters);
    let released = room.world.now;
    room.release();
    while room.grants().len() < waiters && room.world.now < released + LIMIT {
        room.world.pass(20);
    }
    let served = room.grants().len();
    let calls = room.world.nodes.iter().map(|node| node.server.counted_calls);
    let scripts = calls.sum::<u64>() / (NODES * served.max(1)) as u64;
    for (what, value) in [
        ("scripts on a node for a grant", scripts),
        ("waiters served", served as u64),
        ("ms of serving", room.world.now - released),
    ] {
        room.measure(&format!("{what}, of {waiters} waiters, {cause:?}"), value);
    }
    assert!(
        served == waiters && scripts <= MOST_SCRIPTS_FOR_A_GRANT,
        "{served} of {waiters} waiters were served in {} ms, with {scripts} scripts for a grant",
        room.world.now - released
    );
}
