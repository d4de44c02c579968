//! Single attempts that meet the keys of their own scope (S3). A future that is polled late stands for a task
//! whose thread is slow.

use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, join_all};
use quorlock::{AcquireError, LockRequest};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::scripted::nodes::ms;
use crate::scripted::runs::seeds;
use crate::scripted::waiting::crowd::{ONE_WAY, asked, assert_nothing_left, new_client, scattered, servers};

const ROUND_TRIP: Duration = ms(2 * ONE_WAY);
const DELAY: Duration = ms(500);

/// Sends the call's first attempt, and returns the call.
fn begun<T>(call: impl Future<Output = T> + Send + 'static) -> BoxFuture<'static, T> {
    let mut call = call.boxed();
    assert!((&mut call).now_or_never().is_none());
    call
}

/// Sends the call's first attempt now, and reads the replies only after `DELAY`.
fn slow<T: Send + 'static>(call: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let call = begun(call);
    tokio::spawn(sleep(DELAY).then(|()| call))
}

/// Asserts that a single attempt is told "held", and returns how long that took.
async fn time_to_refusal(request: LockRequest) -> Duration {
    let began = Instant::now();
    let refusal = request.try_acquire().await;
    assert!(matches!(refusal, Err(AcquireError::Held { .. })), "{refusal:?}");
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_single_attempt_shares_the_lock_that_a_slow_task_has_won() {
    let scope = new_client(&servers(3)).scope();
    for request in [scope.lock("tried").within(Duration::ZERO), scope.lock("awaited")] {
        let winner = slow(request.clone().acquire());
        let lease = request.try_acquire().await.unwrap();
        assert_eq!(lease.owner(), winner.await.unwrap().unwrap().owner());
    }
    let winner = slow(scope.lock_all(["a", "b"]).try_acquire());
    let both = scope.lock_all(["b", "c"]).try_acquire().await.unwrap();
    let winner = winner.await.unwrap().unwrap();
    assert_eq!(both.fencing_token("b"), winner.fencing_token("b"));
}

#[tokio::test(start_paused = true)]
async fn a_single_attempt_shares_the_last_permit_that_a_slow_task_has_won() {
    let servers = servers(3);
    let scope = new_client(&servers).scope();
    for round in 0..8 {
        let name = format!("pool-{round}");
        let _other = new_client(&servers).semaphore(&name, 2).await.unwrap();
        let mut winner = scope.semaphore(&name, 2).try_acquire().boxed();
        // The winner may first ask for the permit that is taken.
        loop {
            assert!((&mut winner).now_or_never().is_none());
            sleep(2 * ROUND_TRIP).await;
            match new_client(&servers).semaphore(&name, 2).try_acquire().await {
                Ok(lease) => drop(lease.release().await),
                Err(_) => break,
            }
        }
        let winner = tokio::spawn(sleep(DELAY).then(|()| winner));
        let lease = scope.semaphore(&name, 2).try_acquire().await.unwrap();
        assert_eq!(lease.owner(), winner.await.unwrap().unwrap().owner());
    }
}

#[tokio::test(start_paused = true)]
async fn a_single_attempt_gets_the_lock_of_a_winner_that_is_cancelled_or_done() {
    let servers = servers(3);
    let client = new_client(&servers);
    let scope = client.scope();
    for request in [scope.lock("x"), scope.semaphore("pool", 1)] {
        let cancelled = begun(request.clone().try_acquire());
        tokio::spawn(sleep(DELAY).map(|()| drop(cancelled)));
        drop(request.clone().try_acquire().await.unwrap());

        let done = slow(request.clone().try_acquire().map(|lease| drop(lease.unwrap())));
        drop(request.try_acquire().await.unwrap());
        done.await.unwrap();
    }
    assert_nothing_left(&client, &servers).await;
}

#[tokio::test(start_paused = true)]
async fn tasks_that_hold_the_lock_within_one_poll_all_get_it() {
    const TASKS: usize = 4;
    // One task alone takes longer than the extra time.
    const CALLS: usize = 120;
    let servers = servers(3);
    let scope = new_client(&servers).scope();
    let task = || async {
        for _ in 0..CALLS {
            drop(scope.lock("x").try_acquire().await.unwrap());
        }
    };
    join_all([(); TASKS].map(|()| task())).await;
    assert!(asked(&servers) <= 3 * 3 * TASKS * CALLS, "{}", asked(&servers));
}

#[tokio::test(start_paused = true)]
async fn a_single_attempt_waits_for_no_task_that_another_holder_refuses() {
    let client = new_client(&servers(3));
    // The holder is this client's, but another scope's.
    let (scope, other) = (client.scope(), client.scope());
    let _held = other.lock("x").await.unwrap();
    let _waiter = tokio::spawn(scope.lock("x").forever().acquire());
    let _unpolled = begun(scope.lock("x").try_acquire());
    let times = join_all([(); 20].map(|()| time_to_refusal(scope.lock("x")))).await;
    assert!(times.iter().all(|time| *time < 2 * ROUND_TRIP), "{times:?}");

    let _held = other.semaphore("pool", 1).await.unwrap();
    let _waiter = tokio::spawn(scope.semaphore("pool", 1).forever().acquire());
    let times = join_all([(); 20].map(|()| time_to_refusal(scope.semaphore("pool", 1)))).await;
    assert!(times.iter().all(|time| *time < 2 * ROUND_TRIP), "{times:?}");
}

#[tokio::test(start_paused = true)]
async fn a_single_attempt_does_not_wait_for_a_multi_lock_that_waits_for_another_holder() {
    let servers = servers(3);
    let (scope, other) = (new_client(&servers).scope(), new_client(&servers));
    let b = other.lock("b").await.unwrap();
    let all = tokio::spawn(scope.lock_all(["a", "b", "c"]).acquire());
    sleep(DELAY).await;
    // After a second refusal, the multi-lock keeps its first resources while it waits (C4).
    let c = other.lock("c").await.unwrap();
    drop(b);
    sleep(DELAY).await;
    assert!(time_to_refusal(scope.lock("a")).await < 2 * ROUND_TRIP);
    drop(c);
    assert!(all.await.unwrap().unwrap().is_held());
}

#[tokio::test(start_paused = true)]
async fn keys_that_the_scope_has_left_behind_refuse_a_single_attempt_at_once() {
    let scope = new_client(&servers(3)).scope();
    drop(scope.lock("kept").min_hold(ms(20_000)).await.unwrap());
    let _detached = scope
        .lock("detached")
        .await
        .unwrap()
        .try_detach()
        .unwrap()
        .unwrap();
    for name in ["kept", "detached"] {
        assert!(time_to_refusal(scope.lock(name)).await < 2 * ROUND_TRIP);
    }
}

#[tokio::test(start_paused = true)]
async fn a_winner_that_is_never_polled_delays_its_scope_once() {
    let scope = new_client(&servers(3)).scope();
    let _unpolled = begun(scope.lock("x").try_acquire());
    assert!(time_to_refusal(scope.lock("x")).await < ms(2_500));
    assert!(time_to_refusal(scope.lock("x")).await < 2 * ROUND_TRIP);
}

/// Slow tasks ask for overlapping resources on nodes with random latencies, and hold them for random times.
#[tokio::test(start_paused = true)]
async fn a_scope_without_rivals_grants_every_single_attempt() {
    for seed in seeds(30, 500, 5_000) {
        let servers = scattered(seed, 1_000..=9_000, None);
        let client = new_client(&servers);
        let (scope, mut random) = (client.scope(), fastrand::Rng::with_seed(seed));
        let tasks = [(); 5].map(|()| {
            let names = [&["a"][..], &["b"], &["a", "b"], &["b", "c"]][random.usize(..4)];
            let [start, delay, hold] = [(); 3].map(|()| ms(20 * random.u64(..3)));
            let request = scope.lock_all(names);
            tokio::spawn(async move {
                sleep(start).await;
                let mut call = request.try_acquire().boxed();
                let lease = match (&mut call).now_or_never() {
                    Some(nested) => nested,
                    None => sleep(delay).then(|()| call).await,
                };
                if !hold.is_zero() {
                    sleep(hold).await;
                }
                lease.map(drop)
            })
        });
        for outcome in join_all(tasks).await {
            outcome
                .unwrap()
                .unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        }
        assert_nothing_left(&client, &servers).await;
    }
}
