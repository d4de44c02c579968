//! A loop that repeats a call lets the runtime's other tasks run, also if the call returns without waiting (T14).

use std::cell::Cell;
use std::future::{poll_fn, ready};
use std::pin::pin;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use futures_util::{FutureExt, StreamExt, stream};
use quorlock::mock::Mock;
use quorlock::{DetachedLease, LeaseHandle, MultiLeaseHandle, Period, Redlock, RunError};
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::coop::has_budget_remaining;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};

use crate::transport::{PATIENCE, connect, eventually, is_up, testbed};

/// More than tokio's cooperative budget of 128.
const REPEATS: u32 = 200;

/// Repeats `call`, and returns whether it has returned [`REPEATS`] times within one poll of its task.
async fn starves<T>(call: impl AsyncFn() -> T) -> bool {
    let returns_in_poll = Cell::new(0);
    let mut repeating = pin!(async {
        // Twice as often, because the first calls may wait.
        for _ in 0..2 * REPEATS {
            drop(call().await);
            returns_in_poll.set(returns_in_poll.get() + 1);
            if returns_in_poll.get() == REPEATS {
                return true;
            }
        }
        false
    });
    let counting = poll_fn(|cx| {
        returns_in_poll.set(0);
        repeating.as_mut().poll(cx)
    });
    // A call that waits has yielded.
    timeout(Duration::from_millis(30), counting).await == Ok(true)
}

/// Returns the text of each call whose loop starves the other tasks.
macro_rules! starving {
    ($($call:expr,)*) => {{
        let mut calls = Vec::new();
        $(if Box::pin(starves(async || $call.await)).await {
            calls.push(stringify!($call));
        })*
        calls
    }};
}

/// A client that holds the locks "a", "b" and "c", and has detached another one.
struct Holder {
    redlock: Redlock,
    lease: LeaseHandle,
    leases: MultiLeaseHandle,
    detached: DetachedLease,
    owners: Option<(quorlock::Lease, quorlock::MultiLease)>,
}

impl Holder {
    async fn new(redlock: Redlock) -> Holder {
        let lease = redlock.lock("a").await.unwrap();
        let leases = redlock.lock_all(["b", "c"]).await.unwrap();
        let detached = redlock.lock("detached").await.unwrap();
        Holder {
            lease: lease.handle(),
            leases: leases.handle(),
            detached: detached.try_detach().unwrap().unwrap(),
            owners: Some((lease, leases)),
            redlock,
        }
    }

    async fn starving_calls(&self) -> Vec<&'static str> {
        let Holder {
            redlock,
            lease,
            leases,
            detached,
            ..
        } = self;
        let day = Duration::from_secs(86_400);
        let today = Period::containing(SystemTime::now(), day).unwrap();
        let work = async |_| Ok::<_, RunError>(());
        let done = quorlock::scheduling::Standing::Done;
        starving! {
            redlock.lock("a"),
            redlock.lock("").acquire(),
            redlock.lock("a").try_acquire(),
            redlock.lock("a").shared().try_acquire(),
            redlock.semaphore("a", 2).try_acquire(),
            redlock.lock_all(["a", "b"]).try_acquire(),
            redlock.scope().lock("a").try_acquire(),
            redlock.lock("free").run(async |_| ()),
            redlock.lock_all(["free", "too"]).run(async |_| ()),
            redlock.lock("a").run_unless_held(async |_| ()),
            redlock.lock("once").run_once(today.into(), work),
            redlock.lock("once").run_once_per(day, work),
            redlock.lock("once").run_once_per(Duration::ZERO, work),
            redlock.lock("a").wait_for_release(),
            redlock.lock("free").wait_for_release(),
            redlock.election("a").campaign(),
            redlock.election("free").lead(async |_| ()),
            redlock.election("a").lead_until(ready(()), async |_| ()),
            redlock.election("a").state(),
            lease.extend(),
            leases.extend(),
            lease.extend_with_ttl(Duration::ZERO),
            leases.extend_with_ttl(Duration::ZERO),
            lease.is_done(today),
            lease.mark_done(today),
            lease.begin(&today.into()),
            lease.finish(&today.into()),
            lease.doubts(&today.into(), SystemTime::now(), done),
            redlock.release_detached(detached),
            redlock.attach(detached),
            redlock.ready(),
            redlock.ready_within(Duration::ZERO),
            redlock.inspect("a"),
            redlock.inspect(""),
            redlock.locks("none").next(),
            redlock.marks("a"),
            redlock.copy_marks(),
            redlock.ask_to_stop("", lease.owner(), Duration::ZERO),
            redlock.break_lock("free", lease.owner()),
            redlock.break_counter(""),
            redlock.break_mark("free", "none"),
            redlock.check_new(),
            redlock.declare_new(),
            redlock.set_guard_window(Duration::ZERO),
            redlock.force_guard_window(Duration::ZERO),
        }
    }
}

#[tokio::test]
async fn no_loop_of_calls_starves_other_tasks() {
    let testbed = testbed(3, false).await;
    let mut drained = Holder::new(connect(&testbed).await).await;
    drop(drained.owners.take());
    let _ = drained.redlock.release_detached(&drained.detached).await;
    drained.redlock.drain(PATIENCE).await.unwrap();
    let holder = Holder::new(connect(&testbed).await).await;
    let in_memory = Holder::new(Mock::new().connect().await.unwrap()).await;
    let scope = holder.redlock.scope();
    let _outer = scope.lock_all(["outer", "too outer"]).await.unwrap();
    let other_calls = starving! {
        Redlock::connect(["no url"]),
        Redlock::connect_url(""),
        Redlock::builder().registrations(),
        scope.lock("outer").run(async |_| ()),
        scope.lock_all(["outer", "too outer"]).run(async |_| ()),
        drained.redlock.drain(PATIENCE),
    };

    let mut found = vec![
        ("other calls", other_calls),
        ("held by this client", holder.starving_calls().await),
        ("on the mock", in_memory.starving_calls().await),
        ("after drain", drained.starving_calls().await),
    ];
    let shutdowns = starving! {
        drained.redlock.shutdown_within(Duration::MAX),
        drained.redlock.shutdown_within(PATIENCE),
    };
    found.push(("shutdowns", shutdowns));
    for (state, dead) in [("without a quorum", 0..2), ("without nodes", 2..3)] {
        for node in dead {
            testbed.nodes()[node].kill().await.unwrap();
            eventually("the node is down", async || !is_up(&holder.redlock, node)).await;
        }
        found.push((state, holder.starving_calls().await));
    }
    found.retain(|(_, calls)| !calls.is_empty());
    assert!(found.is_empty(), "{found:#?}");
}

/// If each call waited for a unit of the budget, a `join_all` would poll all remaining calls again for each 128 that return.
#[tokio::test(start_paused = true)]
async fn a_call_that_has_yielded_spends_no_budget() {
    let redlock = Mock::new().connect().await.unwrap();
    redlock.drain(PATIENCE).await.unwrap();
    let count_polls = async |_| {
        let (mut call, mut polls) = (pin!(redlock.lock("a").try_acquire()), 0);
        let outcome = poll_fn(|cx| {
            polls += 1;
            call.as_mut().poll(cx)
        });
        outcome.await.unwrap_err();
        polls
    };
    let polls = join_all((0..5 * REPEATS).map(count_polls)).await;
    assert_eq!(polls.into_iter().max(), Some(2));
}

/// Outside of a task, tokio wakes a call at once, so the stream polls the call again without returning to `select!`.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_concurrent_stream_of_failing_calls_in_main_yields() {
    let redlock = Mock::new().connect().await.unwrap();
    redlock.drain(PATIENCE).await.unwrap();
    let (returns_in_poll, most) = (Cell::new(0), Cell::new(0));
    let mut calls = pin!(stream::iter(0..50 * REPEATS).for_each_concurrent(4, async |_| {
        redlock.lock("a").try_acquire().await.unwrap_err();
        returns_in_poll.set(returns_in_poll.get() + 1);
        most.set(most.get().max(returns_in_poll.get()));
    }));
    poll_fn(|cx| {
        returns_in_poll.set(0);
        calls.as_mut().poll(cx)
    })
    .await;
    assert!(most.get() < REPEATS, "{most:?}");
}

/// The second calls spend the budget, for which the first calls must not wait without a bound.
#[tokio::test(start_paused = true)]
async fn a_join_of_two_failing_calls_each_takes_linear_time() {
    const FUTURES: u32 = 10_000;
    let redlock = Mock::new().connect().await.unwrap();
    redlock.drain(PATIENCE).await.unwrap();
    let polls = Cell::new(0);
    let two_calls = async |_| {
        for name in ["first", "fallback"] {
            let mut call = pin!(redlock.lock(name).try_acquire());
            let outcome = poll_fn(|cx| {
                polls.set(polls.get() + 1);
                call.as_mut().poll(cx)
            });
            outcome.await.unwrap_err();
        }
    };
    join_all((0..FUTURES).map(two_calls)).await;
    assert!(polls.get() <= 2 * FUTURES * 9, "{polls:?}");
}

#[tokio::test(start_paused = true)]
async fn a_failing_call_returns_beside_a_branch_that_spends_the_whole_budget() {
    let redlock = Mock::new().connect().await.unwrap();
    redlock.drain(PATIENCE).await.unwrap();
    let (sender, mut messages) = unbounded_channel();
    (0..50 * REPEATS).for_each(move |_| sender.send(()).unwrap());
    tokio::select! {
        biased;
        () = async { while messages.recv().await.is_some() {} } => panic!("the call has starved"),
        outcome = redlock.lock("a").try_acquire() => assert!(outcome.is_err()),
    }
}

/// A caller that is cancelled during a yield would lose the lease, or miss the loss.
#[tokio::test(start_paused = true)]
async fn leases_releases_and_losses_spend_no_budget() {
    let mock = Mock::new();
    let redlock = mock.connect().await.unwrap();
    let scope = redlock.scope();
    let _outer = scope.lock("outer").await.unwrap();
    let lost = redlock.lock("lost").await.unwrap();
    mock.lose("lost");
    lost.lost().await;
    yield_now().await;
    for _ in 0..REPEATS {
        let nested = scope.lock("outer").acquire().now_or_never().unwrap().unwrap();
        assert!(nested.release().now_or_never().is_some());
        let nested = scope.lock_all(["outer"]).acquire().now_or_never();
        assert!(nested.unwrap().unwrap().release().now_or_never().is_some());
        assert!(lost.lost().now_or_never().is_some());
        assert!(lost.expiring(PATIENCE).now_or_never().is_some());
    }
    assert!(has_budget_remaining());
}

/// A `select!` would drop the output of the work during a yield.
#[tokio::test(start_paused = true)]
async fn a_nested_run_returns_in_the_poll_that_finishes_its_work() {
    let scope = Mock::new().connect().await.unwrap().scope();
    let _outer = scope.lock("outer").await.unwrap();
    let (finished, mut returned) = (Cell::new(0), 0);
    let work = async || finished.set(finished.get() + 1);
    for _ in 0..REPEATS {
        let one = scope.lock("outer").run(|_| work()).now_or_never();
        let several = scope.lock_all(["outer"]).run(|_| work()).now_or_never();
        returned += one.into_iter().chain(several).count();
    }
    assert!(returned > 0);
    assert_eq!(finished.get(), returned);
}

#[tokio::test(start_paused = true)]
async fn a_call_that_fails_at_once_needs_no_timer_and_no_task() {
    let redlock = Mock::new().connect().await.unwrap();
    redlock.drain(PATIENCE).await.unwrap();
    let began = Instant::now();
    for _ in 0..REPEATS {
        redlock.lock("a").acquire().await.unwrap_err();
    }
    assert_eq!(began.elapsed(), Duration::ZERO);
    let outside_of_tokio = std::thread::spawn(move || {
        for _ in 0..REPEATS {
            redlock.lock("a").acquire().now_or_never().unwrap().unwrap_err();
        }
    });
    outside_of_tokio.join().unwrap();
}
