//! Callers of work that is done once do not wait for each other when that work is finished (L5).

use std::cell::{Cell, RefCell};
use std::error::Error;
use std::future::pending;
use std::rc::Rc;

use common::log::Log;
use fastrand::Rng;
use futures_util::stream::{FuturesUnordered, StreamExt};
use quorlock::{Occurrence, Redlock, RunError};
use tokio::time::sleep;

use super::latency::Latency;
use super::plan::Plan;
use super::process::{Host, ms};
use super::world::World;
use super::{SharedLedger, Simulation, run_once};

/// By then, a client has connected.
const CONNECTED: u64 = 1_000;
/// How long a call waits behind a rival before it reads the mark.
const READ_DELAY: u64 = 50;

fn monday() -> Occurrence {
    Occurrence::named("monday", ms(3_600_000)).unwrap()
}

async fn sleep_until(host: &Host, time: u64) {
    sleep(ms(time - host.now())).await;
}

fn new_world(seed: u64, nodes: usize, ledger: SharedLedger) -> World {
    let mut world = World::new(Rng::with_seed(seed), Plan::without_faults(nodes, 30_000), ledger);
    world.settle();
    world.subscriber_step = 1;
    world
}

/// Starts a client that is `one_way` from every node, and stays connected after its `calls`.
fn start_client(world: &mut World, one_way: u64, calls: impl AsyncFnOnce(&Host, &Redlock) + 'static) {
    let members = world.members.clone();
    let client = world.start(&members, async move |host, builder| {
        let redlock = builder.connect().await.unwrap();
        calls(&host, &redlock).await;
        pending().await
    });
    client.routes.latencies = members.iter().map(|_| Latency::Constant(one_way)).collect();
}

fn assert_no_lock_or_queue_is_left(world: &mut World) {
    for node in &mut world.nodes {
        assert_eq!(node.server.lock_owners(node.clock.read(world.now)), []);
        assert_eq!(node.server.keyspace.keys(b"*#queue*").count(), 0);
    }
}

/// The work that all calls of one run share. Its first run may fail.
struct Job {
    length: u64,
    fails_next: Cell<bool>,
    finished: Cell<Option<u64>>,
}

impl Job {
    /// Makes one call, and checks its answer.
    async fn call(&self, host: &Host, redlock: &Redlock) {
        let work = async |_| {
            assert_eq!(self.finished.get(), None, "finished work has run again");
            sleep(ms(self.length)).await;
            if self.fails_next.take() {
                return Err("the work has failed".into());
            }
            self.finished.set(Some(host.now()));
            Ok::<_, Box<dyn Error>>(())
        };
        match redlock.lock("job").run_once(monday(), work).await {
            Ok(Some(())) => host.note("ran", ""),
            Ok(None) => {
                assert!(self.finished.get().is_some(), "unfinished work was skipped");
                host.note("skipped", "");
            }
            Err(error) => {
                assert_eq!(error.to_string(), "the work has failed");
                host.note("failed", "");
            }
        }
    }
}

/// Calls arrive faster than the lock can pass between them: before, during and after the work.
fn steady_calls(seed: u64, ledger: SharedLedger) {
    const CALLS: u64 = 150;
    const LENGTH: u64 = 3_000;
    let mut rng = Rng::with_seed(seed);
    let (clients, one_way) = ([1, 8, 3][seed as usize % 3], rng.u64(10..=20));
    let mut world = new_world(seed, [1, 3][rng.usize(..2)], ledger);
    let job = Rc::new(Job {
        length: rng.u64(..400),
        fails_next: Cell::new(seed.is_multiple_of(2)),
        finished: Cell::new(None),
    });
    let (start, calls) = (world.now + CONNECTED, Rc::new(RefCell::new(Vec::new())));
    for _ in 0..clients {
        let arrivals = Vec::from_iter((0..CALLS / clients).map(|_| start + rng.u64(..LENGTH)));
        let (job, calls) = (job.clone(), calls.clone());
        start_client(&mut world, one_way, async move |host, redlock| {
            let call = async |arrival| {
                sleep_until(host, arrival).await;
                job.call(host, redlock).await;
                calls.borrow_mut().push((arrival, host.now() - arrival));
            };
            let calls = FuturesUnordered::from_iter(arrivals.into_iter().map(call));
            calls.collect::<()>().await;
        });
    }
    world.pass(CONNECTED + LENGTH + 11_000);

    let (calls, round_trip) = (calls.take(), 2 * one_way);
    assert_eq!(calls.len() as u64, CALLS / clients * clients);
    let marked = job.finished.get().unwrap() + round_trip;
    let later_calls = calls.iter().filter(|(arrival, _)| *arrival > marked);
    let longest = later_calls.map(|(_, took)| *took).max().unwrap();
    // A parked attempt takes up to 250 ms and two round trips. A call may also get the lock just before its
    // read ends.
    assert!(longest <= READ_DELAY + 250 + 10 * round_trip, "{longest} ms");
    assert_no_lock_or_queue_is_left(&mut world);
}

#[test]
fn steady_calls_run_the_work_once_and_then_skip_it_quickly() {
    Simulation {
        scenario: steady_calls,
        seeds: (6, 60),
        events: &["ran", "failed", "skipped"],
        rare_events: &[],
    }
    .run_many();
}

#[test]
fn skipping_calls_do_not_count_as_cancelled() {
    let (log, _guard) = Log::start();
    run_once(3, &["skipped"], steady_calls);
    assert!(!log.text().contains("quorlock::overload"), "{}", log.text());
}

/// A call for finished work waits behind a holder, and an ordinary call waits behind it. The holder releases
/// `hold` milliseconds after the first of those calls began. Returns how long that call has taken.
fn skip_between_holder_and_waiter(is_same_client: bool, hold: u64) -> u64 {
    const ONE_WAY: u64 = 2;
    let mut world = new_world(0, 3, Rc::default());
    let connected = world.now + CONNECTED;
    let (waits, releases) = (connected + 200, connected + 200 + hold);
    let run_job = async |host: &Host, redlock: &Redlock, at| {
        sleep_until(host, at).await;
        let job = redlock
            .lock("job")
            .run_once(monday(), async |_| Ok::<_, RunError>(()));
        job.await.unwrap()
    };
    start_client(&mut world, ONE_WAY, async move |host, redlock| {
        assert_eq!(run_job(host, redlock, connected).await, Some(()));
        let holding = redlock.lock("job").run(|_| sleep_until(host, releases));
        holding.await.unwrap();
    });
    let skip = async move |host: &Host, redlock: &Redlock| {
        assert_eq!(run_job(host, redlock, waits).await, None);
        host.note("skipped", "");
    };
    let wait = async move |host: &Host, redlock: &Redlock| {
        sleep_until(host, waits + 20).await;
        let _lease = redlock.lock("job").await.unwrap();
        host.note("next waiter served", "");
    };
    if is_same_client {
        start_client(&mut world, ONE_WAY, async move |host, redlock| {
            tokio::join!(skip(host, redlock), wait(host, redlock));
        });
    } else {
        start_client(&mut world, ONE_WAY, skip);
        start_client(&mut world, ONE_WAY, wait);
    }
    world.pass(releases + 200 - world.now);

    assert_no_lock_or_queue_is_left(&mut world);
    let ledger = world.ledger.borrow();
    let time_of = |event| ledger.log.iter().rfind(|entry| entry.1 == event).unwrap().0;
    // The first call may still get the lock, and read the mark under it. A missed turn would take over 50 ms.
    let handover = time_of("next waiter served") - releases;
    assert!(
        handover <= 14 * ONE_WAY,
        "{handover} ms after a hold of {hold} ms"
    );
    time_of("skipped") - waits
}

#[test]
fn a_skipping_call_does_not_delay_the_next_waiter() {
    for is_same_client in [false, true] {
        let leaves = skip_between_holder_and_waiter(is_same_client, 1_000);
        assert!(leaves < 500, "{leaves} ms");
        // The release comes just before, while or just after the call leaves the queue.
        for hold in (leaves - 8..leaves + 8).step_by(2) {
            skip_between_holder_and_waiter(is_same_client, hold);
        }
    }
}
