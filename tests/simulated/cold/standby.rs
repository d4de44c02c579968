//! A standby is promoted, and the address moves to it. The old master stays up, and keeps its connections (M9).
//! A replica that merely restarts looks alike for some seconds. Times are in milliseconds.

use std::cell::OnceCell;
use std::rc::Rc;

use fastrand::Rng;
use quorlock::NotReady;

use super::jobs::{self, Ending, Turn};
use super::plan::Plan;
use super::process::ms;
use super::world::World;

const WINDOW: u64 = 30_000;
const MASTER: usize = 0;
const STANDBY: usize = 1;

/// Returns independent masters that never had a replica.
fn masters(seed: u64, nodes: usize) -> World {
    let plan = Plan::without_faults(nodes, WINDOW);
    let mut world = World::new(Rng::with_seed(seed), plan, Rc::default());
    world.settle();
    world
}

fn with_replicas(seed: u64, replicas: usize) -> World {
    let mut world = masters(seed, 1);
    set_replicas(&mut world, replicas);
    world
}

/// Returns a master with one replica, and a client that holds the lock for `hold`.
fn with_holder(seed: u64, hold: u64) -> World {
    let mut world = with_replicas(seed, 1);
    start(&mut world, hold);
    let pause = world.rng.u64(1_000..WINDOW);
    world.pass(pause);
    world
}

fn start(world: &mut World, hold: u64) {
    let turn = Turn {
        wait: 7 * WINDOW,
        hold,
        ending: Ending::Release,
    };
    world.start(&[MASTER], move |host, builder| jobs::once(host, builder, turn));
}

fn set_replicas(world: &mut World, replicas: usize) {
    let master = &mut world.nodes[MASTER].server;
    master.replicas = replicas;
    master.has_backlog = true;
    master.write_info();
}

/// Makes the standby a master. Half of the standbys have nothing of the old master's.
fn detach_standby(world: &mut World, is_restarted: bool) {
    let has_data = world.rng.bool();
    let master = &world.nodes[MASTER].server;
    let (data, former_master) = (master.keyspace.snapshot(), master.run_id);
    let standby = &mut world.nodes[STANDBY];
    if has_data {
        standby.server.keyspace.restore(data);
    }
    // After a restart, that depends on the server's version and on its kind of persistence.
    if !is_restarted || (has_data && world.rng.bool()) {
        standby.server.former_master = former_master;
    }
    standby.server.started_at = is_restarted.then(|| standby.clock.read(world.now));
    standby.server.write_info();
    let others = world.nodes[MASTER].server.replicas - 1;
    set_replicas(world, others);
}

/// Leads new connections to a server that is still a replica.
fn lead_to_replica(world: &mut World) {
    let replica = &mut world.nodes[STANDBY].server;
    replica.is_replica = true;
    replica.write_info();
    world.network.leads_to.insert(MASTER, STANDBY);
}

/// Starts a client that waits until the nodes grant locks. Returns the outcome, and how long the wait took.
fn wait_until_ready(world: &mut World, nodes: &[usize], limit: u64) -> (Result<(), NotReady>, u64) {
    let outcome = Rc::new(OnceCell::new());
    let (kept, started) = (outcome.clone(), world.now);
    world.start(nodes, move |host, builder| async move {
        let redlock = builder.connect().await.unwrap();
        let ready = redlock.ready_within(ms(limit)).await;
        kept.set((ready, host.now() - started)).unwrap();
    });
    world.pass_until(limit + WINDOW, |_| outcome.get().is_some());
    outcome.get().unwrap().clone()
}

/// Moves the address for good, and asserts that a rival gets the lock only after the holder.
fn assert_move_gives_one_holder(mut world: World, seed: u64) {
    world.network.leads_to.insert(MASTER, STANDBY);
    start(&mut world, 1_000);
    world.pass(8 * WINDOW);
    world.processes.clear();

    let mut ledger = world.ledger.borrow_mut();
    ledger.check_exclusion();
    assert_eq!(ledger.violations, [""; 0], "seed {seed}");
    assert!(
        ledger
            .holds
            .iter()
            .any(|hold| hold.client != ledger.holds[0].client),
        "seed {seed}"
    );
}

fn assert_lease_is_held(mut world: World, seed: u64) {
    // A hold's end is recorded when its process ends.
    world.processes.clear();
    let ledger = world.ledger.borrow();
    assert!(ledger.holds.iter().any(|hold| hold.to > world.now), "seed {seed}");
}

#[test]
fn a_holder_leaves_the_old_master_before_the_standby_grants_locks() {
    for seed in 0..24 {
        let mut world = with_holder(seed, 5 * WINDOW);
        detach_standby(&mut world, seed >= 12);
        let delay = world.rng.u64(..WINDOW - 1_000);
        world.pass(delay / 2);
        if world.one_in(3) {
            // The holder's new connection still leads to the old master.
            let holder = world.processes[0].host.number;
            world.reset_connections(holder, MASTER);
        }
        world.pass(delay / 2);
        assert_move_gives_one_holder(world, seed);
    }
}

#[test]
fn a_holder_that_starts_between_the_promotion_and_the_move_gets_no_rival() {
    for seed in 0..24 {
        let standbys = if seed < 12 { 1 } else { 2 };
        let mut world = with_replicas(seed, standbys);
        detach_standby(&mut world, seed % 2 == 0);
        let (before, after) = (world.rng.u64(..2 * WINDOW), world.rng.u64(100..WINDOW - 1_000));
        world.pass(before);
        start(&mut world, 5 * WINDOW);
        world.pass(after);
        assert_move_gives_one_holder(world, seed);
    }
}

/// The standby's guard may begin at the move, and allows only a heartbeat period for votes of the old master.
#[test]
fn the_old_master_renews_nothing_while_the_address_is_in_doubt() {
    for seed in 0..12 {
        let mut world = with_holder(seed, 5 * WINDOW);
        detach_standby(&mut world, true);
        world.network.leads_to.insert(MASTER, STANDBY);
        let last_vote = world.now + world.plan.heartbeat_period();
        world.pass(world.plan.heartbeat_period());
        // So the standby cannot renew or end the lease.
        world.network.refuses_connections = true;
        world.pass(WINDOW / 2);
        world.processes.clear();
        let end = world.ledger.borrow().holds.iter().map(|hold| hold.to).max();
        assert!(end <= Some(last_vote + WINDOW), "seed {seed}");
    }
}

#[test]
fn a_lease_outlasts_a_replica_that_is_a_master_for_some_seconds() {
    for seed in 0..24 {
        let (is_alternating, starts_later) = (seed % 2 == 0, seed % 3 == 0);
        let mut world = if starts_later {
            with_replicas(seed, 1)
        } else {
            with_holder(seed, 10 * WINDOW)
        };
        detach_standby(&mut world, true);
        if starts_later {
            start(&mut world, 10 * WINDOW);
            world.pass(100);
        }
        for _ in 0..WINDOW / 3 / 500 - 1 {
            let is_misled = !is_alternating || world.rng.bool();
            let server = if is_misled { STANDBY } else { MASTER };
            world.network.leads_to.insert(MASTER, server);
            world.pass(500);
        }
        world.network.leads_to.clear();
        set_replicas(&mut world, 1);
        world.pass(2 * WINDOW);
        assert_lease_is_held(world, seed);
    }
}

/// Returns how many connections a job opens. `replicas` is `None` for a master without a backlog.
fn connections_of_job(replicas: Option<usize>, hold: u64) -> usize {
    let mut world = masters(0, 1);
    if let Some(replicas) = replicas {
        set_replicas(&mut world, replicas);
    }
    let before = world.network.opened;
    start(&mut world, hold);
    world.pass(hold + WINDOW);
    assert!(world.ledger.borrow().has("released"));
    world.network.opened - before
}

#[test]
fn a_backlog_costs_a_short_job_no_connection_and_a_long_job_only_those_of_one_window() {
    for replicas in 0..=2 {
        let further = |hold| connections_of_job(Some(replicas), hold) - connections_of_job(None, hold);
        assert_eq!(
            [500, 2 * WINDOW, 4 * WINDOW].map(further),
            [0, 15, 15],
            "{replicas}"
        );
    }
}

/// A balancer may spread its connections over a master and its replicas.
#[test]
fn a_replica_behind_the_address_of_a_healthy_master_costs_no_lease() {
    for seed in 0..8 {
        let mut world = masters(seed, 1);
        let joins_later = seed % 2 == 0;
        if !joins_later {
            set_replicas(&mut world, 1);
        }
        start(&mut world, 10 * WINDOW);
        let pause = world.rng.u64(1_000..WINDOW / 2);
        world.pass(pause);
        set_replicas(&mut world, 1);
        lead_to_replica(&mut world);
        world.pass(3 * WINDOW);
        assert_lease_is_held(world, seed);
    }
}

#[test]
fn a_client_that_has_seen_a_loss_leaves_when_the_address_leads_to_a_replica() {
    for (seed, age) in [(0, WINDOW / 6), (1, 2 * WINDOW)] {
        let mut world = with_replicas(seed, 2);
        start(&mut world, 10 * WINDOW);
        world.pass(age);
        set_replicas(&mut world, 1);
        lead_to_replica(&mut world);
        world.pass(world.plan.heartbeat_period() + WINDOW);
        assert!(world.ledger.borrow().has("lost"), "seed {seed}");
    }
}

/// The old master's holders follow the address one by one, and each prolongs the new master's guard.
#[test]
fn a_client_waits_for_the_guard_of_a_standby_that_is_promoted_by_a_restart() {
    for seed in 0..8 {
        let mut world = with_replicas(seed, 1);
        for number in 0..5 {
            world.start(&[MASTER], move |_, builder| async move {
                let redlock = builder.connect().await.unwrap();
                let lease = redlock.lock(format!("job {number}")).await.unwrap();
                tokio::time::sleep(ms(10 * WINDOW)).await;
                drop(lease);
            });
            world.pass(1_000);
        }
        detach_standby(&mut world, true);
        let delay = world.rng.u64(..WINDOW - 5_000);
        world.pass(delay);
        world.network.leads_to.insert(MASTER, STANDBY);
        let (outcome, _) = wait_until_ready(&mut world, &[MASTER], 10 * WINDOW);
        assert_eq!(outcome, Ok(()), "seed {seed}");
    }
}

#[test]
fn a_wait_ends_long_before_its_limit_if_two_masters_stay_behind_one_address() {
    let nodes = [0, 1];
    let mut world = masters(0, nodes.len());
    world.start(&nodes, jobs::idle);
    world.pass(1_000);
    world.network.leads_to.insert(1, 2);
    let (outcome, waited) = wait_until_ready(&mut world, &nodes, 10 * WINDOW);
    assert!(matches!(outcome, Err(NotReady::NoQuorum { .. })), "{outcome:?}");
    assert!((WINDOW..2 * WINDOW).contains(&waited), "{waited}");
}

#[test]
fn the_loss_of_a_replica_costs_no_lease_and_the_checks_end() {
    for refuses_connections in [false, true] {
        let mut world = with_holder(0, 10 * WINDOW);
        world.network.refuses_connections = refuses_connections;
        set_replicas(&mut world, 0);
        world.pass(WINDOW + 10_000);
        let opened = world.network.opened;
        world.pass(2 * WINDOW);
        assert_eq!(world.network.opened, opened);
        assert_lease_is_held(world, 0);
    }
}
