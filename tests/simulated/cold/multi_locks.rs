//! Directed runs with multi-locks that need several calls to a server: across a cluster's partitions, or from a busy client (C1, C7).

use std::cell::RefCell;
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::{FutureExt, join, join_all};
use quorlock::{AcquireError, LockRequest, MAX_RESOURCES, MultiLease, Redlock, Several};
use tokio::time::{sleep, timeout};

use super::cluster::{SHARDS, name_in};
use super::latency::Latency;
use super::plan::Plan;
use super::process::{Host, ms};
use super::run_once;
use super::world::World;
use crate::cold::SharedLedger;

const TTL: u64 = 3_000;
const ROUND_TRIP: u64 = 60;
/// By then, a client has connected to all partitions.
const CONNECTED: u64 = 2_000;

fn cluster(seed: u64, partitions: usize, ledger: SharedLedger) -> World {
    let plan = Plan {
        partitions: Some(partitions),
        ..Plan::without_faults(SHARDS, TTL)
    };
    let mut world = World::new(Rng::with_seed(seed), plan, ledger);
    world.settle();
    world
}

/// Returns one name in each partition.
fn names(beginning: &str, partitions: usize) -> Vec<String> {
    Vec::from_iter((0..partitions).map(|partition| name_in(beginning, partition, partitions)))
}

/// Runs one client, which is a `ROUND_TRIP` away from all shards.
fn on_distant_cluster(partitions: usize, job: impl AsyncFnOnce(Rc<Host>, Redlock) + 'static) {
    let ledger = SharedLedger::default();
    let mut world = cluster(0, partitions, ledger.clone());
    let client = world.start(&[], async move |host, builder| {
        let redlock = builder.ttl(ms(TTL)).connect().await.unwrap();
        sleep(ms(CONNECTED)).await;
        job(host.clone(), redlock).await;
        host.note("done", "");
    });
    client.routes.latencies = vec![Latency::Constant(ROUND_TRIP / 2); SHARDS];
    world.pass_until(60_000, World::is_quiet);
    assert!(ledger.borrow().has("done"), "{}", ledger.borrow().text());
}

/// Returns the lease, and the number of round trips that the call took.
async fn timed(host: &Host, request: LockRequest<Several>) -> (MultiLease, u64) {
    let began = host.now();
    let lease = request.await.unwrap();
    (lease, (host.now() - began) / ROUND_TRIP)
}

fn kind<T>(outcome: &Result<T, AcquireError>) -> &'static str {
    outcome.as_ref().map_or_else(AcquireError::kind, |_| "acquired")
}

/// Two hosts ask at the same time, and each is next to the shards of one of two partitions. Returns the sorted outcomes.
fn race(world: &mut World, lists: [Vec<String>; 2], limit: u64) -> Vec<&'static str> {
    let outcomes = Rc::new(RefCell::new(Vec::new()));
    let asks_at = world.now + CONNECTED;
    for (partition, list) in lists.into_iter().enumerate() {
        let outcomes = outcomes.clone();
        let client = world.start(&[], async move |host, builder| {
            let redlock = builder.ttl(ms(TTL)).connect().await.unwrap();
            sleep(ms(asks_at - host.now())).await;
            let outcome = redlock.lock_all(list).within(ms(limit)).await;
            outcomes.borrow_mut().push(kind(&outcome));
            pending().await
        });
        let latency = |shard: usize| Latency::Constant(if shard % 2 == partition { 1 } else { 20 });
        client.routes.latencies = (0..SHARDS).map(latency).collect();
    }
    world.pass(CONNECTED + 1_000);
    let mut outcomes = outcomes.take();
    outcomes.sort_unstable();
    outcomes
}

#[test]
fn one_of_two_single_attempts_wins_across_partitions() {
    run_once(0, &[], |seed, ledger| {
        let lists = [names("job", 2), names("job", 2)];
        assert_eq!(
            race(&mut cluster(seed, 2, ledger), lists, 0),
            ["acquired", "held"]
        );
    });
}

#[test]
fn one_wins_although_the_keys_meet_the_partitions_in_different_orders() {
    run_once(0, &[], |seed, ledger| {
        let lists = [0, 1].map(|partition| [vec![name_in("a", partition, 2)], names("job", 2)].concat());
        assert_eq!(
            race(&mut cluster(seed, 2, ledger), lists, 0),
            ["acquired", "held"]
        );
    });
}

#[test]
fn one_wins_although_the_limit_ends_during_the_first_attempt() {
    run_once(0, &[], |seed, ledger| {
        let lists = [names("job", 2), names("job", 2)];
        assert_eq!(
            race(&mut cluster(seed, 2, ledger), lists, 10),
            ["acquired", "held"]
        );
    });
}

#[test]
fn only_a_single_attempt_across_partitions_takes_several_round_trips() {
    on_distant_cluster(4, async |host, redlock| {
        let round_trips = async |names: Vec<String>, limit: u64| {
            let (_lease, round_trips) = timed(&host, redlock.lock_all(names).within(ms(limit))).await;
            round_trips
        };
        let with_one_tag = Vec::from_iter((0..8).map(|number| format!("{{job}} {number}")));
        assert_eq!(round_trips(with_one_tag, 0).await, 1);
        assert_eq!(round_trips(names("waiting", 4), 1_000).await, 1);
        assert_eq!(round_trips([names("a", 4), names("b", 4)].concat(), 0).await, 4);
    });
}

#[test]
fn a_single_attempt_outlasts_the_ttl_across_64_partitions() {
    on_distant_cluster(64, async |host, redlock| {
        let names = names("job", 64);
        let request = redlock.scope().lock_all(&names).within(Duration::ZERO);
        let (lease, round_trips) = timed(&host, request).await;
        assert!(
            round_trips * ROUND_TRIP > TTL && round_trips <= 66,
            "{round_trips}"
        );
        timeout(ms(TTL), lease.lost()).await.unwrap_err();
    });
}

#[test]
fn earlier_partitions_are_renewed_if_the_ttl_or_the_minimum_hold_needs_that() {
    on_distant_cluster(8, async |host, redlock| {
        let request = |beginning| redlock.lock_all(names(beginning, 8)).within(Duration::ZERO);
        let (lease, round_trips) = timed(&host, request("a").watchdog(false)).await;
        assert_eq!(round_trips, 9);
        assert!(lease.remaining() > ms(TTL - 3 * ROUND_TRIP), "{lease:?}");

        drop(request("b").min_hold(ms(TTL)).await.unwrap());
        sleep(ms(TTL - 4 * ROUND_TRIP)).await;
        let first = redlock.lock(name_in("b", 0, 8)).try_acquire().await;
        assert_eq!(kind(&first), "held");

        // A renewal would use up this hold.
        let brief = request("c").watchdog(false).max_hold(ms(ROUND_TRIP * 3 / 2));
        let (_lease, round_trips) = timed(&host, brief.min_hold(ms(ROUND_TRIP))).await;
        assert_eq!(round_trips, 8);
    });
}

#[test]
fn a_refused_or_cancelled_attempt_frees_its_earlier_partitions() {
    on_distant_cluster(4, async |_, redlock| {
        let names = names("job", 4);
        let last = redlock.lock(&names[3]).await.unwrap();
        let error = redlock.lock_all(&names).try_acquire().await.unwrap_err();
        assert!(
            matches!(&error, AcquireError::Held { resource, .. } if **resource == names[3]),
            "{error}"
        );
        drop(last);
        let attempt = redlock.lock_all(&names).try_acquire();
        timeout(ms(ROUND_TRIP * 5 / 2), attempt).await.unwrap_err();
        assert!(redlock.lock_all(&names).try_acquire().await.unwrap().is_held());
    });
}

#[test]
fn tasks_of_one_scope_share_free_resources_across_partitions() {
    on_distant_cluster(8, async |_, redlock| {
        let scope = redlock.scope();
        let names = names("job", 8);
        let lists = [&names[..4], &names[..], &names[..], &names[..1]];
        let outcomes = join_all(lists.map(|list| scope.lock_all(list).try_acquire())).await;
        assert_eq!(Vec::from_iter(outcomes.iter().map(kind)), ["acquired"; 4]);
        drop(outcomes);

        let one = scope.lock(&names[0]).try_acquire();
        let (all, one) = join(scope.lock_all(&names).try_acquire(), one).await;
        assert_eq!([kind(&all), kind(&one)], ["acquired"; 2]);
    });
}

#[test]
fn a_task_waits_for_an_attempt_of_its_scope_that_starts_over() {
    on_distant_cluster(8, async |_, redlock| {
        let scope = redlock.scope();
        let names = names("job", 8);
        // The last task wins its resource first, so the first task starts over while the second waits for it.
        let lists = [&names[..], &names[..1], &names[7..]];
        let outcomes = join_all(lists.map(|list| scope.lock_all(list).try_acquire())).await;
        assert_eq!(Vec::from_iter(outcomes.iter().map(kind)), ["acquired"; 3]);
    });
}

#[test]
fn a_busy_task_of_the_scope_does_not_starve_an_attempt() {
    on_distant_cluster(8, async |host, redlock| {
        let scope = redlock.scope();
        let names = names("job", 8);
        let busy = scope.lock(&names[7]);
        tokio::spawn(async move { while busy.clone().run(|_| sleep(ms(3 * ROUND_TRIP))).await.is_ok() {} });
        let (_lease, round_trips) = timed(&host, scope.lock_all(&names).within(Duration::ZERO)).await;
        assert!(round_trips <= 2 * 8, "{round_trips}");
    });
}

#[test]
fn an_attempt_that_is_not_polled_delays_its_scope_only_briefly() {
    on_distant_cluster(2, async |host, redlock| {
        let scope = redlock.scope();
        let names = names("job", 2);
        let mut kept = scope.lock_all(&names).try_acquire().boxed();
        assert!((&mut kept).now_or_never().is_none());
        let began = host.now();
        assert_eq!(kind(&scope.lock(&names[0]).try_acquire().await), "held");
        assert!(host.now() - began <= 2_000 + 2 * 9 * ROUND_TRIP);
    });
}

/// A rival that came between two calls would get only some resources. Both contenders could then be told "held".
#[test]
fn one_of_two_single_attempts_wins_although_its_client_fills_a_batch() {
    for (count, rival_delay) in [64, MAX_RESOURCES]
        .into_iter()
        .flat_map(|count| (0..4).map(move |delay| (count, delay)))
    {
        let names = move || (0..count).map(|number| format!("job {number}"));
        let mut world = World::new(Rng::with_seed(0), Plan::without_faults(1, TTL), Rc::default());
        world.settle();
        let outcomes = Rc::new(RefCell::new(Vec::new()));
        let asks_at = world.now + 1_000;

        let busy_outcomes = outcomes.clone();
        let busy = world.start(&[0], async move |host, builder| {
            let redlock = builder.ttl(ms(TTL)).connect().await.unwrap();
            sleep(ms(asks_at - host.now())).await;
            // Two batches are in flight, so the further requests wait for their replies, which come a millisecond apart.
            let mut first = redlock.lock("first").acquire().boxed();
            timeout(ms(1), &mut first).await.unwrap_err();
            let others = join_all((0..20).map(|number| redlock.lock(format!("other {number}")).acquire()));
            let earlier = redlock.lock_all((0..64).map(|number| format!("earlier {number}")));
            let (.., outcome) = tokio::join!(biased; first, others, earlier.acquire(), redlock.lock_all(names()).try_acquire());
            busy_outcomes.borrow_mut().push(kind(&outcome));
            pending().await
        });
        busy.routes.latencies = vec![Latency::Constant(1)];

        let rival_outcomes = outcomes.clone();
        let rival = world.start(&[0], async move |host, builder| {
            let redlock = builder.ttl(ms(TTL)).connect().await.unwrap();
            sleep(ms(asks_at + rival_delay - 1 - host.now())).await;
            let outcome = redlock.lock_all(names()).try_acquire().await;
            rival_outcomes.borrow_mut().push(kind(&outcome));
            pending().await
        });
        rival.routes.latencies = vec![Latency::Constant(3)];

        world.pass(1_200);
        let mut outcomes = outcomes.take();
        outcomes.sort_unstable();
        assert_eq!(outcomes, ["acquired", "held"], "{count} names, {rival_delay}");
    }
}
