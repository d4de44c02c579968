//! Sentinels and cluster masters change under a running client, or name an address that leads to the wrong
//! server (G1, G2). Times are in milliseconds.

use std::cell::RefCell;
use std::rc::Rc;

use fastrand::Rng;
use quorlock::node::NodeState;
use quorlock::{ConnectError, RedlockBuilder};

use super::cluster::SHARDS;
use super::jobs::{self, Ending, Turn};
use super::plan::Plan;
use super::process::{Host, ms};
use super::sentinel::{self, Sentinel};
use super::world::World;

const WINDOW: u64 = 30_000;
/// The restart guard, and some time to connect.
const GUARD: u64 = 40_000;
const CONNECT_TIMEOUT: u64 = 5_000;
const SEEDS: u64 = 4;

const MASTER: usize = 0;
/// A server that no sentinel monitors.
const STRANGER: usize = 1;
pub(super) const SENTINELS: [usize; 3] = [2, 3, 4];
/// The address in the clients' URL. As a load balancer does, it leads to one of the sentinels.
pub(super) const SERVICE: usize = 15;

/// Returns a master with three sentinels.
fn group(seed: u64) -> World {
    let mut world = World::new(
        Rng::with_seed(seed),
        Plan::without_faults(1, WINDOW),
        Rc::default(),
    );
    add_sentinels(&mut world);
    world
}

pub(super) fn add_sentinels(world: &mut World) {
    for node in SENTINELS {
        start_sentinel(world, node, &SENTINELS);
    }
    world.network.leads_to.insert(SERVICE, SENTINELS[0]);
}

/// Makes `node` a sentinel of the master that lists this `group`.
fn start_sentinel(world: &mut World, node: usize, group: &[usize]) {
    world.nodes[node].server.sentinel = Some(Sentinel {
        node,
        group: group.to_vec(),
        quorum: 2,
        master: Some(MASTER),
        master_run_id: world.nodes[MASTER].server.run_id,
        last_info_at: None,
        is_cached: false,
    });
}

fn sentinel_at(world: &mut World, node: usize) -> &mut Sentinel {
    world.nodes[node].server.sentinel.as_mut().unwrap()
}

fn stop_for_good(world: &mut World, node: usize) {
    world.nodes[node].down_until = u64::MAX;
    world.nodes[node].generation += 1;
}

/// Gives a server a new process, which has the data of the old one.
fn restart(world: &mut World, node: usize) {
    let node = &mut world.nodes[node];
    node.server.run_id = world.rng.u64(1..);
    node.server.started_at = Some(node.clock.read(world.now));
    node.generation += 1;
}

/// Starts a client of the world's cluster, or else of its group. Returns the client's number.
fn start<F: Future<Output = ()> + 'static>(
    world: &mut World,
    job: impl FnOnce(Rc<Host>, RedlockBuilder) -> F + 'static,
) -> usize {
    let urls = Vec::from_iter(world.plan.partitions.is_none().then(|| sentinel::url(SERVICE)));
    let process = world.start(&[], move |host, builder| job(host, builder.urls(urls)));
    process.host.number
}

/// Starts a client that takes the lock every few seconds.
fn start_service(world: &mut World) -> usize {
    let turn = Turn {
        wait: 2_000,
        hold: 500,
        ending: Ending::Release,
    };
    start(world, move |host, builder| {
        jobs::service(host, builder, turn, 2_000)
    })
}

/// Starts such a client, and lets it work for a while.
fn start_running_client(world: &mut World) -> usize {
    let client = start_service(world);
    let pause = world.rng.u64(..WINDOW);
    world.pass(GUARD + pause);
    assert!(first_grant(world, client, 0).is_some());
    client
}

/// Starts a client that takes no lock. Returns the present faults of its nodes. The client ends when they
/// are dropped.
fn start_watching(world: &mut World) -> Rc<RefCell<Vec<String>>> {
    let faults = Rc::new(RefCell::new(Vec::new()));
    let kept = faults.clone();
    start(world, move |_, builder| async move {
        let redlock = builder.connect().await.unwrap();
        while Rc::strong_count(&kept) > 1 {
            let down = redlock.nodes().into_iter().filter_map(|node| match node.state {
                NodeState::Down(fault) => Some(fault.to_string()),
                _ => None,
            });
            kept.replace(down.collect());
            tokio::time::sleep(ms(1_000)).await;
        }
    });
    world.pass(2_000);
    faults
}

/// Asserts that a running client asks for no repair of the servers that all others have just forgotten.
fn assert_wait_is_said_to_end(world: &mut World, faults: Rc<RefCell<Vec<String>>>, seed: u64) {
    world.pass(10_000);
    let faults = faults.borrow();
    let is_right = |fault: &String| fault.contains("ends by itself") && !fault.contains("What to do");
    assert!(
        !faults.is_empty() && faults.iter().all(is_right),
        "seed {seed}: {faults:?}"
    );
}

/// Returns when the client first got the lock, from `since` on.
fn first_grant(world: &World, client: usize, since: u64) -> Option<u64> {
    let ledger = world.ledger.borrow();
    let mut holds = ledger.holds.iter();
    Some(
        holds
            .find(|hold| hold.client == client && hold.from >= since)?
            .from,
    )
}

/// Returns the outcome of a new client's `connect`, and how long it took. `meanwhile` runs after its start.
fn connect(world: &mut World, meanwhile: impl FnOnce(&mut World)) -> (Result<(), ConnectError>, u64) {
    let outcome = Rc::new(RefCell::new(None));
    let (kept, started) = (outcome.clone(), world.now);
    start(world, move |host, builder| async move {
        let connected = builder.connect().await.map(drop);
        kept.replace(Some((connected, host.now() - started)));
    });
    meanwhile(world);
    world.pass_until(WINDOW, |_| outcome.borrow().is_some());
    outcome.take().unwrap()
}

fn assert_one_holder(mut world: World, seed: u64) {
    world.processes.clear();
    let mut ledger = world.ledger.borrow_mut();
    ledger.check_exclusion();
    assert_eq!(ledger.violations, [""; 0], "seed {seed}");
}

/// Asserts that a new client gets the lock, and that the `running` client does so at most 90 s later.
fn assert_recovers_as_a_new_client(mut world: World, running: usize, seed: u64) {
    let since = world.now;
    let new = start_service(&mut world);
    world.pass(GUARD);
    let deadline = first_grant(&world, new, since).expect("a new client gets no lock") + 90_000;
    let has_locked = |world: &World| first_grant(world, running, since + 1_000).is_some();
    world.pass_until(deadline - world.now, has_locked);
    assert!(has_locked(&world), "seed {seed}");
    assert_one_holder(world, seed);
}

#[test]
fn a_running_client_locks_again_after_all_sentinels_were_replaced() {
    for seed in 0..SEEDS {
        let mut world = group(seed);
        let running = start_running_client(&mut world);
        let faults = start_watching(&mut world);
        // A rolling update starts a sentinel before it stops one. The others keep listing the stopped one.
        let mut listed = SENTINELS.to_vec();
        let replacements = [5, 6, 7];
        for (old, new) in SENTINELS.into_iter().zip(replacements) {
            listed.push(new);
            for node in &listed {
                start_sentinel(&mut world, *node, &listed);
            }
            let overlap = world.rng.u64(6_000..20_000);
            world.pass(overlap);
            world.network.leads_to.insert(SERVICE, new);
            stop_for_good(&mut world, old);
        }
        world.pass(10_000);
        let (refused, _) = connect(&mut world, |_| {});
        let error = refused.unwrap_err().to_string();
        assert!(error.contains("SENTINEL RESET"), "seed {seed}: {error}");
        for node in replacements {
            start_sentinel(&mut world, node, &replacements);
        }
        assert_wait_is_said_to_end(&mut world, faults, seed);
        assert_recovers_as_a_new_client(world, running, seed);
    }
}

#[test]
fn a_running_client_locks_again_after_its_cluster_has_shrunk() {
    for (seed, remaining, partitions) in [(0, 3, 1), (1, 1, 2)] {
        let plan = Plan {
            partitions: Some(partitions),
            ..Plan::without_faults(SHARDS, WINDOW)
        };
        let mut world = World::new(Rng::with_seed(seed), plan, Rc::default());
        let running = start_running_client(&mut world);
        let faults = start_watching(&mut world);
        // The removed masters stop before the client can learn from them that they have no slots.
        for shard in 0..SHARDS {
            world.nodes[shard].server.shards = remaining;
            if shard >= remaining {
                stop_for_good(&mut world, shard);
            }
        }
        assert_wait_is_said_to_end(&mut world, faults, seed);
        assert_recovers_as_a_new_client(world, running, seed);
    }
}

/// The sentinel in the URL forgets the others, and monitors another server. It is the first to answer.
#[test]
fn a_sentinel_that_has_forgotten_the_others_captures_no_running_client() {
    for seed in 0..SEEDS {
        let mut world = group(seed);
        let running = start_running_client(&mut world);
        let [lone, others @ ..] = SENTINELS;
        others.iter().for_each(|other| world.nodes[*other].latency = 20);
        *sentinel_at(&mut world, lone) = Sentinel {
            node: lone,
            group: vec![lone],
            quorum: 1,
            master: Some(STRANGER),
            master_run_id: world.nodes[STRANGER].server.run_id,
            last_info_at: None,
            is_cached: false,
        };
        world.pass(100_000);
        assert!(
            first_grant(&world, running, world.now - 5_000).is_some(),
            "seed {seed}"
        );
        // Nor does the client follow that sentinel in the first minute of a partition.
        let process = world.find(running).unwrap();
        world.processes[process].routes.cut(&others);
        world.pass(50_000);
        assert_eq!(world.nodes[STRANGER].server.script_calls, 0, "seed {seed}");
    }
}

#[test]
fn connect_outlasts_an_unconfigured_sentinel_behind_a_load_balancer() {
    let mut world = group(0);
    sentinel_at(&mut world, SENTINELS[0]).master = None;
    let (connected, took) = connect(&mut world, |world| {
        world.pass(1_000);
        world.network.leads_to.insert(SERVICE, SENTINELS[1]);
    });
    assert!(connected.is_ok() && took < 2_000, "{connected:?} after {took}");
}

#[test]
fn a_name_that_no_sentinel_knows_is_refused_at_the_connect_timeout() {
    let mut world = group(0);
    sentinel_at(&mut world, SENTINELS[0]).master = None;
    let (connected, took) = connect(&mut world, |_| {});
    let error = connected.unwrap_err();
    assert!(matches!(error, ConnectError::Misconfigured(_)), "{error}");
    assert!(
        error.to_string().contains("no master called \"group\""),
        "{error}"
    );
    assert!((CONNECT_TIMEOUT..CONNECT_TIMEOUT + 100).contains(&took), "{took}");
}

/// A server that has just started passes for a restarted master at first, but not until its guard has ended.
#[test]
fn a_server_that_the_sentinels_do_not_monitor_grants_nothing() {
    for seed in 0..2 * SEEDS {
        let mut world = group(seed);
        let is_young = seed % 2 == 1;
        // A sentinel that abstains does not outvote the others.
        sentinel_at(&mut world, SENTINELS[0]).is_cached = seed >= SEEDS;
        let pause = world.rng.u64(..10_000);
        world.pass(pause);
        if is_young {
            restart(&mut world, STRANGER);
        }
        world.network.leads_to.insert(MASTER, STRANGER);
        let client = start_service(&mut world);
        world.pass(2 * GUARD);
        assert_eq!(first_grant(&world, client, 0), None, "seed {seed}");
        let calls = world.nodes[STRANGER].server.script_calls;
        assert_eq!(calls > 0, is_young, "seed {seed}");
    }
}

#[test]
fn a_restarted_master_is_used_while_its_sentinels_report_the_old_run_id() {
    for seed in 0..SEEDS {
        let mut world = group(seed);
        let running = start_running_client(&mut world);
        for node in SENTINELS {
            let now = world.nodes[node].clock.read(world.now);
            sentinel_at(&mut world, node).last_info_at = Some(now);
        }
        restart(&mut world, MASTER);
        let restarted = world.now;
        let (connected, took) = connect(&mut world, |_| {});
        assert!(
            connected.is_ok() && took < 1_000,
            "seed {seed}: {connected:?} after {took}"
        );
        world.pass(GUARD);
        assert!(
            first_grant(&world, running, restarted + 1_000).is_some(),
            "seed {seed}"
        );
        assert_one_holder(world, seed);
    }
}

#[test]
fn a_restarted_master_is_used_while_sentinels_serve_the_old_run_id_from_a_cache() {
    for seed in 0..SEEDS {
        let mut world = group(seed);
        for node in SENTINELS {
            sentinel_at(&mut world, node).is_cached = true;
        }
        let running = start_running_client(&mut world);
        restart(&mut world, MASTER);
        let restarted = world.now;
        world.pass(10_000);
        let (connected, _) = connect(&mut world, |_| {});
        assert!(connected.is_ok(), "seed {seed}: {connected:?}");
        world.pass(GUARD);
        assert!(
            first_grant(&world, running, restarted + 10_000).is_some(),
            "seed {seed}"
        );
        assert_one_holder(world, seed);
    }
}

#[test]
fn one_sentinel_with_another_run_id_stops_no_locks() {
    let mut world = group(0);
    sentinel_at(&mut world, SENTINELS[0]).master_run_id += 1;
    start_running_client(&mut world);
}
