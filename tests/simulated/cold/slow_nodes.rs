//! Directed runs with nodes that are far away, slow or down.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::join_all;
use quorlock::node::Fault;
use quorlock::{LockRequest, Redlock};
use tokio::time::{sleep, timeout};

use super::latency::Latency;
use super::plan::Plan;
use super::process::{Host, ms};
use super::world::World;
use super::{SharedLedger, run_once};

const NODES: [usize; 3] = [0, 1, 2];
/// By then, a client has connected, and has found out which nodes are down.
const CONNECTED: u64 = 6_000;

type Request = fn(&Redlock) -> LockRequest;

async fn sleep_until(host: &Host, time: u64) {
    sleep(ms(time - host.now())).await;
}

/// Each client has these one-way latencies, and makes one attempt at the same time. Returns the sorted outcomes.
fn simultaneous_attempts<const N: usize>(
    world: &mut World,
    clients: &[[u64; N]],
    request: Request,
) -> Vec<&'static str> {
    let (outcomes, asks_at) = (Rc::new(RefCell::new(Vec::new())), world.now + CONNECTED);
    for latencies in clients {
        let outcomes = outcomes.clone();
        let client = world.start(&world.members.clone(), async move |host, builder| {
            let redlock = builder.connect().await.unwrap();
            sleep_until(&host, asks_at).await;
            let outcome = request(&redlock).try_acquire().await;
            let kind = outcome.as_ref().map_or_else(|error| error.kind(), |_| "acquired");
            outcomes.borrow_mut().push(kind);
            pending().await
        });
        client.routes.latencies = latencies.map(Latency::Constant).into();
    }
    world.pass(CONNECTED + 4_000);
    let mut outcomes = outcomes.take();
    outcomes.sort_unstable();
    outcomes
}

#[test]
fn one_of_two_single_attempts_wins_however_unequal_their_distances() {
    let requests: [Request; 2] = [
        |redlock| redlock.lock("job"),
        |redlock| redlock.semaphore("job", 1),
    ];
    // The seed decides the tie-break.
    for seed in 0..12 {
        let mut world = World::with_three_nodes(seed, Rc::default());
        world.nodes[2].down_until = u64::MAX;
        let far = [20, 40, 150][seed as usize % 3];
        let clients = [[1, 3, 1], [far, 1, 1]];
        let outcomes = simultaneous_attempts(&mut world, &clients, requests[seed as usize % 2]);
        assert_eq!(outcomes, ["acquired", "held"], "seed {seed}");
    }
}

#[test]
fn one_of_a_crowd_of_single_attempts_wins() {
    run_once(0, &[], |seed, ledger| {
        let mut world = World::with_three_nodes(seed, ledger);
        world.nodes[2].down_until = u64::MAX;
        let clients = [[1, 60, 1], [90, 1, 1]].repeat(15);
        let outcomes = simultaneous_attempts(&mut world, &clients, |redlock| redlock.lock("job"));
        assert_eq!(outcomes[0], "acquired");
        assert_eq!(outcomes[1..], ["held"; 29]);
    });
}

/// Each attempt is lost after its first refusal, before a quorum has replied.
#[test]
fn one_of_three_regions_wins_while_two_of_five_nodes_are_down() {
    for seed in 0..8 {
        let mut world = World::new(
            Rng::with_seed(seed),
            Plan::without_faults(5, 30_000),
            Rc::default(),
        );
        world.settle();
        world.nodes[3].down_until = u64::MAX;
        world.nodes[4].down_until = u64::MAX;
        let clients = [[1, 70, 75, 1, 1], [70, 1, 80, 1, 1], [75, 80, 1, 1, 1]];
        let outcomes = simultaneous_attempts(&mut world, &clients, |redlock| redlock.lock("job"));
        assert_eq!(outcomes, ["acquired", "held", "held"], "seed {seed}");
    }
}

#[test]
fn a_call_does_not_wait_for_a_server_that_is_known_to_hang() {
    for closes_connection in [false, true] {
        let mut world = World::new(Rng::with_seed(0), Plan::without_faults(1, 600_000), Rc::default());
        world.settle();
        let hangs_at = world.now + CONNECTED;
        world.start(&[0], async move |host, builder| {
            let redlock = builder.ttl(ms(600_000)).connect().await.unwrap();
            let calls = (0..25).map(async |second| {
                let began = hangs_at + 10 + 1_000 * second;
                sleep_until(&host, began).await;
                let outcome = redlock.lock(second.to_string()).within(ms(200)).await;
                assert_eq!(outcome.unwrap_err().kind(), "no_quorum");
                host.now() - began
            });
            let times = join_all(calls).await;
            assert!(times[0] < 5_100, "{times:?}");
            assert_eq!(times[6..], [200; 19]);
            host.note("done", "");
        });
        world.pass(CONNECTED);
        world.nodes[0].is_hung = true;
        world.nodes[0].generation += u32::from(closes_connection);
        world.pass(40_000);
        assert!(world.ledger.borrow().has("done"));
    }
}

/// The client gives up a silent connection just when its request times out. A busy caller notices both
/// together.
#[test]
fn a_request_to_a_hung_server_reports_its_timeout_however_late_the_caller_runs() {
    // The timeout of a read, and of an acquire with the TTL below.
    const TIMEOUT: u64 = 2_000;
    let faults = Rc::new(RefCell::new(Vec::new()));
    for (is_read, lateness) in [(false, 0), (false, 100), (true, 0), (true, 100)] {
        let mut world = World::new(Rng::with_seed(0), Plan::without_faults(1, 30_000), Rc::default());
        world.settle();
        let (hangs_at, faults) = (world.now + CONNECTED, faults.clone());
        world.start(&[0], async move |host, builder| {
            let redlock = builder.ttl(ms(10 * TIMEOUT)).connect().await.unwrap();
            let _ = redlock.lock("earlier").await.unwrap().release().await;
            sleep_until(&host, hangs_at).await;
            let mut call = pin!(async {
                if is_read {
                    redlock.inspect("job").await.unwrap().nodes.remove(0).key.err()
                } else {
                    let error = redlock.lock("job").try_acquire().await.unwrap_err();
                    error.votes()?.iter().next()?.answer.clone()?.err()
                }
            });
            assert!(timeout(ms(TIMEOUT - 10), &mut call).await.is_err());
            sleep(ms(10 + lateness)).await;
            let fault = call.await;
            faults.borrow_mut().push(fault);
        });
        world.pass(CONNECTED);
        world.nodes[0].is_hung = true;
        world.pass(10_000);
    }
    assert_eq!(
        faults.take(),
        vec![Some(Fault::Timeout { after: ms(TIMEOUT) }); 4]
    );
}

#[test]
fn a_freeze_while_connecting_is_no_outage() {
    run_once(0, &["done"], |seed, ledger| {
        let mut world = World::with_three_nodes(seed, ledger);
        let client = world.start(&NODES, async |host, builder| {
            let redlock = builder.connect().await.unwrap();
            drop(redlock.lock("job").try_acquire().await.unwrap());
            host.note("done", "");
        });
        client.routes.latencies = vec![Latency::Constant(20); 3];
        world.pass(10);
        world.processes[0].is_frozen = true;
        world.pass(20_000);
        world.processes[0].thaw(world.now, false);
        world.pass(5_000);
    });
}

/// Leaves an owner's key on these nodes.
fn leave_key(world: &mut World, nodes: &[usize]) {
    let asks_at = world.now + CONNECTED;
    world.start(&NODES, async move |host, builder| {
        let redlock = builder.connect().await.unwrap();
        sleep_until(&host, asks_at).await;
        let _outcome = redlock.lock("job").try_acquire().await;
        pending().await
    });
    world.pass(CONNECTED - 1);
    let others = Vec::from_iter(NODES.into_iter().filter(|node| !nodes.contains(node)));
    world.processes[0].routes.cut(&others);
    world.pass(10);
    world.kill(0);
    // That drops the requests that were held up.
    for node in others {
        world.nodes[node].generation += 1;
    }
}

/// The key's owner has died in its attempt, so nobody has the lock, and nobody can get it.
#[test]
fn a_dead_contenders_key_beside_a_dead_node_is_not_a_holder() {
    for seed in 0..4 {
        let mut world = World::with_three_nodes(seed, Rc::default());
        leave_key(&mut world, &[0]);
        world.nodes[2].down_until = u64::MAX;
        let outcomes = simultaneous_attempts(&mut world, &[[1; 3]], |redlock| redlock.lock("job"));
        assert_eq!(outcomes, ["undecided"], "seed {seed}");
    }
}

#[test]
fn a_slow_node_decides_a_split_vote() {
    for seed in 0..12 {
        let mut world = World::with_three_nodes(seed, Rc::default());
        let (keys, expected) = [(&[0][..], "acquired"), (&[0, 1], "held")][seed as usize % 2];
        leave_key(&mut world, keys);
        let request: Request = |redlock| redlock.lock("job").node_budget(ms(700));
        let outcomes = simultaneous_attempts(&mut world, &[[1, 150, 1]], request);
        assert_eq!(outcomes, [expected], "seed {seed}");
    }
}

#[test]
fn a_split_vote_prolongs_the_waits_of_all_tasks_by_one_timeout() {
    run_once(0, &["done"], |seed, ledger| {
        let mut world = World::with_three_nodes(seed, ledger);
        leave_key(&mut world, &[0]);
        world.nodes[2].down_until = u64::MAX;
        world.start(&NODES, async |host, builder| {
            let redlock = builder.connect().await.unwrap();
            let began = host.now();
            for outcome in join_all((0..3).map(|_| redlock.lock("job").within(ms(100)).acquire())).await {
                assert_eq!(outcome.unwrap_err().kind(), "undecided");
            }
            assert!(host.now() - began < 3_300, "{} ms", host.now() - began);
            host.note("done", "");
        });
        world.pass(10_000);
    });
}

#[test]
fn nodes_count_while_they_answer_within_the_request_timeout() {
    run_once(0, &["new client served", "holder survived"], |seed, ledger| {
        let mut world = World::with_three_nodes(seed, ledger);
        world.start(&NODES, async |host, builder| {
            let redlock = builder.connect().await.unwrap();
            let lease = redlock.lock("job").await.unwrap();
            sleep(ms(100_000)).await;
            assert!(lease.is_held());
            assert_eq!(lease.release().await.kind(), "released");
            host.note("holder survived", "");
        });
        world.pass(CONNECTED);
        for node in &mut world.nodes {
            node.latency = 1_400;
        }
        world.start(&NODES, async |host, builder| {
            let redlock = builder.connect_timeout(ms(40_000)).connect().await.unwrap();
            drop(redlock.lock("other").within(ms(20_000)).await.unwrap());
            let began = host.now();
            redlock.shutdown_within(Duration::MAX).await;
            assert!(host.now() - began < 3_000, "{} ms", host.now() - began);
            host.note("new client served", "");
        });
        world.pass(100_000);
    });
}

#[test]
fn one_slow_node_is_ready_to_replace_a_node_that_fails() {
    run_once(0, &["done"], |seed, ledger| {
        let mut world = World::with_three_nodes(seed, ledger);
        let asks_at = world.now + 30_000;
        world.start(&NODES, async move |host, builder| {
            let redlock = builder.connect().await.unwrap();
            let _lease = redlock.lock("job").await.unwrap();
            sleep_until(&host, asks_at).await;
            drop(redlock.lock("other").try_acquire().await.unwrap());
            host.note("done", "");
        });
        world.pass(CONNECTED);
        world.nodes[0].latency = 1_400;
        world.pass(30_000 - CONNECTED - 10);
        world.nodes[1].down_until = u64::MAX;
        world.nodes[1].generation += 1;
        world.pass(4_000);
    });
}

/// Takes 1,000 locks a second, which is 600 in each round trip of node 2. Afterwards node 1 fails.
fn distant_node_keeps_up(is_released: bool) {
    const LOAD: u64 = 3_000;
    let mut world = World::with_three_nodes(0, Rc::default());
    let (took, begins_at) = (Rc::new(Cell::new(None)), world.now + 2 * CONNECTED);
    let measured = took.clone();
    let client = world.start(&NODES, async move |host, builder| {
        let redlock = builder.connect().await.unwrap();
        for step in 0..LOAD / 50 {
            sleep_until(&host, begins_at + 50 * step).await;
            let locks = (0..50).map(async |task| {
                let lease = redlock.lock(format!("{step}:{task}")).await.unwrap();
                if is_released {
                    let _ = lease.release().await;
                }
            });
            join_all(locks).await;
        }
        sleep_until(&host, begins_at + LOAD + 10).await;
        let began = host.now();
        drop(redlock.lock("after").try_acquire().await.unwrap());
        let granted = host.now();
        redlock.shutdown_within(Duration::MAX).await;
        measured.set(Some(granted - began));
    });
    client.routes.latencies = [1, 1, 300].map(Latency::Constant).into();
    world.pass(2 * CONNECTED + LOAD);
    world.nodes[1].down_until = u64::MAX;
    world.nodes[1].generation += 1;
    world.pass(2_000);
    let node = &mut world.nodes[2];
    assert_eq!(node.server.lock_owners(node.clock.read(world.now)), []);
    world.pass(40_000);
    // The acquire, and a second round for its token.
    assert!(took.get().is_some_and(|took| took < 1_500), "{took:?}");
}

#[test]
fn distant_node_keeps_up_with_releases() {
    distant_node_keeps_up(true);
}

#[test]
fn distant_node_keeps_up_with_dropped_leases() {
    distant_node_keeps_up(false);
}

#[test]
fn an_acquire_that_was_never_written_gets_no_deletion() {
    run_once(0, &["done"], |seed, ledger| {
        let mut world = World::with_three_nodes(seed, ledger);
        let asks_at = world.now + CONNECTED;
        world.start(&NODES, async move |host, builder| {
            let redlock = builder.connect().await.unwrap();
            sleep_until(&host, asks_at).await;
            for number in 0..40 {
                let lease = redlock.lock(number.to_string()).await.unwrap();
                if number % 2 == 0 {
                    assert_eq!(lease.release().await.kind(), "released");
                }
            }
            redlock.shutdown_within(Duration::MAX).await;
            host.note("done", "");
        });
        world.pass(CONNECTED - 1);
        world.nodes[2].is_hung = true;
        world.pass(400);
        world.nodes[2].is_hung = false;
        world.ledger.borrow_mut().logs_traffic = true;
        world.pass(1_000);
        let bytes = world.ledger.borrow().bytes_sent_to(2);
        // An acquire and a release, which were on their way, and perhaps a heartbeat. Forty deletions have 4 KB.
        assert!((200..1_500).contains(&bytes), "{bytes}");
    });
}

/// The row for a slow server in `docs/reference/moving.md`.
#[test]
fn a_ported_ttl_of_100_ms_needs_a_longer_request_timeout() {
    const T: std::time::Duration = std::time::Duration::from_millis(100);
    let page = include_str!("../../../docs/reference/moving.md");
    assert!(page.contains("`ttl(T).watchdog(false).node_budget(T * 9 / 10)`"));
    for one_way in [7, 31] {
        let ledger = SharedLedger::default();
        let mut world = World::new(Rng::with_seed(0), Plan::without_faults(1, 3_000), ledger.clone());
        world.settle();
        let client = world.start(&[0], async |host, builder| {
            let redlock = builder.ttl(ms(3_000)).connect().await.unwrap();
            for number in 0..10 {
                let request = redlock.lock(format!("job {number}"));
                let request = request.ttl(T).watchdog(false).node_budget(T * 9 / 10);
                assert!(request.try_acquire().await.unwrap().is_held());
            }
            let request = redlock.lock("default timeout").ttl(T).watchdog(false);
            assert!(request.try_acquire().await.is_err());
            host.note("done", "");
        });
        client.routes.latencies = vec![Latency::Constant(one_way)];
        world.pass_until(60_000, World::is_quiet);
        assert!(ledger.borrow().has("done"), "{}", ledger.borrow().text());
    }
}

/// The same row, for a server that stalls.
#[test]
fn a_ported_request_timeout_outlasts_a_stall_of_up_to_five_seconds() {
    const T: std::time::Duration = std::time::Duration::from_secs(10);
    for (timeout, stall, outcome) in [
        (None, 2_000, "refused"),
        (Some(T * 9 / 10), 2_000, "granted"),
        (Some(T * 9 / 10), 4_000, "granted"),
        (Some(T * 9 / 10), 7_000, "refused"),
    ] {
        let ledger = SharedLedger::default();
        let mut world = World::new(Rng::with_seed(0), Plan::without_faults(1, 30_000), ledger.clone());
        world.settle();
        let asks_at = world.now + 3_000;
        world.start(&[0], async move |host, builder| {
            let redlock = builder.ttl(T).restart_guard(false).connect().await.unwrap();
            sleep_until(&host, asks_at).await;
            let mut request = redlock.lock("job").ttl(T).watchdog(false);
            if let Some(timeout) = timeout {
                request = request.node_budget(timeout);
            }
            let is_granted = request.try_acquire().await.is_ok();
            host.note(if is_granted { "granted" } else { "refused" }, "");
        });
        world.pass(2_900);
        world.nodes[0].is_hung = true;
        world.pass(stall);
        world.nodes[0].is_hung = false;
        world.pass_until(60_000, World::is_quiet);
        assert!(
            ledger.borrow().has(outcome),
            "{stall} ms: {}",
            ledger.borrow().text()
        );
    }
}
