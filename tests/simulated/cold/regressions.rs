//! Seeds that once failed, and directed runs for failures that took thousands of seeds to find.

use std::future::pending;
use std::time::Duration;

use quorlock::AcquireError;
use tokio::time::sleep;

use super::latency::Latency;
use super::process::{Host, address, ms};
use super::run_once;
use super::world::World;

const NODES: [usize; 3] = [0, 1, 2];

#[test]
fn attempt_that_outlasts_its_max_hold_fails() {
    run_once(0, &["done"], |seed, ledger| {
        let mut world = World::with_three_nodes(seed, ledger);
        let client = world.start(&NODES, async |host, builder| {
            let redlock = builder.connect().await.unwrap();
            let attempt = |limit| {
                redlock
                    .lock("job")
                    .node_budget(ms(500))
                    .max_hold(ms(limit))
                    .try_acquire()
            };
            let outcome = attempt(30).await;
            assert!(
                matches!(outcome, Err(AcquireError::TooLate { .. })),
                "{outcome:?}"
            );
            assert!(attempt(300).await.unwrap().is_held());
            host.note("done", "");
        });
        client.routes.latencies = vec![Latency::Constant(20); 3];
        world.pass(2_000);
    });
}

/// The attempt asks the members, and then the joining nodes (N9).
#[test]
fn each_round_trip_under_a_joint_view_has_its_own_timeout() {
    const REQUEST_TIMEOUT: u64 = 60;
    run_once(0, &["done"], |seed, ledger| {
        let mut world = World::with_three_nodes(seed, ledger);
        world.start(&NODES, async |_, builder| {
            let mut proposer = builder.proposer().unwrap();
            let plan = proposer.plan([3, 4, 5].map(address)).await.unwrap();
            proposer.begin(&plan).await.unwrap();
        });
        world.pass(3 * world.plan.window);
        let client = world.start(&NODES, async |host, builder| {
            let redlock = builder.connect().await.unwrap();
            sleep(ms(2_000)).await;
            let began = host.now();
            let _lease = redlock
                .lock("job")
                .fencing(false)
                .node_budget(ms(REQUEST_TIMEOUT))
                .try_acquire()
                .await
                .unwrap();
            assert!(host.now() - began > REQUEST_TIMEOUT);
            host.note("done", "");
        });
        client.routes.latencies = vec![Latency::Constant(REQUEST_TIMEOUT / 3); 6];
        world.pass(5_000);
    });
}

/// The waiter plans a parked attempt, learns of the change from the replies, and repeats the attempt. That attempt must not be parked,
/// because a release that executes it cannot ask the joining nodes (N9).
#[test]
fn attempt_that_is_repeated_under_a_joint_view_is_not_parked() {
    const CHANGE: u64 = 1_100;
    const RELEASE: u64 = CHANGE + 200;
    run_once(0, &["done"], |seed, ledger| {
        let mut world = World::with_three_nodes(seed, ledger);
        let target = [3, 4, 5].map(address);
        let planned = target.clone();
        // Planning starts the restart guard of the new nodes.
        world.start(&NODES, async |_, builder| {
            builder.proposer().unwrap().plan(planned).await.unwrap();
        });
        world.pass(2 * world.plan.window);
        world.subscriber_step = 1;
        let start = world.now;
        let until = move |host: &Host, time: u64| sleep(ms(start + time - host.now()));
        // Two holders follow each other, as on a busy lock. The second holds the lock across the change.
        for (from, to) in [(200, 400), (300, RELEASE)] {
            world.start(&NODES, async move |host, builder| {
                let redlock = builder.connect().await.unwrap();
                until(&host, from).await;
                let lease = redlock.lock("job").forever().acquire().await.unwrap();
                until(&host, to - 50).await;
                lease.extend().await.unwrap();
                until(&host, to).await;
                let _ = lease.release().await;
                pending().await
            });
        }
        world.start(&NODES, async move |host, builder| {
            let mut proposer = builder.proposer().unwrap();
            let plan = proposer.plan(target).await.unwrap();
            until(&host, CHANGE).await;
            proposer.begin(&plan).await.unwrap();
        });
        world.start(&NODES, async move |host, builder| {
            let redlock = builder.connect().await.unwrap();
            until(&host, 600).await;
            // Only a client with an open inbox parks, and the first wait opens the inbox.
            assert!(redlock.lock("job").within(ms(100)).acquire().await.is_err());
            until(&host, CHANGE + 80).await;
            let version = redlock.watch_nodes().borrow().version();
            assert_eq!(version, 0, "a heartbeat has revealed the change too early");
            let _lease = redlock.lock("job").forever().acquire().await.unwrap();
            host.note("done", "");
        });
        world.pass(CHANGE);
        let earlier = world.ledger.borrow().log.len();
        world.pass(RELEASE - CHANGE - 1);
        let is_parked = world.ledger.borrow().log[earlier..]
            .iter()
            .any(|(_, event, _)| *event == "request parked");
        assert!(!is_parked, "a request is parked under the joint view");
        world.pass(500);
    });
}

/// After slow round trips, a client overestimates a node's clock, so the node accepts an acquire long after its timeout (A9).
/// Until then, no deletion is final, even if a timely key would have expired (A6).
#[test]
fn late_acquire_is_deleted_from_a_node_whose_clock_is_hardly_known() {
    const ONE_WAY: u64 = 450;
    const CONNECTED: u64 = 10_000;
    let scenario = |seed, ledger| {
        let mut world = World::with_three_nodes(seed, ledger);
        let ttl = if seed < 4 { 800 } else { 5_000 };
        let asks_at = world.now + CONNECTED;
        let client = world.start(&NODES, async move |host, builder| {
            let redlock = builder.connect_timeout(ms(CONNECTED)).connect().await.unwrap();
            sleep(ms(asks_at - host.now())).await;
            // A reader always uses the script.
            let request = redlock.lock("job").shared().ttl(ms(ttl)).node_budget(ms(50));
            drop(request.try_acquire().await.unwrap());
            redlock.shutdown_within(Duration::MAX).await;
            host.note("done", "");
            pending().await
        });
        client.routes.latencies = [1, 1, ONE_WAY].map(Latency::Constant).into();
        let number = client.host.number;
        world.pass(CONNECTED + 1);
        // The deletion overtakes the acquire on a new connection.
        world.processes[0].routes.latencies[2] = Latency::Constant(1);
        world.reset_connections(number, 2);
        world.pass(ONE_WAY);
        while !world.ledger.borrow().has("done") && world.now < asks_at + 3_000 {
            world.pass(10);
        }
        let node = &mut world.nodes[2];
        assert_eq!(node.server.lock_owners(node.clock.read(world.now)), []);
    };
    // The seed decides whether the reset loses the acquire.
    let ledgers = Vec::from_iter((0..8).map(|seed| run_once(seed, &["done"], scenario)));
    for same_ttl in ledgers.chunks(4) {
        assert!(same_ttl.iter().any(|it| it.has("late key set")));
    }
    assert!(ledgers.iter().any(|it| it.has("late key deleted")));
}

/// A plain `SET` has no deadline, and the deletion behind it is lost with its connection (A12).
#[test]
fn shutdown_deletes_a_plain_set_that_arrives_after_its_deletion() {
    const DELAY: u64 = 600;
    const CONNECTED: u64 = 3_000;
    let scenario = |seed, ledger| {
        let mut world = World::with_three_nodes(seed, ledger);
        let ttl = if seed < 4 { 800 } else { 5_000 };
        let asks_at = world.now + CONNECTED;
        let client = world.start(&NODES, async move |host, builder| {
            let redlock = builder.connect().await.unwrap();
            sleep(ms(asks_at - host.now())).await;
            let request = redlock.lock("job").ttl(ms(ttl)).node_budget(ms(50));
            let lease = request.try_acquire().await.unwrap();
            sleep(ms(20)).await;
            drop(lease);
            redlock.shutdown_within(Duration::MAX).await;
            host.note("done", "");
            pending().await
        });
        client.routes.latencies = vec![Latency::Constant(1); 3];
        let number = client.host.number;
        world.pass(CONNECTED - 1);
        world.processes[0].routes.latencies[2] = Latency::Constant(DELAY);
        world.pass(2);
        world.processes[0].routes.latencies[2] = Latency::Constant(1);
        world.reset_connections(number, 2);
        world.pass(2 * DELAY + 100);
        let node = &mut world.nodes[2];
        assert_eq!(node.server.lock_owners(node.clock.read(world.now)), []);
    };
    // The seed decides whether the reset loses the acquire.
    let ledgers = Vec::from_iter((0..8).map(|seed| run_once(seed, &["done", "plain SET"], scenario)));
    for same_ttl in ledgers.chunks(4) {
        assert!(
            same_ttl
                .iter()
                .any(|it| it.has("request after its connection was closed"))
        );
    }
}

mod thorough {
    use crate::cold::SHORT_LIVED;
    use crate::cold::bare_changes::BARE_CHANGES;
    use crate::cold::busy::{BUSY, CHANGING};
    use crate::cold::distant::{DISTANT, LIMITS, PARTITIONED};
    use crate::cold::overload::OVERLOAD;

    #[test]
    fn seeds_that_once_failed_pass() {
        for line in include_str!("seeds.txt")
            .lines()
            .filter(|line| !line.starts_with('#'))
        {
            let (simulation, seed) = match Vec::from_iter(line.splitn(3, ' '))[..] {
                ["short-lived", seed, _] => (SHORT_LIVED, seed),
                ["busy", seed, _] => (BUSY, seed),
                ["changing", seed, _] => (CHANGING, seed),
                ["bare-changes", seed, _] => (BARE_CHANGES, seed),
                ["distant", seed, _] => (DISTANT, seed),
                ["limits", seed, _] => (LIMITS, seed),
                ["partitioned", seed, _] => (PARTITIONED, seed),
                ["overload", seed, _] => (OVERLOAD, seed),
                _ => panic!("not a simulation, a seed and a reason: {line:?}"),
            };
            if let Err(failure) = simulation.check(seed.parse().unwrap()) {
                panic!("{line}\n{failure}");
            }
        }
    }
}
