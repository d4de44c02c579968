//! The host name of a standalone server has several addresses (R7). Times are in milliseconds.

use std::cell::{OnceCell, RefCell};
use std::net::IpAddr;
use std::rc::Rc;

use common::log::Log;
use fastrand::Rng;
use quorlock::{ConnectError, NodeConfig, RedlockBuilder};
use tokio::time::sleep;

use super::gate::{Gate, Uninstall};
use super::jobs::{self, Ending, JOB, Turn};
use super::plan::Plan;
use super::process::{Host, address, ms};
use super::replay::assert_repeats;
use super::world::World;
use super::{SharedLedger, Simulation};

const URL: &str = "redis://name.test:6379";
const WINDOW: u64 = 30_000;
/// The restart guard, and some time to connect.
const GUARD: u64 = 40_000;
const HEARTBEAT_PERIOD: u64 = 5_000;
const SEEDS: u64 = 4;

const MASTER: usize = 1;
/// A master that has nothing to do with the first.
const STRANGER: usize = 2;
/// An address that accepts connections, and never answers. It is the lowest, so no order of addresses avoids it.
const DEAD: usize = 0;
const REPLICA: usize = 3;
/// A second address of the master.
const ALIAS: usize = 4;
/// The further masters, which no client has used.
const UNUSED: std::ops::Range<usize> = 5..16;

/// The addresses of the name. Each lookup returns them in another order, and fails if there are none.
#[derive(Clone, Default)]
struct Name(Rc<RefCell<Vec<IpAddr>>>);

impl Name {
    fn lead_to(&self, nodes: &[usize]) {
        let ipv4 = |node: &usize| IpAddr::from([127, 0, 0, *node as u8]);
        self.0.replace(nodes.iter().map(ipv4).collect());
    }

    /// The network takes the fourth part of either kind of address for the node.
    fn add_ipv6(&self, node: usize) {
        let address = IpAddr::from([0xfd00, 1, 1, node as u16, 1, 1, 1, 1]);
        self.0.borrow_mut().push(address);
    }
}

fn world_with(seed: u64, ledger: SharedLedger, nodes: &[usize]) -> (World, Name) {
    let mut world = World::new(Rng::with_seed(seed), Plan::without_faults(1, WINDOW), ledger);
    world.nodes[DEAD].is_hung = true;
    world.nodes[REPLICA].server.is_replica = true;
    world.nodes[REPLICA].server.write_info();
    world.network.leads_to.insert(ALIAS, MASTER);
    let name = Name::default();
    name.lead_to(nodes);
    let addresses = name.0.clone();
    NodeConfig::simulate_dns_on_this_thread(move |_| {
        let mut found = addresses.borrow().clone();
        fastrand::shuffle(&mut found);
        found
    });
    (world, name)
}

fn named(seed: u64, nodes: &[usize]) -> (World, Name) {
    world_with(seed, Rc::default(), nodes)
}

/// Starts a client of the name, and returns its number.
fn start<F: Future<Output = ()> + 'static>(
    world: &mut World,
    job: impl FnOnce(Rc<Host>, RedlockBuilder) -> F + 'static,
) -> usize {
    let process = world.start(&[], move |host, builder| job(host, builder.url(URL)));
    process.host.number
}

/// Starts a client that never gives up, and that keeps each lease for `hold`.
fn start_contender(world: &mut World, hold: u64) -> usize {
    start(world, async move |host, builder| {
        let redlock = builder.connect_lazy().unwrap();
        loop {
            if let Ok(lease) = redlock.lock(JOB).within(ms(WINDOW)).await {
                let (grant, lost) = jobs::work_under(&host, &lease, None, sleep(ms(hold))).await;
                jobs::give_up(&host, grant);
                host.note(if lost.is_some() { "lost" } else { "released" }, "");
            }
            sleep(ms(2_000)).await;
        }
    })
}

/// Starts a client that keeps its lease for good, and waits until it has the lease.
fn start_holder(world: &mut World) -> usize {
    let holder = start_contender(world, 100 * WINDOW);
    world.pass(GUARD);
    assert!(was_granted(world, holder));
    holder
}

fn was_granted(world: &World, client: usize) -> bool {
    world
        .ledger
        .borrow()
        .holds
        .iter()
        .any(|hold| hold.client == client)
}

fn has_lost(world: &World) -> bool {
    world.ledger.borrow().has("lost")
}

fn assert_one_holder(mut world: World) {
    // A hold's end is recorded when its process ends.
    world.processes.clear();
    let mut ledger = world.ledger.borrow_mut();
    ledger.check_exclusion();
    assert_eq!(ledger.violations, [""; 0], "{}", ledger.text());
}

/// Returns the outcome of a new client's `connect`, and how long it took.
fn connect(world: &mut World, is_guarded: bool) -> (Result<(), ConnectError>, u64) {
    let outcome = Rc::new(OnceCell::new());
    let (kept, started) = (outcome.clone(), world.now);
    start(world, async move |host, builder| {
        let connected = builder.restart_guard(is_guarded).connect().await;
        kept.set((connected.map(drop), host.now() - started)).unwrap();
    });
    world.pass_until(3 * WINDOW, |_| outcome.get().is_some());
    Rc::into_inner(outcome).unwrap().into_inner().unwrap()
}

const CHANGING_NAME: Simulation = Simulation {
    scenario: run,
    seeds: (6, 36),
    events: &[
        "granted",
        "released",
        "second master listed",
        "second master no longer listed",
        "name moved",
        "harmless addresses listed",
        "connection reset",
        "restart beside a second master",
        "locks have returned",
    ],
    rare_events: &[],
};

#[test]
fn a_name_that_gains_and_loses_addresses_gives_one_holder() {
    CHANGING_NAME.run_many();
}

#[test]
fn a_run_with_a_changing_name_repeats() {
    assert_repeats((1, 2), run);
}

/// Every master answers in time, because a client cannot see one that does not (see the design's limits).
fn run(seed: u64, ledger: SharedLedger) {
    let (mut world, name) = world_with(seed, ledger, &[MASTER]);
    for node in &mut world.nodes {
        node.latency = world.rng.u64(1..40);
    }
    let (mut master, mut second, mut harmless, mut unused) = (MASTER, None, Vec::new(), UNUSED);
    start_contender(&mut world, 2 * WINDOW);
    world.pass(GUARD);
    for _ in 0..7 {
        let event = match (world.rng.u8(..6), second) {
            (0..3, None) => {
                second = unused.next();
                "second master listed"
            }
            (0, Some(_)) => {
                second = None;
                "second master no longer listed"
            }
            (1, Some(next)) => {
                (master, second) = (next, None);
                world.network.leads_to.insert(ALIAS, master);
                // Its open connections would still lead to the old master, under an address that is listed.
                harmless.retain(|node| *node != ALIAS);
                "name moved"
            }
            (2, Some(_)) => {
                let node = &mut world.nodes[master];
                node.server = world.plan.server(&mut world.rng);
                node.generation += 1;
                "restart beside a second master"
            }
            (3, _) => {
                harmless = vec![DEAD, REPLICA, ALIAS];
                harmless.retain(|_| world.rng.bool());
                "harmless addresses listed"
            }
            _ => {
                let process = world.rng.usize(..world.processes.len());
                world.reset_connections(world.processes[process].host.number, master);
                "connection reset"
            }
        };
        world.note(event, "");
        name.lead_to(&[&[master][..], second.as_slice(), &harmless].concat());
        if world.processes.len() == 3 {
            let process = world.rng.usize(..3);
            world.kill(process);
        }
        let hold = world.rng.u64(1_000..3 * WINDOW);
        start_contender(&mut world, hold);
        let pause = world.rng.u64(HEARTBEAT_PERIOD..2 * WINDOW);
        world.pass(pause);
    }
    name.lead_to(&[&[master][..], &harmless].concat());
    world.pass(GUARD + 2 * HEARTBEAT_PERIOD);
    start(&mut world, |host, builder| jobs::probe(host, builder, true));
    world.pass(HEARTBEAT_PERIOD);
    world.processes.clear();
    world.ledger.borrow_mut().check_exclusion();
    world.note("run", "");
}

#[test]
fn two_masters_get_no_vote_and_no_write() {
    for seed in 0..SEEDS {
        let (mut world, _) = named(seed, &[MASTER, STRANGER, REPLICA, DEAD]);
        let error = connect(&mut world, true).0.unwrap_err().to_string();
        let masters = format!("({}, {})", address(MASTER), address(STRANGER));
        assert!(error.contains(&masters), "{error}");
        assert!(error.contains("stop all clients"), "{error}");
        start_contender(&mut world, 1_000);
        world.pass(2 * GUARD);
        let calls = [MASTER, STRANGER].map(|node| world.nodes[node].server.script_calls);
        assert_eq!(calls, [0, 0], "seed {seed}");
    }
}

/// DNS lists both masters for a while during a move, so that is a state that `connect` waits out (R1).
#[test]
fn connect_waits_until_the_name_has_one_master() {
    let (mut world, name) = named(0, &[MASTER, STRANGER]);
    let outcome = Rc::new(OnceCell::new());
    let kept = outcome.clone();
    start(&mut world, async move |_, builder| {
        let connected = builder.connect_within(ms(WINDOW)).connect().await;
        kept.set(connected.map(drop)).unwrap();
    });
    world.pass(WINDOW / 2);
    assert!(outcome.get().is_none(), "{outcome:?}");
    name.lead_to(&[STRANGER]);
    world.pass(2_000);
    assert!(matches!(outcome.get(), Some(Ok(()))), "{outcome:?}");
}

#[test]
fn a_client_without_the_restart_guard_uses_one_of_two_masters_and_warns_once() {
    let (log, _guard) = Log::start();
    let (mut world, _) = named(0, &[MASTER, STRANGER]);
    start(&mut world, async |host, builder| {
        let redlock = builder.restart_guard(false).connect().await.unwrap();
        sleep(ms(WINDOW)).await;
        drop(redlock.lock(JOB).try_acquire().await.unwrap());
        host.note("locked", "");
    });
    world.pass(HEARTBEAT_PERIOD);
    // After a restart, neither address has the client's last server, so the client compares them again.
    for node in [MASTER, STRANGER] {
        world.nodes[node].server = world.plan.server(&mut world.rng);
        world.nodes[node].generation += 1;
    }
    world.pass(WINDOW);
    assert!(world.ledger.borrow().has("locked"));
    let masters = format!("different masters ({}, {})", address(MASTER), address(STRANGER));
    assert_eq!(log.lines("WARN", &masters), 1, "{}", log.text());
}

#[test]
fn a_client_without_the_restart_guard_does_not_warn_of_harmless_addresses() {
    let (log, _guard) = Log::start();
    let (mut world, _) = named(0, &[MASTER, ALIAS, REPLICA, DEAD]);
    connect(&mut world, false).0.unwrap();
    assert_eq!(log.lines("WARN", "different masters"), 0, "{}", log.text());
}

/// Returns the connections, the `INFO`s and the time that a job needs, with a lease that outlasts some heartbeats.
fn cost_of_job(mut world: World, url: String) -> (usize, u64, u64) {
    let turn = Turn {
        wait: 0,
        hold: 3 * HEARTBEAT_PERIOD + 1_000,
        ending: Ending::Release,
    };
    let job = |world: &mut World| {
        let url = url.clone();
        world.start(&[], move |host, builder| jobs::once(host, builder.url(url), turn));
        world.pass(GUARD);
    };
    // The first job begins the restart guard.
    job(&mut world);
    let (opened, infos) = (world.network.opened, world.nodes[MASTER].server.infos);
    let started = world.now;
    job(&mut world);
    let granted = world.ledger.borrow().holds[0].from;
    (
        world.network.opened - opened,
        world.nodes[MASTER].server.infos - infos,
        granted - started,
    )
}

#[test]
fn a_name_with_one_address_in_each_family_costs_no_more_than_an_ip_address() {
    let of_ip = cost_of_job(named(0, &[]).0, format!("redis://{}", address(MASTER)));
    assert_eq!(cost_of_job(named(0, &[MASTER]).0, URL.into()), of_ip);
    // As `localhost` in some hosts files.
    let (world, name) = named(0, &[MASTER, MASTER]);
    name.add_ipv6(MASTER);
    assert_eq!(cost_of_job(world, URL.into()), of_ip);
    let (connections, ..) = cost_of_job(named(0, &[MASTER, ALIAS]).0, URL.into());
    assert_eq!(connections, of_ip.0 + 2);
}

#[test]
fn a_second_address_a_replica_or_a_dead_address_costs_little_time_and_no_lease() {
    for (other, max_delay) in [(ALIAS, 20), (REPLICA, 20), (DEAD, 270)] {
        for seed in 0..SEEDS {
            let (mut world, name) = named(seed, &[MASTER, other]);
            let holder = start_holder(&mut world);
            let (connected, took) = connect(&mut world, true);
            connected.unwrap();
            world.reset_connections(holder, MASTER);
            world.pass(2 * WINDOW);
            assert!(!has_lost(&world), "{other}, seed {seed}");
            name.lead_to(&[MASTER]);
            let (_, alone) = connect(&mut world, true);
            assert!(took <= alone + max_delay, "{other}, seed {seed}: {took}, {alone}");
        }
    }
}

#[test]
fn a_name_that_lists_both_masters_during_a_move_keeps_its_holder_and_then_serves_the_waiter() {
    for seed in 0..SEEDS {
        let (mut world, name) = named(seed, &[MASTER]);
        let holder = start_holder(&mut world);
        name.lead_to(&[MASTER, STRANGER]);
        let waiter = start_contender(&mut world, 1_000);
        for _ in 0..4 {
            world.reset_connections(holder, MASTER);
            world.pass(WINDOW / 2);
        }
        assert!(!has_lost(&world) && !was_granted(&world, waiter), "seed {seed}");
        assert_eq!(world.nodes[STRANGER].server.script_calls, 0, "seed {seed}");
        name.lead_to(&[STRANGER]);
        world.pass(WINDOW);
        world.kill(world.find(holder).unwrap());
        world.pass(2 * GUARD);
        assert!(was_granted(&world, waiter), "seed {seed}");
        assert_one_holder(world);
    }
}

#[test]
fn a_client_leaves_its_server_when_the_name_moves_to_two_masters() {
    let (mut world, name) = named(0, &[MASTER]);
    start_holder(&mut world);
    name.lead_to(&[STRANGER, UNUSED.start]);
    world.pass(HEARTBEAT_PERIOD);
    // A new client now sees only one master.
    world.nodes[UNUSED.start].is_hung = true;
    let newcomer = start_contender(&mut world, 1_000);
    world.pass(2 * GUARD);
    assert!(was_granted(&world, newcomer));
    assert_one_holder(world);
}

#[test]
fn a_holder_leaves_when_a_silent_address_turns_out_to_be_a_master_and_stays_out() {
    for seed in 0..SEEDS {
        let (mut world, name) = named(seed, &[MASTER, STRANGER]);
        world.nodes[STRANGER].is_hung = true;
        start_holder(&mut world);
        world.nodes[STRANGER].is_hung = false;
        world.pass(HEARTBEAT_PERIOD);
        let calls = world.nodes[MASTER].server.script_calls;
        // Neither a stall, nor the other IP family, nor a failure of DNS lets the client back in.
        world.nodes[STRANGER].is_hung = true;
        world.pass(WINDOW);
        name.add_ipv6(MASTER);
        world.pass(WINDOW);
        name.lead_to(&[]);
        world.pass(WINDOW);
        assert!(has_lost(&world), "seed {seed}");
        assert_eq!(world.nodes[MASTER].server.script_calls, calls, "seed {seed}");
        name.lead_to(&[MASTER]);
        world.pass(GUARD);
        assert_eq!(world.ledger.borrow().holds.len(), 2, "seed {seed}");
    }
}

#[test]
fn the_second_client_renews_on_the_server_of_the_first_beside_another_master() {
    let _uninstall = Uninstall;
    for seed in 0..SEEDS {
        let (mut world, name) = named(seed, &[MASTER]);
        start(&mut world, async move |host, builder| {
            let gate = Gate::default();
            gate.install();
            let redlock = builder.connect_lazy().unwrap();
            let lease = redlock.lock(JOB).within(ms(2 * GUARD)).await.unwrap();
            name.lead_to(&[MASTER, STRANGER]);
            gate.close(host.now(), 0);
            sleep(ms(2 * WINDOW)).await;
            host.note(if lease.is_held() { "rescued" } else { "lost" }, "");
        });
        world.pass(GUARD + 2 * WINDOW);
        assert!(world.ledger.borrow().has("rescued"), "seed {seed}");
        assert_eq!(world.nodes[STRANGER].server.script_calls, 0, "seed {seed}");
    }
}
