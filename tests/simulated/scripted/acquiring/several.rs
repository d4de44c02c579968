//! Tests of multi-locks, which acquire several resources, all or nothing (C1 to C6).

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{FutureExt, join_all};
use quorlock::simulation::{Action, OwnerToken, Reply};
use quorlock::{AcquireError, Lease, LockRequest, LossReason, MultiLease, Several};
use tokio::time::{Instant, sleep, timeout};

use crate::scripted::nodes::{Plan, Server, ms, redlock, scripted_nodes, seeded, yes};
use crate::scripted::runs::{one_in, reseed, seeds};
use crate::scripted::waiting::crowd::{
    ONE_WAY, assert_nothing_left, is_free, new_client, scattered, servers,
};
use common::polled::polled;

const TTL: Duration = ms(3_000);
/// One round trip, and the resolution of timers.
const ROUND_TRIP: Duration = ms(2 * ONE_WAY + 3);

type Acquiring = Pin<Box<dyn Future<Output = Result<MultiLease, AcquireError>> + Send>>;

async fn hold(servers: &[Arc<Server>], resource: &str) -> Lease {
    new_client(servers).lock(resource).acquire().await.unwrap()
}

/// Polls an acquire, and asserts that it is still waiting.
async fn waits(acquiring: &mut Acquiring, time: Duration) {
    timeout(time, acquiring).await.expect_err("it must wait");
}

/// Makes a multi-lock of `a` and `b` fail twice, so that it holds `a` and waits for `b`. Returns its future, and the holder of `b`.
async fn half_way(
    servers: &[Arc<Server>],
    set: impl FnOnce(LockRequest<Several>) -> LockRequest<Several>,
) -> (Acquiring, Lease) {
    let a = hold(servers, "a").await;
    let mut acquiring = set(new_client(servers).lock_all(["b", "a"]).ttl(TTL))
        .acquire()
        .boxed();
    waits(&mut acquiring, ms(500)).await;
    let b = new_client(servers)
        .lock("b")
        .try_acquire()
        .await
        .expect("a set that waits holds nothing at first");
    drop(a);
    waits(&mut acquiring, ms(500)).await;
    let granted = servers[0].counter("quorlock:a");
    // Ends half way between two renewals.
    waits(&mut acquiring, 3 * TTL).await;
    assert_eq!(
        servers[0].counter("quorlock:a"),
        granted,
        "lost, and acquired again"
    );
    assert!(!is_free(servers, "a").await);
    (acquiring, b)
}

#[tokio::test(start_paused = true)]
async fn free_resources_take_one_round_trip() {
    for count in [1, 2, 8, 64] {
        let (client, began) = (new_client(&servers(5)), Instant::now());
        let lease = client
            .lock_all((0..count).map(|number| number.to_string()))
            .acquire()
            .await
            .unwrap();
        assert!(began.elapsed() <= ROUND_TRIP, "{count}: {:?}", began.elapsed());
        assert_eq!(lease.leases().len(), count);
        assert!(
            lease
                .leases()
                .iter()
                .all(|one| one.owner() == lease.leases()[0].owner())
        );
    }
}

#[tokio::test(start_paused = true)]
async fn multi_lock_holds_keys_only_in_order() {
    let servers = servers(5);
    let b = hold(&servers, "b").await;
    let mut acquiring = new_client(&servers).lock_all(["a", "b"]).acquire().boxed();
    waits(&mut acquiring, ms(500)).await;
    let _a = hold(&servers, "a").await;
    drop(b);
    waits(&mut acquiring, ms(500)).await;
    assert!(is_free(&servers, "b").await);
}

#[tokio::test(start_paused = true)]
async fn waiting_multi_lock_renews_its_leases() {
    let servers = servers(5);
    let (acquiring, b) = half_way(&servers, |set| set).await;
    drop(b);
    let lease = acquiring.await.unwrap();
    timeout(5 * TTL, lease.lost()).await.unwrap_err();
    assert_eq!(servers[0].expired(), 0);
}

#[tokio::test(start_paused = true)]
async fn unpolled_multi_lock_expires_and_starts_over() {
    let servers = servers(5);
    let (acquiring, b) = half_way(&servers, |set| set).await;
    sleep(TTL).await;
    let between = new_client(&servers)
        .lock("a")
        .try_acquire()
        .await
        .unwrap()
        .fencing_token();
    drop(b);
    let lease = acquiring.await.unwrap();
    assert!(lease.is_held() && lease.fencing_token("a") > between);
}

#[tokio::test(start_paused = true)]
async fn ttl_and_hold_limits_count_from_last_attempt() {
    let complete = async |servers: &[Arc<Server>], set: fn(LockRequest<Several>) -> LockRequest<Several>| {
        let (acquiring, b) = half_way(servers, set).await;
        drop(b);
        acquiring.await.unwrap()
    };
    let lease = complete(&servers(5), |set| set.watchdog(false)).await;
    assert!(lease.remaining() > TTL - ms(100), "{lease:?}");

    let lease = complete(&servers(5), |set| set.max_hold(ms(1_000))).await;
    assert!((ms(950)..ms(1_000)).contains(&lease.remaining()), "{lease:?}");
    assert_eq!(lease.lost().await.reason, LossReason::MaxHold);

    let servers = servers(5);
    drop(complete(&servers, |set| set.min_hold(TTL)).await);
    sleep(TTL - ms(100)).await;
    assert_eq!(servers[0].keys(), 2);
}

#[tokio::test(start_paused = true)]
async fn timeout_releases_all_and_names_the_missing_resource() {
    let servers = servers(5);
    let (began, limit) = (Instant::now(), 5 * TTL);
    let (acquiring, _b) = half_way(&servers, |set| set.within(limit)).await;
    assert!(matches!(acquiring.await, Err(AcquireError::Held { resource, .. }) if &*resource == "b"));
    assert!((limit..limit + 3 * ROUND_TRIP).contains(&began.elapsed()));
    sleep(ROUND_TRIP).await;
    assert!(is_free(&servers, "a").await);
}

#[tokio::test(start_paused = true)]
async fn multi_lock_does_not_overtake_a_local_waiter() {
    let client = new_client(&servers(5));
    let first = client.lock_all(["a", "b"]).acquire().await.unwrap();
    let waiter = tokio::spawn(client.lock("b").acquire());
    sleep(ms(100)).await;
    drop(first);
    waits(&mut client.lock_all(["a", "b"]).acquire().boxed(), ms(500)).await;
    assert!(waiter.is_finished());
}

#[tokio::test(start_paused = true)]
async fn multi_lock_gets_resources_that_are_never_free_together() {
    reseed(7);
    let (servers, names) = (servers(3), ["a", "b", "c", "d"]);
    for (number, name) in names.into_iter().chain(names).enumerate() {
        let request = new_client(&servers).lock(name);
        tokio::spawn(async move {
            while request
                .clone()
                .run(|_| sleep(ms(900 + 13 * number as u64)))
                .await
                .is_ok()
            {}
        });
    }
    sleep(ms(500)).await;
    // Five queues, with two others in each.
    let set = new_client(&servers).lock_all(names).within(5 * 2 * ms(1_100));
    assert!(set.acquire().await.unwrap().is_held());
}

#[tokio::test(start_paused = true)]
async fn dining_philosophers_do_not_starve() {
    for seed in seeds(1, 3, 5) {
        let servers = scattered(seed, 500..=8_000, None);
        let dine = async |seat: usize| {
            let forks = new_client(&servers).lock_all([seat.to_string(), ((seat + 1) % 5).to_string()]);
            for _ in 0..10 {
                forks
                    .clone()
                    .within(ms(3_000))
                    .run(|_| sleep(ms(20)))
                    .await
                    .unwrap();
            }
        };
        join_all((0..5).map(dine)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn cancelled_multi_lock_leaves_no_keys() {
    let mut is_chosen = one_in(3, 1);
    for is_kept in [false, true] {
        for polls in (0..).filter(|_| is_chosen()) {
            let servers = scattered(1, 1_000..=9_000, None);
            let (client, other) = (new_client(&servers), new_client(&servers));
            let a = other.lock("a").acquire().await.unwrap();
            let disturb = async {
                sleep(ms(100)).await;
                let b = other.lock("b").acquire().await.unwrap();
                drop(a);
                sleep(ms(200)).await;
                drop(b);
                other.shutdown_within(Duration::MAX).await;
            };
            let acquire = async {
                let mut acquiring = client.lock_all(["a", "b", "c"]).acquire().boxed();
                let is_done = polled(&mut acquiring, polls).await.map(Result::unwrap).is_some();
                let kept = is_kept.then_some(acquiring);
                client.shutdown_within(Duration::MAX).await;
                (is_done, kept)
            };
            let ((is_done, _kept), ()) = tokio::join!(acquire, disturb);
            assert_nothing_left(&client, &servers).await;
            if is_done {
                assert!(polls > 10, "{polls}");
                break;
            }
        }
    }
}

/// A rival that came between two deletions would get only one resource. Both contenders could then be told "held".
#[tokio::test(start_paused = true)]
async fn a_failed_joint_attempt_deletes_its_keys_in_one_call() {
    let held = Reply::Held {
        holder: Some(7.into()),
        remaining: Some(TTL),
    };
    let nodes = scripted_nodes(3, move |node, action| match action {
        Action::Acquire { .. } if node > 0 => Plan::Answer(ms(2), Ok(held)),
        _ => Plan::Answer(ms(1), Ok(yes(action))),
    });
    let redlock = redlock(&nodes, seeded());
    assert!(
        redlock
            .lock_all(["a", "b"])
            .try_acquire()
            .await
            .unwrap_err()
            .is_held()
    );
    let calls = nodes[0].calls();
    let [acquire, _, first, second] = &calls[..] else {
        panic!("{calls:?}")
    };
    assert!(first.is_release() && second.is_release(), "{calls:?}");
    assert!(
        acquire.batch < first.batch && first.batch == second.batch,
        "{calls:?}"
    );
}

/// Gives two of five servers a dead client's key, so that a quorum for the resource needs all other servers.
fn leave_stale_keys(servers: &[Arc<Server>], resource: &str) {
    let key = format!("quorlock:{resource}");
    let owner = OwnerToken::from(7).value();
    for server in &servers[..2] {
        server.with_keyspace(|keyspace| keyspace.execute(&["SET", &key, &owner, "PX", "600000"]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_holder_is_reported_although_only_one_of_its_resources_shows_a_quorum() {
    for (blocked, other) in [("a", "b"), ("b", "a")] {
        let mut servers = servers(5);
        leave_stale_keys(&servers, blocked);
        let _holder = new_client(&servers).lock_all(["a", "b"]).await.unwrap();
        servers[4] = Server::new(4, || ms(100_000));

        let rival = new_client(&servers).lock_all(["a", "b"]);
        let error = rival.try_acquire().await.unwrap_err();
        assert!(
            matches!(&error, AcquireError::Held { resource, .. } if &**resource == other),
            "{error}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn if_no_multi_lock_can_win_one_caller_is_told_to_retry() {
    for seed in seeds(5, 20, 300) {
        for blocked in ["a", "b"] {
            let servers = scattered(seed, 100..=5_000, Some(4));
            leave_stale_keys(&servers, blocked);
            let attempts = (0..3).map(|_| new_client(&servers).lock_all(["a", "b"]).try_acquire());
            let outcomes = join_all(attempts).await;
            let kinds = Vec::from_iter(outcomes.into_iter().map(|outcome| outcome.unwrap_err().kind()));
            assert!(kinds.contains(&"undecided"), "seed {seed}: {kinds:?}");
        }
    }
}
