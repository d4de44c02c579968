//! A caller with a long TTL vanishes while it waits, and must leave no long key (E11). Times are in milliseconds.
//!
//! As in any Redlock, a request that is in flight at that moment may still set such a key. The runs allow that for the
//! attempt of a single lock, and for the renewal of a multi-lock that already has both of its resources.

use std::cell::Cell;
use std::future::pending;
use std::rc::Rc;

use fastrand::Rng;
use quorlock::Redlock;
use quorlock::simulation::OwnerToken;
use tokio::time::sleep;

use super::latency::Latency;
use super::plan::Plan;
use super::process::ms;
use super::world::World;
use super::{SharedLedger, Simulation};

const WINDOW: u64 = 3_000;
const LONG: u64 = 100 * WINDOW;
const ONE_WAY: u64 = 4;

const VANISHING: Simulation = Simulation {
    scenario: run,
    seeds: (24, 120),
    events: &[
        "waiter vanished",
        "multi-lock vanished with a part",
        "returned with long keys",
    ],
    rare_events: &[],
};

#[test]
fn a_caller_that_vanishes_without_a_lease_leaves_no_long_key() {
    VANISHING.run_many();
}

/// Starts a process that runs `job` with a connected client. Returns its number.
fn start(world: &mut World, job: impl AsyncFnOnce(Redlock) + 'static) -> usize {
    let (members, addresses) = (world.members.clone(), world.nodes.len());
    let process = world.start(&members, async move |_, builder| {
        job(builder.connect().await.unwrap()).await;
    });
    process.is_brief = false;
    process.routes.latencies = vec![Latency::Constant(ONE_WAY); addresses];
    process.host.number
}

/// Returns the keys of the members that last for longer than `time`.
fn keys_after(world: &mut World, time: u64) -> Vec<(String, OwnerToken)> {
    let mut keys = Vec::new();
    for member in &world.members {
        let node = &mut world.nodes[*member];
        keys.extend(node.server.lock_owners(node.clock.read(world.now + time)));
    }
    keys
}

fn long_keys(world: &mut World) -> Vec<(String, OwnerToken)> {
    keys_after(world, 2 * WINDOW)
}

/// Returns whether this client has the key of `resource` on a quorum of the members.
fn holds(world: &mut World, resource: &str, is_client: impl Fn(OwnerToken) -> bool) -> bool {
    let keys = keys_after(world, 0).into_iter();
    let own =
        keys.filter(|(key, owner)| key.strip_prefix("quorlock:") == Some(resource) && is_client(*owner));
    own.count() > world.members.len() / 2
}

fn run(seed: u64, ledger: SharedLedger) {
    let mut rng = Rng::with_seed(seed);
    let (nodes, is_multi_lock) = ([1, 3, 5][rng.usize(..3)], seed % 2 == 1);
    let mut world = World::new(rng, Plan::without_faults(nodes, WINDOW), ledger);
    world.settle();
    world.subscriber_step = 1;
    for resource in ["b", "b", "a", "a"]
        .into_iter()
        .take(if is_multi_lock { 4 } else { 2 })
    {
        let hold = world.rng.u64(40..120);
        start(&mut world, async move |redlock| {
            loop {
                let _lease = redlock.lock(resource).forever().await.unwrap();
                sleep(ms(hold)).await;
            }
        });
    }
    // A single waiter takes turns with the others, because the nodes park only the requests of a busy lock.
    let (client, has_lease) = (Rc::new(Cell::new(None)), Rc::new(Cell::new(false)));
    let caller = start(&mut world, {
        let (client, has_lease) = (client.clone(), has_lease.clone());
        async move |redlock| {
            client.set(redlock.lock("own").await.unwrap().owner().client());
            if is_multi_lock {
                sleep(ms(300)).await;
                let request = redlock.lock_all(["a", "b"]).ttl(ms(LONG));
                let _leases = request.forever().await.unwrap();
                has_lease.set(true);
                pending().await
            }
            loop {
                let _lease = redlock.lock("b").ttl(ms(LONG)).forever().await.unwrap();
                sleep(ms(20)).await;
            }
        }
    });
    let is_caller = |owner: OwnerToken| owner.client() == client.get();
    let vanishes_at = world.now + world.rng.u64(400..1_200);
    let mut time_with_part = 0;
    // Half of the multi-locks vanish once they wait for "b" and keep "a" (C4).
    while world.now < vanishes_at && !(seed % 4 == 1 && time_with_part > 8 * ONE_WAY) {
        world.pass(1);
        time_with_part = if holds(&mut world, "a", is_caller) {
            time_with_part + 1
        } else {
            0
        };
        if is_multi_lock && !long_keys(&mut world).is_empty() {
            let has_both = ["a", "b"].map(|resource| holds(&mut world, resource, is_caller));
            assert_eq!(has_both, [true; 2], "an unfinished multi-lock has a long key");
        }
    }
    let index = world.find(caller).unwrap();
    world.processes[index].is_frozen = true;
    world.pass(ONE_WAY + 1);
    let earlier = long_keys(&mut world);
    if has_lease.get() {
        assert!(earlier.len() > nodes, "a multi-lock has returned with short keys");
        world.note("returned with long keys", "");
    } else if earlier.is_empty() && !is_multi_lock {
        world.note("waiter vanished", "");
    } else if earlier.is_empty() && holds(&mut world, "a", is_caller) {
        world.note("multi-lock vanished with a part", "");
    }
    world.pass(500);
    assert_eq!(
        long_keys(&mut world),
        earlier,
        "the caller got long keys after it had vanished"
    );
    world.note("run", "");
    world.processes.clear();
}
