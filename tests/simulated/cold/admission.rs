//! What each kind of call gets while other calls wait for admission (O1 to O8). Times are in milliseconds.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::{FutureExt, join_all};
use quorlock::node::{Fault, NodeState};
use quorlock::simulation::simulate_small_backlog_on_this_thread;
use quorlock::{AcquireError, Redlock, RedlockBuilder, WaitOutcome};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::cluster::{SHARDS, name_in};
use super::latency::Latency;
use super::plan::Plan;
use super::process::{Host, ms};
use super::world::World;

/// Returns a world whose one node serves 500 requests a second.
fn slow_world() -> World {
    let mut world = World::new(Rng::with_seed(0), Plan::without_faults(1, 30_000), Rc::default());
    world.settle();
    world.nodes[0].slowness.micros_per_request = 2_000;
    world
}

/// While this value lives, the forecast sheds from a backlog of over 2,000 calls. The default would take
/// minutes to simulate.
pub(super) struct EarlyForecast(());

impl EarlyForecast {
    pub(super) fn start() -> EarlyForecast {
        simulate_small_backlog_on_this_thread(Some(2_000));
        EarlyForecast(())
    }
}

impl Drop for EarlyForecast {
    fn drop(&mut self) {
        simulate_small_backlog_on_this_thread(None);
    }
}

fn start(world: &mut World, job: impl AsyncFnOnce(Rc<Host>, RedlockBuilder) + 'static) {
    world.start(&[0], async |host, builder| job(host, builder).await);
}

fn finish(mut world: World) {
    world.pass_until(120_000, |world| world.processes.is_empty());
    assert!(world.processes.is_empty(), "a client hangs");
}

fn run(job: impl AsyncFnOnce(Rc<Host>, RedlockBuilder) + 'static) {
    let mut world = slow_world();
    start(&mut world, job);
    finish(world);
}

fn kind<T>(outcome: Result<T, AcquireError>) -> &'static str {
    outcome.map_or_else(|error| error.kind(), |_| "acquired")
}

fn counted<K: Ord>(kinds: Vec<K>) -> BTreeMap<K, usize> {
    let mut counts = BTreeMap::new();
    for kind in kinds {
        *counts.entry(kind).or_default() += 1;
    }
    counts
}

/// Starts calls for different names. The task counts their outcomes.
fn burst(redlock: &Redlock, calls: usize, limit: u64) -> JoinHandle<BTreeMap<&'static str, usize>> {
    let call = |number| redlock.lock(format!("order {number}")).within(ms(limit));
    let calls = (0..calls).map(call).map(|call| call.acquire().map(kind));
    tokio::spawn(join_all(calls).map(counted))
}

/// Starts a backlog that lasts for five more seconds when this returns.
async fn backlog(redlock: &Redlock) -> JoinHandle<BTreeMap<&'static str, usize>> {
    let calls = burst(redlock, 2_000, 20_000);
    sleep(ms(3_000)).await;
    calls
}

#[test]
fn a_burst_is_served_in_order() {
    run(async |_, builder| {
        let redlock = builder.connect().await.unwrap();
        let order = RefCell::new(Vec::new());
        let call = async |number: usize| {
            let lease = redlock.lock(number.to_string()).await.unwrap();
            order.borrow_mut().push(number);
            drop(lease);
        };
        join_all((0..2_000).map(call)).await;
        // Calls that are admitted together may end in any order.
        let order = order.take();
        assert!(
            order
                .iter()
                .enumerate()
                .all(|(place, number)| place.abs_diff(*number) < 128),
            "{order:?}"
        );
    });
}

#[test]
fn each_kind_of_acquire_is_shed_at_its_limit() {
    run(async |host, builder| {
        let redlock = builder.within(ms(200)).connect().await.unwrap();
        let calls = backlog(&redlock).await;
        let began = host.now();
        let scope = redlock.scope();
        let requests = [
            redlock.lock("a"),
            redlock.lock("b").shared(),
            redlock.semaphore("c", 2),
            scope.lock("d"),
        ];
        let singles = join_all(requests.map(|request| request.acquire()));
        let (singles, several) = tokio::join!(singles, redlock.lock_all(["e", "f"]).acquire());
        for error in singles
            .into_iter()
            .map(Result::unwrap_err)
            .chain([several.unwrap_err()])
        {
            assert!(
                matches!(error, AcquireError::Overloaded { attempts: 0, .. }),
                "{error}"
            );
            assert!(error.is_retryable() && error.to_string().contains("this client"));
        }
        assert!(
            (200..500).contains(&(host.now() - began)),
            "{}",
            host.now() - began
        );

        let began = host.now();
        assert_eq!(kind(redlock.lock("g").try_acquire().await), "overloaded");
        assert!((3_000..3_300).contains(&(host.now() - began)));
        assert_eq!(calls.await.unwrap(), [("acquired", 2_000)].into());
    });
}

#[test]
fn holders_waiters_and_reads_do_not_wait_behind_new_calls() {
    run(async |host, builder| {
        let redlock = builder.connect().await.unwrap();
        let scope = redlock.scope();
        let lease = scope.lock("job").await.unwrap();
        let calls = backlog(&redlock).await;
        let began = host.now();
        lease.extend().await.unwrap();
        drop(scope.lock("job").within(ms(1)).await.unwrap());
        assert_eq!(redlock.inspect("job").await.unwrap().owner(), Some(lease.owner()));
        assert_eq!(kind(redlock.lock("job").within(ms(50)).await), "held");
        let (next, _) = tokio::join!(redlock.lock("job").acquire(), lease.release());
        assert_eq!(kind(next), "acquired");
        assert_eq!(
            redlock.lock("free").wait_for_release().await.unwrap(),
            WaitOutcome::Free
        );
        assert!(!calls.is_finished(), "{} ms", host.now() - began);
    });
}

#[test]
fn the_bound_sheds_only_new_calls_with_a_limit() {
    run(async |host, builder| {
        let redlock = builder.max_waiting_calls(100).connect().await.unwrap();
        let _lease = redlock.lock("job").await.unwrap();
        let calls = burst(&redlock, 1_000, 20_000);
        sleep(ms(1)).await;
        let began = host.now();
        assert_eq!(kind(redlock.lock("new").await), "overloaded");
        let inspection = redlock.inspect("new").await.unwrap();
        assert_eq!(inspection.nodes[0].key, Err(Fault::Overloaded));
        assert_eq!(host.now(), began);

        let waiters = (0..200).map(|_| redlock.lock("job").within(ms(10)).acquire().map(kind));
        let (waiters, patient, leader) = tokio::join!(
            join_all(waiters),
            redlock.lock("patient").forever().acquire(),
            redlock.election("leader").campaign()
        );
        assert_eq!(counted(waiters), [("held", 200)].into());
        assert_eq!([kind(patient), kind(leader)], ["acquired"; 2]);
        let outcomes = calls.await.unwrap();
        assert!(outcomes.keys().eq(&["acquired", "overloaded"]), "{outcomes:?}");
    });
}

/// Puts more tasks into the runtime's global queue than a client with a small `max_waiting_calls` tolerates (O8).
pub(super) fn flood_the_runtime() {
    let runtime = tokio::runtime::Handle::current();
    let spawn_all = move || (0..110_000).for_each(|_| drop(runtime.spawn(async {})));
    std::thread::spawn(spawn_all).join().unwrap();
}

#[test]
fn tasks_that_have_not_run_count_towards_the_bound() {
    for (bound, is_exceeded) in [(1_000, true), (200_000, false)] {
        run(async move |host, builder| {
            let redlock = builder.max_waiting_calls(bound).connect().await.unwrap();
            let began = host.now();
            let call = |number: usize| {
                let (host, request) = (host.clone(), redlock.lock(number.to_string()));
                async move { (kind(request.await), host.now() == began) }
            };
            flood_the_runtime();
            // Each call of such a long list has a waker of its own, as a task has.
            let calls = join_all((0..200).map(call));
            let (outcomes, patient) = tokio::join!(biased; calls, redlock.lock("patient").forever());
            let outcomes = counted(outcomes);
            if is_exceeded {
                assert_eq!(
                    outcomes,
                    [(("acquired", false), 96), (("overloaded", true), 104)].into()
                );
            } else {
                assert_eq!(outcomes, [(("acquired", false), 200)].into());
            }
            assert_eq!(kind(patient), "acquired");
            assert_eq!(
                burst(&redlock, 500, 10_000).await.unwrap(),
                [("acquired", 500)].into()
            );
        });
    }
}

#[test]
fn calls_that_are_not_polled_keep_nobody_out() {
    run(async |_, builder| {
        let redlock = builder.connect().await.unwrap();
        let mut kept =
            Vec::from_iter((0..2_000).map(|number| redlock.lock(number.to_string()).acquire().boxed()));
        for call in &mut kept {
            assert!(call.now_or_never().is_none());
        }
        assert_eq!(kind(redlock.lock("job").within(ms(2_500)).await), "acquired");
        assert_eq!(kind(kept.pop().unwrap().await), "acquired");
    });
}

#[test]
fn an_outage_is_no_overload_however_many_calls_wait() {
    for hangs in [false, true] {
        let mut world = slow_world();
        start(&mut world, async |_, builder| {
            let redlock = builder.connect().await.unwrap();
            sleep(ms(1_000)).await;
            assert_eq!(
                burst(&redlock, 2_000, 20).await.unwrap(),
                [("no_quorum", 2_000)].into()
            );
        });
        world.pass(900);
        world.nodes[0].is_hung = hangs;
        if !hangs {
            world.nodes[0].down_until = u64::MAX;
            world.nodes[0].generation += 1;
        }
        finish(world);
    }
}

#[test]
fn the_restart_guard_is_no_overload_and_lets_no_flood_through() {
    let mut world = World::new(Rng::with_seed(0), Plan::without_faults(1, 30_000), Rc::default());
    world.nodes[0].slowness.micros_per_request = 2_000;
    start(&mut world, async |host, builder| {
        let redlock = builder.connect().await.unwrap();
        let began = host.now();
        assert_eq!(
            burst(&redlock, 3_000, 20).await.unwrap(),
            [("no_quorum", 3_000)].into()
        );
        assert!(redlock.inspect("job").await.unwrap().nodes[0].key.is_ok());
        assert!(host.now() - began < 2_000, "{} ms", host.now() - began);
    });
    finish(world);
}

#[test]
fn waiters_of_another_clients_lock_report_its_holder() {
    run(async |host, builder| {
        let other = host.builder(&[0]).connect().await.unwrap();
        let _lease = other.lock("job").await.unwrap();
        let redlock = builder.connect().await.unwrap();
        let head = tokio::spawn(redlock.lock("job").within(ms(4_000)).acquire());
        let _calls = backlog(&redlock).await;
        let waiters = (1..200).map(|limit| redlock.lock("job").within(ms(limit)).acquire().map(kind));
        assert_eq!(counted(join_all(waiters).await), [("held", 199)].into());
        assert_eq!(kind(head.await.unwrap()), "held");
    });
}

#[test]
fn a_crowd_on_one_name_is_answered_at_its_limit() {
    run(async |host, builder| {
        let redlock = builder.connect().await.unwrap();
        let began = host.now();
        let calls = (0..1_000).map(|_| redlock.lock("job").within(ms(200)).acquire().map(kind));
        let outcomes = counted(join_all(calls).await);
        assert!(outcomes.keys().eq(&["acquired", "held"]), "{outcomes:?}");
        assert!(host.now() - began < 250, "{} ms", host.now() - began);
    });
}

#[test]
fn an_episode_has_one_warning() {
    let (log, _guard) = common::log::Log::start();
    run(async |_, builder| {
        let redlock = builder.connect().await.unwrap();
        for pause in [5_000, 40_000, 0] {
            assert!(burst(&redlock, 1_000, 20).await.unwrap()["overloaded"] > 100);
            sleep(ms(pause)).await;
        }
    });
    assert_eq!(log.lines("WARN", "sheds the excess"), 2);
}

#[test]
fn a_shutdown_ends_the_calls_that_wait() {
    run(async |host, builder| {
        let redlock = builder.connect().await.unwrap();
        let calls = backlog(&redlock).await;
        let began = host.now();
        let (ended, _) = tokio::join!(
            calls.map(|outcomes| (outcomes.unwrap(), host.now())),
            redlock.shutdown_within(Duration::MAX)
        );
        assert!(ended.0.keys().eq(&["acquired", "shut_down"]), "{ended:?}");
        assert_eq!(ended.1, began);
    });
}

#[test]
fn a_distant_node_takes_a_burst_at_once() {
    let mut world = slow_world();
    world.nodes[0].slowness.micros_per_request = 0;
    start(&mut world, async |_, builder| {
        let redlock = builder.connect().await.unwrap();
        assert_eq!(
            burst(&redlock, 3_000, 1).await.unwrap(),
            [("acquired", 3_000)].into()
        );
    });
    world.processes[0].routes.latencies = vec![Latency::Constant(75)];
    finish(world);
}

#[test]
fn a_node_that_becomes_slow_still_serves_a_steady_load() {
    let mut world = slow_world();
    world.nodes[0].slowness.micros_per_request = 0;
    start(&mut world, async |_, builder| {
        let redlock = builder.connect().await.unwrap();
        let call = async |number: u64| {
            sleep(ms(5 * number)).await;
            kind(redlock.lock(number.to_string()).await)
        };
        assert_eq!(
            counted(join_all((0..4_000).map(call)).await),
            [("acquired", 4_000)].into()
        );
    });
    world.pass(2_000);
    world.nodes[0].slowness.reply_delay = 500;
    finish(world);
}

#[test]
fn a_burst_soon_after_an_overload_is_served() {
    run(async |_, builder| {
        let redlock = builder.connect().await.unwrap();
        assert!(
            burst(&redlock, 2_000, 20)
                .await
                .unwrap()
                .contains_key("overloaded")
        );
        sleep(ms(1_000)).await;
        assert_eq!(
            burst(&redlock, 200, 20).await.unwrap(),
            [("acquired", 200)].into()
        );
    });
}

/// Starts 2,000 calls a second. Returns how each has ended, and whether at once.
async fn steady_calls<F: Future<Output = &'static str>>(
    host: &Host,
    seconds: u64,
    call: impl Fn(u64) -> F,
) -> Vec<(&'static str, bool)> {
    let arrive = async |number: u64| {
        sleep(ms(number / 2)).await;
        let began = host.now();
        (call(number).await, host.now() == began)
    };
    join_all((0..2_000 * seconds).map(arrive)).await
}

/// The slow node serves an eighth of these calls. Counts the outcomes of the last three seconds' calls.
async fn flood<F: Future<Output = &'static str>>(
    host: &Host,
    call: impl Fn(u64) -> F,
) -> BTreeMap<(&'static str, bool), usize> {
    counted(steady_calls(host, 18, call).await.split_off(30_000))
}

/// At the rate of the slow seconds, much of the batch would miss their limit.
#[test]
fn a_batch_is_served_after_slow_seconds() {
    let mut world = slow_world();
    start(&mut world, async |host, builder| {
        let redlock = builder.within(ms(5_000)).connect().await.unwrap();
        let call = |number: u64| redlock.lock(number.to_string()).acquire().map(kind);
        let outcomes = counted(steady_calls(&host, 5, call).await);
        assert_eq!(outcomes, [(("acquired", false), 10_000)].into());
    });
    world.pass(5_000);
    world.nodes[0].slowness.micros_per_request = 0;
    finish(world);
}

/// The job's calls have the handlers' limit, so the client cannot tell them apart (O7).
#[test]
fn a_patient_job_is_served_beside_handlers_with_a_timeout() {
    run(async |host, builder| {
        let redlock = builder.connect().await.unwrap();
        let handler = |number: u64| {
            let call = timeout(ms(2_000), redlock.lock(number.to_string()).acquire());
            call.map(|outcome| outcome.map_or("cancelled", kind))
        };
        let job = join_all((0..100).map(async |number: u64| {
            sleep(ms(3_000 + 30 * number)).await;
            kind(redlock.lock(format!("job {number}")).await)
        }));
        let (handlers, job) = tokio::join!(steady_calls(&host, 7, handler), job);
        assert_eq!(counted(job), [("acquired", 100)].into());
        let handlers = counted(handlers);
        assert!(handlers[&("cancelled", false)] > 10_000, "{handlers:?}");
    });
}

/// The request timeout of this TTL is a second.
#[test]
fn the_forecast_sheds_nothing_for_two_seconds_despite_a_short_ttl() {
    let _forecast = EarlyForecast::start();
    run(async |host, builder| {
        let redlock = builder.ttl(ms(10_000)).within(ms(3_000)).connect().await.unwrap();
        let call = |number: u64| redlock.lock(number.to_string()).acquire().map(kind);
        let outcomes = steady_calls(&host, 3, call).await;
        let first_shed = outcomes
            .iter()
            .position(|outcome| *outcome == ("overloaded", true));
        let shed_after = first_shed.unwrap() / 2;
        assert!(shed_after >= 2_000, "{shed_after} ms");
    });
}

#[test]
fn calls_that_would_wait_in_vain_are_shed_at_once() {
    let _forecast = EarlyForecast::start();
    run(async |host, builder| {
        let redlock = builder.within(ms(3_000)).connect().await.unwrap();
        let call = |number: u64| redlock.lock(number.to_string()).acquire().map(kind);
        let others = async {
            sleep(ms(15_000)).await;
            let retrying = async {
                let began = host.now();
                for _ in 0..10 {
                    drop(redlock.lock("retrying").await);
                }
                host.now() - began
            };
            tokio::join!(
                redlock.lock("patient").within(ms(5_000)).acquire().map(kind),
                redlock.lock("endless").forever().acquire().map(kind),
                retrying
            )
        };
        let (outcomes, (patient, endless, retried_for)) = tokio::join!(flood(&host, call), others);
        assert!(outcomes[&("overloaded", true)] > 3_500, "{outcomes:?}");
        assert!(outcomes[&("acquired", false)] > 600, "{outcomes:?}");
        assert_eq!([patient, endless], ["acquired"; 2]);
        assert!(retried_for > 3_000, "a loop without a pause spins");
    });
}

#[test]
fn calls_that_would_be_cancelled_are_shed_at_once() {
    let _forecast = EarlyForecast::start();
    run(async |host, builder| {
        let redlock = builder.connect().await.unwrap();
        let call = |number: u64| {
            let call = timeout(ms(3_000), redlock.lock(number.to_string()).acquire());
            call.map(|outcome| outcome.map_or("cancelled", kind))
        };
        let patient = async {
            sleep(ms(15_000)).await;
            kind(redlock.lock("patient").within(ms(20_000)).await)
        };
        let (outcomes, patient) = tokio::join!(flood(&host, call), patient);
        // The others fill the 2,000 places of a small backlog, or take the places of served calls.
        assert!(outcomes[&("overloaded", true)] > 2_800, "{outcomes:?}");
        assert!(outcomes[&("acquired", false)] > 600, "{outcomes:?}");
        assert_eq!(patient, "acquired");
    });
}

/// When the connection ends, calls fail that have waited long. They go back to the front, so the forecast says nothing about them (O5).
#[test]
fn a_call_that_repeats_its_attempt_is_not_shed_for_the_calls_behind_it() {
    let _forecast = EarlyForecast::start();
    for (limit, outer_timeout) in [(3_000, None), (10_000, Some(3_000))] {
        let mut world = slow_world();
        start(&mut world, async move |host, builder| {
            let redlock = builder.within(ms(limit)).connect().await.unwrap();
            let call = async |number: u64| {
                let began = host.now();
                let patience = outer_timeout.filter(|_| !number.is_multiple_of(10));
                let call = redlock.lock(number.to_string()).acquire();
                match timeout(ms(patience.unwrap_or(60_000)), call).await {
                    Ok(Err(AcquireError::Overloaded { .. }))
                        if (1..limit).contains(&(host.now() - began)) =>
                    {
                        "shed early"
                    }
                    outcome => outcome.map_or("cancelled", kind),
                }
            };
            let (kinds, _): (Vec<_>, Vec<_>) = steady_calls(&host, 18, call).await.into_iter().unzip();
            let outcomes = counted(kinds);
            assert!(!outcomes.contains_key("shed early"), "{outcomes:?}");
            assert!(outcomes["acquired"] > 4_000, "{outcomes:?}");
        });
        for _ in 0..4 {
            world.pass(4_000);
            world.nodes[0].generation += 1;
        }
        finish(world);
    }
}

/// The multi-lock has time for one wait in the busy partition, to which it returns from the other one.
#[test]
fn a_multi_lock_that_returns_to_a_partition_is_not_shed_for_the_calls_behind_it() {
    let _forecast = EarlyForecast::start();
    let plan = Plan {
        partitions: Some(2),
        ..Plan::without_faults(SHARDS, 30_000)
    };
    let mut world = World::new(Rng::with_seed(0), plan, Rc::default());
    world.settle();
    for node in &mut world.nodes {
        node.slowness.micros_per_request = 500;
    }
    world.start(&[], async |host, builder| {
        let redlock = builder.within(ms(3_000)).connect().await.unwrap();
        let call = |number: u64| {
            redlock
                .lock(name_in(&number.to_string(), 0, 2))
                .acquire()
                .map(kind)
        };
        let across = async {
            sleep(ms(12_000)).await;
            let names = [0, 1].map(|partition| name_in("job", partition, 2));
            kind(redlock.lock_all(names).within(ms(5_000)).await)
        };
        let (others, across) = tokio::join!(flood(&host, call), across);
        assert!(others[&("overloaded", true)] > 1_000, "{others:?}");
        assert_eq!(across, "acquired");
    });
    finish(world);
}

#[test]
fn a_burst_that_is_too_large_keeps_no_later_call_out() {
    let _forecast = EarlyForecast::start();
    run(async |_, builder| {
        let redlock = builder.within(ms(5_000)).connect().await.unwrap();
        let calls = burst(&redlock, 20_000, 5_000);
        sleep(ms(2_500)).await;
        assert_eq!(kind(redlock.lock("later").await), "acquired");
        assert!(calls.await.unwrap()["overloaded"] > 15_000);
    });
}

/// The node needs six seconds for a round of renewals, so the later ones time out, and get a long retry (E2).
#[test]
fn a_long_retry_does_not_delay_the_verdict_on_a_silent_node() {
    let mut world = slow_world();
    let hangs_at = world.now + 45_000;
    start(&mut world, async move |host, builder| {
        let redlock = builder.connect().await.unwrap();
        let leases = join_all((0..1_000).map(|number| redlock.lock(number.to_string()).acquire())).await;
        sleep(ms(hangs_at + 1 - host.now())).await;
        assert!(leases.iter().all(|lease| lease.as_ref().unwrap().is_held()));
        assert_eq!(kind(redlock.lock("late").try_acquire().await), "no_quorum");
        sleep(ms(hangs_at + 4_000 - host.now())).await;
        assert!(matches!(redlock.nodes()[0].state, NodeState::Down(_)));
    });
    world.nodes[0].slowness.micros_per_request = 0;
    world.pass(8_000);
    world.nodes[0].slowness.micros_per_request = 6_000;
    world.pass(12_000);
    world.nodes[0].slowness.micros_per_request = 0;
    world.pass(25_000);
    world.nodes[0].is_hung = true;
    finish(world);
}
