//! An operator's deletions reach the nodes at different times, while the holder repairs its keys (H5). Times are in milliseconds.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use quorlock::LeaseHandle;
use tokio::time::{Instant, sleep};

use super::latency::Latency;
use super::plan::Plan;
use super::seeds;
use super::world::World;

const NODES: [usize; 5] = [0, 1, 2, 3, 4];

fn new_world(seed: u64) -> World {
    let mut world = World::new(
        Rng::with_seed(seed),
        Plan::without_faults(5, 30_000),
        Rc::default(),
    );
    world.settle();
    world.subscriber_step = 1;
    world
}

/// Starts a client that waits for the lock and keeps it. Returns once a holder would listen for a break.
fn start_holder(world: &mut World, is_reader: bool) -> Rc<RefCell<Option<LeaseHandle>>> {
    let handle = Rc::new(RefCell::new(None));
    let acquired = handle.clone();
    world.start(&NODES, async move |_, builder| {
        let client = builder.connect().await.unwrap();
        let request = client.lock("job");
        let lease = if is_reader { request.shared() } else { request }.await.unwrap();
        acquired.replace(Some(lease.handle()));
        pending().await
    });
    world.pass(1_500);
    handle
}

/// Returns how many nodes report the deletion.
fn break_lock(world: &mut World, lease: &LeaseHandle, latencies: [u64; 5]) -> usize {
    let (owner, outcome) = (lease.owner(), Rc::new(Cell::new(None)));
    let result = outcome.clone();
    let operator = world.start(&NODES, async move |_, builder| {
        let client = builder.connect().await.unwrap();
        sleep(Duration::from_secs(1)).await;
        let votes = client.break_lock("job", owner).await.unwrap();
        result.set(Some(votes.yes()));
    });
    operator.routes.latencies = latencies.map(Latency::Constant).into();
    world.pass(4_000);
    outcome.get().unwrap()
}

fn check(seed: u64) -> Result<(), String> {
    let (mut world, mut rng) = (new_world(seed), Rng::with_seed(seed));
    let lease = start_holder(&mut world, rng.bool()).take().unwrap();
    let rival = rng.bool().then(|| start_holder(&mut world, false));
    let dead = usize::from(seed % 4 == 3);
    for node in &mut world.nodes[..dead] {
        node.down_until = u64::MAX;
        node.generation += 1;
    }
    let mut latencies = [0..1, 0..3, 10..25, 20..50, 20..50].map(|range| rng.u64(range));
    rng.shuffle(&mut latencies);
    let deleted = break_lock(&mut world, &lease, latencies);
    let holds = |process: usize, lease: &LeaseHandle| world.processes[process].inside(|| lease.is_held());
    let has_survived = holds(0, &lease);
    let is_rival_served = rival.is_none_or(|rival| rival.take().is_some_and(|lease| holds(1, &lease)));
    if deleted == NODES.len() - dead && !has_survived && is_rival_served {
        return Ok(());
    }
    Err(format!(
        "seed {seed}: deleted on {deleted}, survived: {has_survived}, rival served: {is_rival_served}"
    ))
}

#[test]
fn break_ends_the_lease_although_its_deletions_arrive_one_by_one() {
    let failures = seeds::many(seeds::selected(12, 60), check, drop);
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn node_that_hangs_in_either_round_delays_a_break_by_one_timeout() {
    for hangs_after in [0, 150] {
        let mut world = new_world(0);
        let owner = start_holder(&mut world, false).take().unwrap().owner();
        let (has_begun, took) = (Rc::new(Cell::new(false)), Rc::new(Cell::new(None)));
        let (begin, end) = (has_begun.clone(), took.clone());
        let operator = world.start(&NODES, async move |_, builder| {
            let client = builder.connect().await.unwrap();
            sleep(Duration::from_secs(1)).await;
            let began = Instant::now();
            begin.set(true);
            client.break_lock("job", owner).await.unwrap();
            end.set(Some(began.elapsed()));
        });
        operator.routes.latencies = vec![Latency::Constant(100); 5];
        while !has_begun.get() {
            world.pass(10);
        }
        world.pass(hangs_after);
        world.nodes[0].is_hung = true;
        world.pass(5_000);
        let took = took.get().unwrap();
        assert!(took < Duration::from_millis(2_010), "{hangs_after}: {took:?}");
    }
}
