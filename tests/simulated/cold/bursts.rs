//! A burst that the nodes serve within a second is no overload (O4), and a busy client is not frozen (H9). Times are in milliseconds.

use std::cell::Cell;
use std::rc::Rc;

use fastrand::Rng;
use futures_util::future::join_all;
use quorlock::{ElectionState, LockStatus, Occurrence, Redlock, RunError};
use tokio::time::sleep;

use super::latency::Latency;
use super::plan::Plan;
use super::process::ms;
use super::world::World;

const TTL: u64 = 30_000;
const CALLS: usize = 400;

#[derive(Clone, Copy, Debug)]
enum Kind {
    Lock,
    SingleAttempt,
    Reader,
    Permit,
    MultiLock,
    InScope,
    Watcher,
    Inspection,
    Job,
}

const KINDS: [Kind; 9] = [
    Kind::Lock,
    Kind::SingleAttempt,
    Kind::Reader,
    Kind::Permit,
    Kind::MultiLock,
    Kind::InScope,
    Kind::Watcher,
    Kind::Inspection,
    Kind::Job,
];

/// Makes a call of one kind for a free lock.
async fn call(redlock: &Redlock, name: String, kind: Kind, limit: u64) -> Result<(), quorlock::Error> {
    let limit = ms(limit);
    let lock = redlock.lock(&*name).within(limit);
    match kind {
        Kind::Lock => drop(lock.await?),
        Kind::SingleAttempt => drop(lock.try_acquire().await?),
        Kind::Reader => drop(lock.shared().await?),
        Kind::Permit => drop(redlock.semaphore(name, 2).within(limit).await?),
        Kind::MultiLock => drop(redlock.lock_all([format!("{name}a"), name]).within(limit).await?),
        Kind::InScope => drop(redlock.scope().lock(name).within(limit).await?),
        Kind::Watcher => drop(lock.wait_for_release().await?),
        Kind::Inspection => assert_eq!(redlock.inspect(&name).await?.status, LockStatus::Free),
        Kind::Job => {
            let monday = Occurrence::named("monday", ms(60_000)).unwrap();
            assert!(
                lock.run_once(monday, async |_| Ok::<_, RunError>(()))
                    .await?
                    .is_some()
            );
        }
    }
    Ok(())
}

#[test]
fn no_call_for_a_free_lock_fails_in_a_burst() {
    for seed in 0..6 {
        let mut rng = Rng::with_seed(seed);
        let nodes = [1, 3][rng.usize(..2)];
        let mut world = World::new(rng.fork(), Plan::without_faults(nodes, TTL), Rc::default());
        world.settle();
        for node in &mut world.nodes {
            node.slowness.micros_per_request = rng.u64(300..600);
        }
        let latencies = (0..nodes).map(|_| Latency::Constant(rng.u64(1..=3))).collect();
        let process = world.start(&world.members.clone(), async move |host, builder| {
            let redlock = builder.connect().await.unwrap();
            // Each burst gets its own time.
            for burst in 0..2 {
                sleep(ms(3_000)).await;
                let began = host.now();
                let calls = (0..CALLS).map(|number| {
                    let limit = rng.choice([0, 1, 20, 200, 10_000]).unwrap();
                    call(
                        &redlock,
                        format!("{burst} {number}"),
                        rng.choice(KINDS).unwrap(),
                        limit,
                    )
                });
                for outcome in join_all(calls).await {
                    outcome.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
                }
                let took = host.now() - began;
                assert!(
                    (200..1_000).contains(&took),
                    "seed {seed}: the burst took {took} ms"
                );
            }
        });
        process.routes.latencies = latencies;
        world.pass_until(TTL, |world| world.processes.is_empty());
        assert!(world.processes.is_empty(), "seed {seed}: the client hangs");
    }
}

/// A repetition would need another turn of the process.
#[test]
fn a_client_that_runs_only_now_and_then_repeats_no_read() {
    const READS_AT: u64 = 6_000;
    let mut world = World::with_three_nodes(0, Rc::default());
    let answers = Rc::new(Cell::new(0));
    let counted = answers.clone();
    let reads_at = world.now + READS_AT;
    let process = world.start(&[0, 1, 2], async move |host, builder| {
        let redlock = builder.connect().await.unwrap();
        sleep(ms(reads_at - host.now())).await;
        let read = async |number: usize| {
            let name = number.to_string();
            if number.is_multiple_of(2) {
                assert_eq!(
                    redlock.election(name).state().await.unwrap(),
                    ElectionState::Vacant
                );
            } else {
                assert_eq!(redlock.inspect(&name).await.unwrap().status, LockStatus::Free);
            }
            counted.set(counted.get() + 1);
        };
        join_all((0..10).map(read)).await;
        std::future::pending().await
    });
    process.routes.latencies = (0..3).map(|_| Latency::Constant(40)).collect();
    world.pass(READS_AT + 10);
    // The state of a vacant election takes two round trips.
    for _ in 0..2 {
        world.processes[0].is_frozen = true;
        world.pass(700);
        world.processes[0].thaw(world.now, false);
        world.pass(10);
    }
    assert_eq!(answers.get(), 10);
}

/// D1
#[test]
fn a_slow_first_connection_counts_towards_each_limit() {
    let mut world = World::new(Rng::with_seed(0), Plan::without_faults(1, TTL), Rc::default());
    world.settle();
    world.start(&[0], async |_, builder| {
        let redlock = builder.connect().await.unwrap();
        let _lease = redlock.lock("job").await.unwrap();
        std::future::pending().await
    });
    world.pass(4_000);
    world.nodes[0].is_hung = true;
    for kind in [
        Kind::Lock,
        Kind::Reader,
        Kind::MultiLock,
        Kind::InScope,
        Kind::Watcher,
        Kind::Job,
    ] {
        world.start(&[0], async move |host, builder| {
            let began = host.now();
            let redlock = builder.connect_lazy().unwrap();
            let error = call(&redlock, "job".into(), kind, 4_000).await.unwrap_err();
            let took = host.now() - began;
            assert!(
                error.is_held() && (4_000..4_200).contains(&took),
                "{kind:?}: {took} ms: {error}"
            );
        });
    }
    world.pass(2_000);
    world.nodes[0].is_hung = false;
    world.pass(8_000);
    assert_eq!(world.processes.len(), 1);
}
