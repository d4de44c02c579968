//! Whatever fails, a free lock with living waiters idles for under a second.
//!
//! A client that releases keeps running here. If it exited while the first waiter and both backups are stopped, the lock would
//! idle until the next poll.

use fastrand::Rng;

use super::room::{DEFAULT_TTL, Kind, Room, Waiter};
use super::run;
use crate::cold::SharedLedger;
use crate::cold::faults::Fault;
use crate::cold::replay::assert_repeats;
use crate::node_model::Snapshot;

const MAX_IDLE: u64 = 1_000;
const LIVING_WAITERS: usize = 6;

/// The faults of a run. They strike when all waiters have arrived.
#[derive(Clone, Copy, Debug)]
struct Faults {
    /// These refuse connections, or hang.
    dead_nodes: usize,
    /// These restart without data, or are flushed. They do not vote afterwards, so they and the dead nodes must be a minority.
    emptied_nodes: usize,
    crash: Option<Crash>,
    /// The numbers of such waiters at the front of the queue.
    killed: usize,
    stopped: usize,
    /// The youngest waiter is a backup.
    stops_youngest: bool,
}

/// The holder is killed, and its keys expire.
#[derive(Clone, Copy, Debug)]
struct Crash {
    holder_ttl: u64,
    waiter_ttl: u64,
}

const NONE: Faults = Faults {
    dead_nodes: 0,
    emptied_nodes: 0,
    crash: None,
    killed: 0,
    stopped: 0,
    stops_youngest: false,
};
const SAME_TTL: Option<Crash> = Some(Crash {
    holder_ttl: 2_000,
    waiter_ttl: 2_000,
});
const SHORT_TTL: Option<Crash> = Some(Crash {
    holder_ttl: 1_000,
    waiter_ttl: DEFAULT_TTL,
});

#[test]
fn with_two_dead_nodes() {
    const FAULTS: Faults = Faults {
        dead_nodes: 2,
        ..NONE
    };
    run((3, 6), |seed, ledger| check(seed, ledger, FAULTS));
}

#[test]
fn with_two_emptied_nodes() {
    const FAULTS: Faults = Faults {
        emptied_nodes: 2,
        ..NONE
    };
    run((3, 6), |seed, ledger| check(seed, ledger, FAULTS));
}

#[test]
fn after_a_crashed_holder() {
    const FAULTS: Faults = Faults {
        crash: SAME_TTL,
        ..NONE
    };
    run((1, 3), |seed, ledger| check(seed, ledger, FAULTS));
}

#[test]
fn after_a_crashed_holder_with_a_short_ttl() {
    const FAULTS: Faults = Faults {
        crash: SHORT_TTL,
        ..NONE
    };
    run((1, 3), |seed, ledger| check(seed, ledger, FAULTS));
}

#[test]
fn behind_30_killed_waiters() {
    const FAULTS: Faults = Faults { killed: 30, ..NONE };
    run((1, 3), |seed, ledger| check(seed, ledger, FAULTS));
}

#[test]
fn behind_30_stopped_waiters() {
    const FAULTS: Faults = Faults { stopped: 30, ..NONE };
    run((1, 3), |seed, ledger| check(seed, ledger, FAULTS));
}

#[test]
fn behind_30_stopped_waiters_with_both_backups_stopped() {
    const FAULTS: Faults = Faults {
        stopped: 30,
        stops_youngest: true,
        ..NONE
    };
    run((1, 3), |seed, ledger| check(seed, ledger, FAULTS));
}

#[test]
fn behind_30_killed_waiters_after_a_crashed_holder() {
    const FAULTS: Faults = Faults {
        killed: 30,
        crash: SHORT_TTL,
        ..NONE
    };
    run((1, 3), |seed, ledger| check(seed, ledger, FAULTS));
}

#[test]
fn with_mixed_faults() {
    run((1, 12), mixed);
}

#[test]
fn a_run_with_mixed_faults_repeats() {
    assert_repeats((1, 3), mixed);
}

fn mixed(seed: u64, ledger: SharedLedger) {
    let mut rng = Rng::with_seed(seed).fork();
    let dead_nodes = rng.usize(..=2);
    let absent = rng.usize(..=30);
    let killed = rng.usize(..=absent);
    let crash = [None, None, SAME_TTL, SHORT_TTL][rng.usize(..4)];
    let faults = Faults {
        dead_nodes,
        emptied_nodes: rng.usize(..=2 - dead_nodes),
        crash,
        killed,
        stopped: absent - killed,
        stops_youngest: crash.is_none() && rng.bool(),
    };
    check(seed, ledger, faults);
}

fn check(seed: u64, ledger: SharedLedger, faults: Faults) {
    let holder_ttl = faults.crash.map_or(DEFAULT_TTL, |it| it.holder_ttl);
    let mut room = Room::new(seed, ledger, Kind::of(seed), holder_ttl);
    room.waiter_ttl = faults.crash.map_or(DEFAULT_TTL, |it| it.waiter_ttl);
    room.world.note("faults", format_args!("{faults:?}"));
    let mut absent = room.add_waiters(&vec![Waiter::Once; faults.killed + faults.stopped], 1);
    let living = room.add_waiters(&[Waiter::Once; LIVING_WAITERS], 1);
    room.world.rng.shuffle(&mut absent);
    if faults.stops_youngest {
        absent.extend(room.add_waiters(&[Waiter::Once], 1));
    }
    let (killed, stopped) = absent.split_at(faults.killed);
    killed.iter().for_each(|client| room.kill(*client));
    stopped.iter().for_each(|client| room.stop(*client));
    let healthy = strike_nodes(&mut room, faults);
    // The clients may not have noticed yet. But the absent waiters' last requests have arrived, and cannot take the lock.
    let pause = room.world.rng.u64(5..300);
    room.world.pass(pause);

    let mut free_since = if faults.crash.is_some() {
        room.crash_holder(&healthy)
    } else {
        room.release();
        room.world.now
    };
    room.serve(&living);
    let mut idle = 0;
    for grant in room.grants() {
        idle = idle.max(grant.from.saturating_sub(free_since));
        free_since = free_since.max(grant.to);
    }
    room.measure("ms idle", idle);
    assert!(
        idle < MAX_IDLE,
        "{:?}: idle for {idle} ms with {faults:?}",
        room.kind
    );
}

/// Returns the nodes that were spared.
fn strike_nodes(room: &mut Room, faults: Faults) -> Vec<usize> {
    let world = &mut room.world;
    let mut nodes = world.members.clone();
    world.rng.shuffle(&mut nodes);
    for node in nodes.drain(..faults.dead_nodes) {
        if world.rng.bool() {
            world.inflict(Fault::Restart, node);
            world.nodes[node].down_until = u64::MAX;
            world.note("down for good", format_args!("node {node}"));
        } else {
            world.nodes[node].is_hung = true;
            world.note("hung", format_args!("node {node}"));
        }
    }
    for node in nodes.drain(..faults.emptied_nodes) {
        if world.rng.bool() {
            world.inflict(Fault::Empty, node);
        } else {
            world.nodes[node].server.keyspace.restore(Snapshot::default());
            world.note("flush", format_args!("node {node}"));
        }
    }
    nodes
}
