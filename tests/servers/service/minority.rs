//! Each call, and then a drain, just after two of five nodes have died or hung.

use std::future::{pending, ready};
use std::time::Duration;

use common::{MOMENT, PATIENCE, acquire_on_all, eventually, heartbeats, tell};
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join_all};
use quorlock::testbed::{TestNode, Testbed};
use quorlock::{
    ElectionState, Lease, LockStatus, Occurrence, Redlock, RedlockBuilder, ReleaseOutcome::Released,
    RunError, WaitOutcome,
};
use tokio::runtime::{Builder, Runtime};

/// No key expires during a test, so only deletions can end a drain.
const TTL: Duration = Duration::from_secs(600);
const DAY: Duration = Duration::from_secs(24 * 3600);
const DONE: Result<(), RunError> = Ok(());

type Calls<'a> = Vec<LocalBoxFuture<'a, ()>>;

/// Makes a future of each expression, so that all begin before the client has noticed the fault.
macro_rules! calls {
    ($($call:expr),* $(,)?) => { vec![$(async move { $call }.boxed_local()),*] };
}

fn builder(testbed: &Testbed) -> RedlockBuilder {
    Redlock::builder()
        .urls(testbed.urls())
        .ttl(TTL)
        .guard_window(TTL)
        .connect_timeout(PATIENCE / 2)
}

async fn has_key(node: &TestNode, name: &str) -> bool {
    tell(node, &["EXISTS", &format!("quorlock:{name}")])
        .await
        .as_int()
        == Some(1)
}

async fn hold_everywhere(testbed: &Testbed, redlock: &Redlock, name: &str) -> Lease {
    let lease = acquire_on_all(redlock, name).await;
    for node in testbed.nodes() {
        eventually("the node has the key", async || has_key(node, name).await).await;
    }
    lease
}

fn taking(redlock: &Redlock) -> Calls<'_> {
    calls![
        drop(redlock.lock("acquire").acquire().await.unwrap()),
        drop(redlock.lock("try_acquire").try_acquire().await.unwrap()),
        drop(redlock.lock("shared").shared().await.unwrap()),
        drop(redlock.lock("note").note("text").await.unwrap()),
        drop(redlock.semaphore("permit", 2).await.unwrap()),
        drop(redlock.scope().lock("scope").await.unwrap()),
        redlock.lock("run").run(|_| ready(())).await.unwrap(),
        redlock.lock("run_with").run_with(async |_| ()).await.unwrap(),
        redlock.lock("try_run").try_run(|_| ready(DONE)).await.unwrap(),
        redlock
            .lock("skip")
            .run_unless_held(|_| ready(()))
            .await
            .unwrap()
            .unwrap(),
        redlock
            .lock("try_skip")
            .try_run_unless_held(|_| ready(DONE))
            .await
            .unwrap()
            .unwrap(),
        redlock
            .lock("period")
            .run_once_per(DAY, |_| ready(DONE))
            .await
            .unwrap()
            .unwrap(),
        for expected in [Some(()), None] {
            let event = Occurrence::named("event", DAY).unwrap();
            assert_eq!(
                redlock
                    .lock("once")
                    .run_once(event, |_| ready(DONE))
                    .await
                    .unwrap(),
                expected
            );
        },
        redlock.lock_all(["a", "b"]).run(|_| ready(())).await.unwrap(),
        {
            let leases = redlock.lock_all(["c", "d"]).try_acquire().await.unwrap();
            leases.extend().await.unwrap();
            assert_eq!(leases.release().await, Released);
        },
        assert_eq!(
            redlock
                .election("campaign")
                .campaign()
                .await
                .unwrap()
                .resign()
                .await,
            Released
        ),
        redlock.election("lead").lead(|_| ready(())).await.unwrap(),
        redlock
            .election("until")
            .lead_until(pending::<()>(), |_| ready(()))
            .await
            .unwrap()
            .unwrap(),
    ]
}

/// Another client has the lock "held".
fn reading(redlock: &Redlock) -> Calls<'_> {
    calls![
        assert_eq!(redlock.inspect("held").await.unwrap().status, LockStatus::Held),
        assert_eq!(
            redlock.locks("held").next().await.unwrap().status,
            LockStatus::Held
        ),
        assert!(redlock.lock("held").try_acquire().await.unwrap_err().is_held()),
        assert!(redlock.lock("held").within(MOMENT).await.unwrap_err().is_held()),
        assert!(matches!(
            redlock.lock("free").within(PATIENCE).wait_for_release().await,
            Ok(WaitOutcome::Free)
        )),
        assert_eq!(
            redlock.election("free").state().await.unwrap(),
            ElectionState::Vacant
        ),
        {
            let mut states = redlock.election("free").observe().unwrap();
            states
                .wait_for(|state| *state == ElectionState::Vacant)
                .await
                .unwrap();
        },
        redlock.ready().await.unwrap(),
    ]
}

const EARLIER: [&str; 7] = [
    "extended",
    "released",
    "cancelled",
    "dropped",
    "attached",
    "detached",
    "broken",
];

async fn renewing_and_releasing<'a>(testbed: &Testbed, redlock: &'a Redlock) -> Calls<'a> {
    let leases = join_all(EARLIER.map(|name| hold_everywhere(testbed, redlock, name))).await;
    let [extended, released, cancelled, dropped, attached, detached, broken]: [Lease; 7] =
        leases.try_into().unwrap();
    calls![
        assert!(extended.extend().await.unwrap() > TTL / 2),
        assert_eq!(released.release().await, Released),
        assert!(cancelled.release().now_or_never().is_none()),
        drop(dropped),
        drop(
            redlock
                .attach(&attached.try_detach().unwrap().unwrap())
                .await
                .unwrap()
        ),
        assert_eq!(
            redlock
                .release_detached(&detached.try_detach().unwrap().unwrap())
                .await
                .unwrap(),
            Released
        ),
        assert_eq!(
            redlock.break_lock("broken", broken.owner()).await.unwrap().yes(),
            3
        ),
    ]
}

async fn assert_calls_succeed(fault: impl AsyncFn(&TestNode)) {
    let testbed = Testbed::start(5).await.unwrap();
    let redlock = builder(&testbed).connect().await.unwrap();
    let rival = builder(&testbed).connect().await.unwrap();
    let _held = hold_everywhere(&testbed, &rival, "held").await;
    let mut calls = renewing_and_releasing(&testbed, &redlock).await;
    calls.extend(taking(&redlock));
    calls.extend(reading(&redlock));
    let waiter = tokio::spawn(redlock.lock("held").forever().acquire());

    let (minority, quorum) = testbed.nodes().split_at(2);
    for node in minority {
        fault(node).await;
    }
    join_all(calls).await;
    redlock.drain(PATIENCE).await.unwrap();

    assert_eq!(waiter.await.unwrap().unwrap_err().kind(), "shut_down");
    for node in quorum {
        for name in EARLIER.into_iter().chain(["acquire", "shared", "permit"]) {
            assert!(!has_key(node, name).await, "{name}");
        }
    }
}

#[tokio::test]
async fn each_call_succeeds_after_two_nodes_have_died() {
    assert_calls_succeed(async |node| node.kill().await.unwrap()).await;
}

#[tokio::test]
async fn each_call_succeeds_after_two_nodes_have_hung() {
    assert_calls_succeed(async |node| node.stop().unwrap()).await;
}

#[tokio::test]
async fn a_drain_needs_a_quorum_for_a_cancelled_release() {
    let testbed = Testbed::start(5).await.unwrap();
    let redlock = builder(&testbed).connect().await.unwrap();
    let lease = hold_everywhere(&testbed, &redlock, "job").await;
    testbed.nodes()[..3].iter().for_each(|node| node.stop().unwrap());
    assert!(lease.release().now_or_never().is_none());
    assert!(redlock.drain(15 * MOMENT).await.unwrap_err().resources.is_empty());
    testbed.nodes()[0].resume().unwrap();
    redlock.drain(PATIENCE).await.unwrap();
    assert!(!has_key(&testbed.nodes()[0], "job").await);
}

#[tokio::test]
async fn a_drain_needs_a_quorum_for_a_waiter_that_leaves() {
    let testbed = Testbed::start(3).await.unwrap();
    let redlock = builder(&testbed).connect().await.unwrap();
    let rival = builder(&testbed).connect().await.unwrap();
    let _held = hold_everywhere(&testbed, &rival, "job").await;
    tokio::spawn(redlock.lock("job").forever().acquire());
    eventually("the waiter is queued", async || {
        !rival.inspect("job").await.unwrap().waiters.is_empty()
    })
    .await;
    testbed.nodes()[..2].iter().for_each(|node| node.stop().unwrap());
    assert!(redlock.drain(Duration::ZERO).await.is_err());
}

#[tokio::test]
async fn a_drain_withdraws_the_registration_from_the_living_nodes() {
    let testbed = Testbed::start(3).await.unwrap();
    let redlock = builder(&testbed).connect().await.unwrap();
    let lease = hold_everywhere(&testbed, &redlock, "job").await;
    assert!(has_key(&testbed.nodes()[1], "#views").await);
    testbed.nodes()[0].kill().await.unwrap();
    drop(lease);
    redlock.drain(PATIENCE).await.unwrap();
    eventually("the registration is gone", async || {
        !has_key(&testbed.nodes()[1], "#views").await
    })
    .await;
}

#[test]
fn the_withdrawal_does_not_wait_for_a_heartbeat_to_a_hung_node() {
    let outside = Runtime::new().unwrap();
    let testbed = outside.block_on(Testbed::start(3)).unwrap();
    let living = &testbed.nodes()[1];
    // This runtime ends after the drain, as a program's does.
    Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
        .block_on(async {
            let redlock = builder(&testbed).connect().await.unwrap();
            let lease = hold_everywhere(&testbed, &redlock, "job").await;
            let next_heartbeat = async || {
                let before = heartbeats(living).await;
                eventually("a heartbeat has begun", async || {
                    heartbeats(living).await > before
                })
                .await;
            };
            // A new client's heartbeats wait less for a minority.
            next_heartbeat().await;
            next_heartbeat().await;
            testbed.nodes()[0].stop().unwrap();
            next_heartbeat().await;
            drop(lease);
            redlock.drain(PATIENCE).await.unwrap();
        });
    outside.block_on(eventually("the registration is gone", async || {
        !has_key(living, "#views").await
    }));
}
