//! A waiter that finds no room in the queue asks rarely, and keeps its arrival and its limit (W4).

use super::room::{CLEARLY_LATER, DEFAULT_TTL, Kind, NAME, NODES, Room, Waiter, queue_key};
use super::run;

const CAPACITY: usize = 1_024;
/// The longest pause of a waiter without room, and the time for its attempt.
const PAUSE: u64 = 8_000 + 100;

#[test]
fn waiter_without_room_asks_rarely() {
    run((3, 6), |seed, ledger| {
        // The expiry of a short TTL is no reason to ask, because the older waiters watch it.
        let holder_ttl = if seed % 2 == 0 { 1_000 } else { DEFAULT_TTL };
        let mut room = Room::new(seed, ledger, Kind::of(seed), holder_ttl);
        store_older_waiters(&mut room, CAPACITY);
        let renewals = calls_within(&mut room, 40_000);
        room.add_waiters(&[Waiter::Once], 1);
        let attempts = calls_within(&mut room, 40_000) - renewals;
        room.measure("attempts in 40 s", attempts);
        assert!((4..=25).contains(&attempts), "{attempts} attempts");
    });
}

#[test]
fn waiters_enter_the_queue_in_the_order_of_their_arrival() {
    run((2, 6), |seed, ledger| {
        let mut room = Room::new(seed, ledger, Kind::Lock, DEFAULT_TTL);
        store_older_waiters(&mut room, CAPACITY);
        let clients = room.add_waiters(&[Waiter::Once; 3], CLEARLY_LATER);
        room.world.pass(1_000);
        store_older_waiters(&mut room, 0);
        room.world.pass(PAUSE);
        let released = room.world.now;
        room.release();
        room.serve(&clients);
        let grants = room.grants();
        assert_eq!(Vec::from_iter(grants.iter().map(|grant| grant.client)), clients);
        assert!(grants[2].from < released + 200, "not woken: {grants:?}");
    });
}

#[test]
fn free_lock_idles_for_one_pause_at_most() {
    run((3, 9), |seed, ledger| {
        let mut room = Room::new(seed, ledger, Kind::of(seed), DEFAULT_TTL);
        store_older_waiters(&mut room, CAPACITY);
        let clients = room.add_waiters(&[Waiter::Once], 1);
        room.world.pass(1_000);
        store_older_waiters(&mut room, 0);
        let released = room.world.now;
        room.release();
        room.serve(&clients);
        let idle = room.grants()[0].from - released;
        room.measure("ms idle", idle);
        assert!(idle <= PAUSE, "idle for {idle} ms");
    });
}

#[test]
fn waiter_without_room_makes_its_final_attempt_at_its_limit() {
    run((2, 6), |seed, ledger| {
        let mut room = Room::new(seed, ledger, Kind::Lock, DEFAULT_TTL);
        store_older_waiters(&mut room, CAPACITY);
        let clients = room.add_waiters(&[Waiter::TimesOut(600)], 1);
        let arrived = room.world.now;
        store_older_waiters(&mut room, 0);
        room.release();
        room.serve(&clients);
        assert!(room.grants()[0].from <= arrived + 600, "{:?}", room.grants());
    });
}

#[test]
fn last_waiter_with_room_is_woken() {
    run((1, 3), |seed, ledger| {
        let mut room = Room::new(seed, ledger, Kind::Lock, DEFAULT_TTL);
        store_older_waiters(&mut room, CAPACITY - 1);
        let clients = room.add_waiters(&[Waiter::Once], 1);
        // The older waiters turn out to be dead when the release wakes them.
        for node in &mut room.world.nodes[..NODES] {
            let keyspace = &mut node.server.keyspace;
            let queue = keyspace.string(&queue_key()).unwrap().replace('?', "+");
            keyspace.execute(&["SET", &queue_key(), &queue]);
        }
        let released = room.world.now;
        room.release();
        room.serve(&clients);
        assert!(room.grants()[0].from < released + 100, "{:?}", room.grants());
    });
}

/// Replaces the queue with the entries of writers that count as alive, because they have descriptions.
fn store_older_waiters(room: &mut Room, count: usize) {
    let entries = (0..count).map(|client| format!(" a7{client:08x}000000{client:016}w0005?"));
    let queue = format!("1;{}", String::from_iter(entries));
    for node in &mut room.world.nodes[..NODES] {
        let keyspace = &mut node.server.keyspace;
        keyspace.execute(&["SET", &queue_key(), &queue]);
        for client in 0..count {
            keyspace.execute(&["SET", &format!("quorlock:a7{client:08x}#client"), "0 - -"]);
        }
    }
}

/// Lets time pass, and returns the number of calls for the lock on one node.
fn calls_within(room: &mut Room, time: u64) -> u64 {
    room.world.nodes[0].server.counted_lock = Some(NAME);
    let before = room.world.nodes[0].server.counted_calls;
    room.world.pass(time);
    room.world.nodes[0].server.counted_calls - before
}
