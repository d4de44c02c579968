//! Killed waiters leave the queue while the lock stays held (W12).

use super::room::{DEFAULT_TTL, Kind, NODES, Room, Waiter, queue_key};
use super::run;

const SHORT_TTL: u64 = 2_000;

#[test]
fn crash_loop_leaves_one_entry() {
    run((3, 6), |seed, ledger| {
        let mut room = Room::new(seed, ledger, Kind::of(seed), DEFAULT_TTL);
        for _ in 0..6 {
            add_killed_waiter(&mut room);
            assert_eq!(lengths(&room), [1; NODES], "{:?}", room.kind);
        }
    });
}

#[test]
fn living_waiters_drop_the_dead_between_them() {
    run((3, 6), |seed, ledger| {
        let mut room = Room::new(seed, ledger, Kind::of(seed), SHORT_TTL);
        let clients = room.add_waiters(&[Waiter::Once; 8], 10);
        for place in [0, 1, 3, 4, 6, 7] {
            room.kill(clients[place]);
        }
        room.world.pass(2 * SHORT_TTL);
        assert_eq!(lengths(&room), [2; NODES], "{:?}", room.kind);
        room.release();
        room.serve(&[clients[2], clients[5]]);
    });
}

#[test]
fn standby_takes_over_behind_a_queue_of_dead_waiters() {
    run((4, 12), |seed, ledger| {
        let mut room = Room::new(seed, ledger, Kind::Lock, SHORT_TTL);
        let count = if seed % 2 == 0 { 1_000 } else { 1_024 };
        // The nodes count the clients of "+" entries. The others are known to be dead only by their missing descriptions.
        let inbox = if seed % 4 < 2 { '+' } else { '?' };
        let dead = (0..count).map(|client| format!(" a7{client:08x}000000{client:016}w0005{inbox}"));
        let queue = format!("1;{}", String::from_iter(dead));
        for node in &mut room.world.nodes[..NODES] {
            node.server.keyspace.execute(&["SET", &queue_key(), &queue]);
        }
        let standby = room.add_waiters(&[Waiter::Once], 1);
        add_killed_waiter(&mut room);
        assert_eq!(lengths(&room), [2; NODES]);

        let expiry = room.crash_holder(&room.world.members.clone());
        room.serve(&standby);
        let idle = room.grants()[0].from.saturating_sub(expiry);
        room.measure("ms idle", idle);
        assert!(idle < 100, "idle for {idle} ms");
    });
}

fn add_killed_waiter(room: &mut Room) {
    let clients = room.add_waiters(&[Waiter::Once], 1);
    room.kill(clients[0]);
}

/// Returns the number of entries on each node.
fn lengths(room: &Room) -> Vec<usize> {
    let lengths = room.world.nodes[..NODES].iter().map(|node| {
        let queue = node.server.keyspace.string(&queue_key()).unwrap();
        queue.split_once(';').unwrap().1.matches(' ').count()
    });
    lengths.collect()
}
