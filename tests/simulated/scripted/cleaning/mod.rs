//! Tests that leftover keys are deleted in the right order, with few requests to a node that is down, and before a shutdown returns.

mod draining;
pub(crate) mod leftovers;
pub(crate) mod own_leftovers;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorlock::simulation::{Action, Fault, Node, Reply, Request};
use quorlock::{AcquireError, Redlock, ReleaseOutcome};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::scripted::nodes::{
    FaultyLine, Plan, ScriptedNode, Server, at_once, ms, redlock, scripted_nodes, yes,
};

fn with_fixed_ttl(ttl: Duration) -> quorlock::RedlockBuilder {
    Redlock::builder().ttl(ttl).guard_window(ttl).watchdog(false)
}

#[tokio::test(start_paused = true)]
async fn down_node_gets_one_deletion_at_a_time() {
    const LEASES: usize = 1_000;
    let away = Arc::new(AtomicBool::new(true));
    let nodes = scripted_nodes(3, {
        let away = away.clone();
        move |node, action| match action {
            Action::Release { .. } if node == 0 && away.load(Ordering::Relaxed) => {
                at_once(Err(Fault::Disconnected {
                    reason: "away".into(),
                }))
            }
            other => at_once(Ok(yes(other))),
        }
    });
    let redlock = redlock(&nodes, with_fixed_ttl(Duration::from_secs(3_600)));
    for number in 0..LEASES {
        drop(redlock.lock(format!("job{number}")).acquire().await.unwrap());
    }
    sleep(Duration::from_secs(60)).await;
    let asked = nodes[0].calls().iter().filter(|call| call.is_release()).count();
    assert!(asked > 30, "only {asked} deletions in a minute");
    assert!(asked < 300, "{asked} deletions in a minute: too many");
    for node in &nodes[1..] {
        let removed = node.calls().iter().filter(|call| call.is_release()).count();
        assert_eq!(removed, LEASES, "deletions on this node waited for another node");
    }
    away.store(false, Ordering::Relaxed);
    let back = Instant::now();
    redlock.shutdown_within(Duration::MAX).await;
    assert!(
        back.elapsed() < Duration::from_secs(2),
        "{:?} after it was back",
        back.elapsed()
    );
    let calls = nodes[0].calls();
    let mut removed: Vec<String> = calls
        .iter()
        .filter(|call| call.is_release())
        .map(|call| call.owner.value())
        .collect();
    removed.sort_unstable();
    removed.dedup();
    assert_eq!(removed.len(), LEASES);
}

/// Deletions are sent at once, but the number in flight to a hung node is limited.
#[tokio::test(start_paused = true)]
async fn deletions_to_a_hung_node_are_limited() {
    const LEASES: usize = 1_000;
    let nodes = scripted_nodes(3, |node, action| match action {
        Action::Release { .. } if node == 0 => Plan::Never,
        other => at_once(Ok(yes(other))),
    });
    let redlock = redlock(&nodes, with_fixed_ttl(Duration::from_secs(3_600)));
    let asked = |node: usize| {
        nodes[node]
            .calls()
            .iter()
            .filter(|call| call.is_release())
            .count()
    };
    for _ in 0..5 {
        let mut leases = Vec::new();
        for number in 0..LEASES {
            leases.push(redlock.lock(format!("job{number}")).acquire().await.unwrap());
        }
        drop(leases);
        assert!(asked(1) > 0, "no deletion was sent at once");
        // After the timeout, one deletion is retried each second.
        sleep(Duration::from_secs(5)).await;
        assert!(asked(0) < 200, "{} deletions sent to a hung node", asked(0));
    }
    assert_eq!([asked(1), asked(2)], [5 * LEASES; 2]);
}

/// More leases are dropped than deletions may be in flight, and each lock has a waiter (W1).
#[tokio::test(start_paused = true)]
async fn waiters_for_dropped_lease_skip_hung_node() {
    const LOCKS: usize = 400;
    let hung = Arc::new(AtomicBool::new(false));
    let servers = Server::several(3, ms(1));
    let way = |(number, server)| {
        let hung = hung.clone();
        FaultyLine::delaying(server, move |_| {
            match number == 0 && hung.load(Ordering::Relaxed) {
                true => Duration::from_secs(100_000),
                false => Duration::ZERO,
            }
        })
    };
    let lines: Vec<_> = servers.iter().enumerate().map(way).collect();
    let redlock = redlock(&lines, with_fixed_ttl(Duration::from_secs(600)));
    let lock = |number: usize| redlock.lock(format!("job{number}")).forever();
    let mut leases = Vec::new();
    for number in 0..LOCKS {
        leases.push(lock(number).acquire().await.unwrap());
    }
    let mut waiting: JoinSet<_> = (0..LOCKS).map(|number| lock(number).acquire()).collect();
    sleep(Duration::from_secs(1)).await;
    hung.store(true, Ordering::Relaxed);
    drop(leases);
    let mut got = Vec::new();
    let all = async {
        while let Some(lease) = waiting.join_next().await {
            got.push(lease.unwrap().unwrap());
        }
    };
    timeout(ms(100), all).await.expect("a waiter was not woken");
    assert_eq!(got.len(), LOCKS);
}

#[tokio::test(start_paused = true)]
async fn shutdown_awaits_attempts_and_grants_no_lease() {
    let nodes = scripted_nodes(3, |_, action| match action {
        Action::Acquire { .. } => Plan::Answer(ms(100), Ok(yes(action))),
        other => at_once(Ok(yes(other))),
    });
    let redlock = redlock(&nodes, Redlock::builder());
    let attempt = tokio::spawn(redlock.lock("job").acquire());
    sleep(ms(10)).await;
    redlock.shutdown_within(Duration::MAX).await;
    for node in &nodes {
        let calls = node.calls();
        assert!(
            calls.last().unwrap().is_release(),
            "the shutdown did not wait for the deletion: {calls:?}"
        );
    }
    assert!(matches!(attempt.await.unwrap(), Err(AcquireError::ShutDown)));
}

/// Returns nodes of which the first answers no acquire.
fn with_a_slow_node(count: usize) -> Vec<Arc<ScriptedNode>> {
    scripted_nodes(count, |node, action| match action {
        Action::Acquire { .. } if node == 0 => Plan::Never,
        _ if node == 0 => at_once(Ok(Reply::Missing)),
        other => at_once(Ok(yes(other))),
    })
}

fn assert_cancelled_before_the_deletion(node: &ScriptedNode) {
    let calls = node.calls();
    assert!(calls[0].is_acquire() && calls[1].is_release(), "{calls:?}");
    assert_eq!(calls[1].open_calls, 0);
}

/// If the acquire were not cancelled first, a connection might resend it after the deletion.
#[tokio::test(start_paused = true)]
async fn acquire_is_cancelled_before_its_deletion() {
    let nodes = with_a_slow_node(1);
    let redlock = redlock(&nodes, Redlock::builder());
    timeout(ms(1), redlock.lock("job").acquire()).await.unwrap_err();
    redlock.shutdown_within(Duration::MAX).await;
    assert_cancelled_before_the_deletion(&nodes[0]);
}

#[tokio::test(start_paused = true)]
async fn slow_acquire_is_cancelled_before_the_release() {
    let nodes = with_a_slow_node(3);
    let redlock = redlock(&nodes, Redlock::builder());
    let lease = redlock.lock("job").acquire().await.unwrap();
    assert_eq!((nodes[0].calls().len(), nodes[0].open_calls()), (1, 1));
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    assert_cancelled_before_the_deletion(&nodes[0]);
}

/// The lease keeps the acquire going, so nothing else ends it.
#[tokio::test(start_paused = true)]
async fn slow_acquire_is_cancelled_at_its_timeout() {
    let nodes = with_a_slow_node(3);
    let redlock = redlock(&nodes, Redlock::builder());
    let request = redlock.lock("job").node_budget(ms(100)).watchdog(false);
    let _lease = request.acquire().await.unwrap();
    sleep(ms(99)).await;
    assert_eq!(nodes[0].open_calls(), 1);
    sleep(ms(2)).await;
    assert_eq!(nodes[0].open_calls(), 0);
}

/// No task awaits the slow node: the answer itself must run the callback that passes the key to the cleanup.
#[tokio::test(start_paused = true)]
async fn deletion_that_fails_after_the_release_has_returned_is_repeated() {
    let mut has_failed = false;
    let nodes = scripted_nodes(3, move |node, action| match action {
        Action::Release { .. } if node == 2 && !std::mem::replace(&mut has_failed, true) => {
            Plan::Answer(ms(10), Err(Fault::Busy))
        }
        other => at_once(Ok(yes(other))),
    });
    let redlock = redlock(&nodes, Redlock::builder());
    let lease = redlock.lock("job").acquire().await.unwrap();
    let deletions = || nodes[2].calls().iter().filter(|call| call.is_release()).count();
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    assert_eq!(deletions(), 1);
    sleep(ms(100)).await;
    assert_eq!(deletions(), 2);
}

/// If one node's `call` panics, the keys on the other nodes are still deleted (A6).
#[tokio::test(start_paused = true)]
async fn panicking_node_leaves_no_keys_on_the_others() {
    let nodes = scripted_nodes(3, |node, action| match action {
        Action::Acquire { .. } if node == 2 => panic!("a user's node panics"),
        other => at_once(Ok(yes(other))),
    });
    let redlock = redlock(&nodes, Redlock::builder());
    let attempt = tokio::spawn(redlock.lock("job").acquire());
    assert!(attempt.await.unwrap_err().is_panic());
    redlock.shutdown_within(Duration::MAX).await;
    for node in &nodes[..2] {
        let calls = node.calls();
        assert!(
            calls[0].is_acquire() && calls.last().unwrap().is_release(),
            "{calls:?}"
        );
    }
}

/// A task polls the future, so its panic does not reach the caller, as the rustdoc of `Node::call` says.
#[tokio::test(start_paused = true)]
async fn a_panic_in_a_nodes_future_counts_as_a_lost_connection() {
    #[derive(Debug)]
    struct Panicking(Arc<str>);

    impl Node for Panicking {
        fn name(&self) -> &Arc<str> {
            &self.0
        }

        fn call(&self, _: Request, _: Duration) -> BoxFuture<'static, Result<Reply, Fault>> {
            Box::pin(async { panic!("a user's node panics") })
        }
    }

    let redlock = redlock(&[Arc::new(Panicking("node".into()))], Redlock::builder());
    let error = redlock.lock("job").try_acquire().await.unwrap_err();
    let answer = &error.votes().unwrap().iter().next().unwrap().answer;
    assert!(
        matches!(answer, Some(Err(Fault::ConnectionLost { .. }))),
        "{error}"
    );
}

/// Each node has one leftover key, and is down until that key has expired. Afterwards, dropped leases must again be deleted at once.
#[tokio::test(start_paused = true)]
async fn deletions_are_immediate_again_after_an_outage() {
    let away = Arc::new(AtomicBool::new(false));
    let nodes = scripted_nodes(3, {
        let (away, mut held) = (away.clone(), false);
        move |_, action| {
            if away.load(Ordering::Relaxed) {
                held = false;
                let reason = "away".into();
                return at_once(Err(Fault::Disconnected { reason }));
            }
            let is_acquire = matches!(action, Action::Acquire { .. });
            let answer = match is_acquire && held {
                true => Reply::Held {
                    remaining: None,
                    holder: None,
                },
                false => yes(action),
            };
            held = is_acquire;
            at_once(Ok(answer))
        }
    });
    let redlock = redlock(&nodes, Redlock::builder().ttl(ms(2_000)).watchdog(false));
    let lease = redlock.lock("before").acquire().await.unwrap();
    away.store(true, Ordering::Relaxed);
    drop(lease);
    sleep(Duration::from_secs(20)).await;
    away.store(false, Ordering::Relaxed);
    sleep(Duration::from_secs(3_600)).await;
    for _ in 0..3 {
        drop(redlock.lock("job").try_acquire().await.unwrap());
    }
}

/// One node has nothing to delete: the acquire was not sent, is still in flight, or found other data.
#[tokio::test(start_paused = true)]
async fn deletion_is_repeated_only_if_the_acquire_may_arrive() {
    // Columns: the connection of the acquire and that of the deletion (0: unknown), and whether the acquire may still arrive.
    for (acquire, release, may_come) in [(1, 1, false), (1, 2, true), (0, 0, true)] {
        for (is_dropped, answer) in [
            (false, Ok(Reply::Missing)),
            (true, Ok(Reply::Missing)),
            (false, Ok(Reply::Foreign)),
            (true, Ok(Reply::Foreign)),
            (false, Err(Fault::WrongType)),
            (true, Err(Fault::WrongType)),
        ] {
            let nodes = scripted_nodes(3, move |node, action| match action {
                Action::Acquire { .. } if node == 2 => Plan::Never,
                Action::Release { .. } if node == 2 => at_once(answer.clone()),
                other => at_once(Ok(yes(other))),
            });
            let connect = |connection| nodes.iter().for_each(|node| node.connect(connection));
            let redlock = redlock(&nodes, Redlock::builder());
            connect(acquire);
            let lease = redlock
                .lock("job")
                .node_budget(ms(3_000))
                .acquire()
                .await
                .unwrap();
            connect(release);
            let given_up = Instant::now();
            match is_dropped {
                true => drop(lease),
                false => assert_eq!(lease.release().await, ReleaseOutcome::Released),
            }
            redlock.shutdown_within(Duration::MAX).await;
            let took = given_up.elapsed();
            let asked = nodes[2].calls().iter().filter(|call| call.is_release()).count();
            assert_eq!(took >= ms(3_000), may_come, "{took:?}");
            assert_eq!(asked > 1, may_come, "{asked}");
        }
    }
}

/// A node replies "missing" to a deletion. Before the client reads that reply, the acquire may have arrived over another connection.
#[tokio::test(start_paused = true)]
async fn delayed_missing_reply_is_not_final() {
    for is_dropped in [false, true] {
        let nodes = scripted_nodes(4, |node, action| match action {
            Action::Acquire { .. } if node == 3 => Plan::Never,
            Action::Release { .. } if node == 3 => Plan::Answer(ms(50), Ok(Reply::Missing)),
            // A quorum answers only when the acquire can no longer arrive.
            Action::Release { .. } if node == 2 => Plan::Answer(ms(500), Ok(yes(action))),
            other => at_once(Ok(yes(other))),
        });
        let redlock = redlock(&nodes, Redlock::builder());
        let request = redlock.lock("job").node_budget(ms(100));
        let lease = request.acquire().await.unwrap();
        match is_dropped {
            true => drop(lease),
            false => assert_eq!(lease.release().await, ReleaseOutcome::Released),
        }
        redlock.shutdown_within(Duration::MAX).await;
        let asked = nodes[3].calls().iter().filter(|call| call.is_release()).count();
        assert_eq!(asked, 2);
    }
}

/// The keys should have expired, but a node's clock may be behind, so one deletion is still sent.
#[tokio::test(start_paused = true)]
async fn expired_key_gets_one_deletion() {
    let nodes = scripted_nodes(3, |_, action| at_once(Ok(yes(action))));
    let redlock = redlock(&nodes, Redlock::builder().watchdog(false));
    let lease = redlock.lock("job").ttl(ms(100)).acquire().await.unwrap();
    sleep(Duration::from_secs(1)).await;
    drop(lease);
    redlock.shutdown_within(Duration::MAX).await;
    for node in &nodes {
        let calls = node.calls();
        assert!(calls.last().unwrap().is_release(), "{calls:?}");
    }
}

#[test]
fn retries_of_a_failed_node_do_not_spin() {
    // If the clean-up task spun, the paused clock would never advance and this test would hang. So another thread enforces a timeout.
    let (done, ended) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        runtime.block_on(async {
            let nodes = scripted_nodes(3, |node, action| match action {
                Action::Release { .. } if node == 0 => Plan::Never,
                other => at_once(Ok(yes(other))),
            });
            let redlock = redlock(
                &nodes,
                Redlock::builder().ttl(Duration::from_secs(10)).watchdog(false),
            );
            for resource in ["one", "two", "three"] {
                drop(redlock.lock(resource).acquire().await.unwrap());
            }
            redlock.shutdown_within(Duration::MAX).await;
        });
        let _ = done.send(());
    });
    ended
        .recv_timeout(Duration::from_secs(30))
        .expect("the clean-up did not end with the TTL");
}

/// Tests in which a connection is replaced while a request is in flight. The request is then resent once (A8).
mod replaced {
    use super::*;

    fn lost() -> Plan {
        Plan::Answer(
            ms(10),
            Err(Fault::ConnectionLost {
                reason: "silent".into(),
            }),
        )
    }

    /// Runs `what`, and replaces the node's connection after 5 ms.
    async fn during<T>(node: &ScriptedNode, connection: u64, what: impl Future<Output = T>) -> T {
        node.connect(connection);
        let replaced = async {
            tokio::time::sleep(ms(5)).await;
            node.connect(connection + 1);
        };
        tokio::join!(what, replaced).0
    }

    #[tokio::test(start_paused = true)]
    async fn resent_acquire_tracks_original() {
        for deleted in [
            Reply::Missing,
            Reply::Foreign,
            Reply::Released { notified: false },
        ] {
            is_reckoned_with(deleted).await;
        }
    }

    async fn is_reckoned_with(deleted: Reply) {
        let mut acquires = 0;
        let node = ScriptedNode::new(0, move |action| match action {
            Action::Acquire { .. } => {
                acquires += 1;
                match acquires {
                    1 => lost(),
                    _ => at_once(Ok(yes(action))),
                }
            }
            _ => at_once(Ok(deleted)),
        });
        let redlock = redlock(std::slice::from_ref(&node), Redlock::builder());
        let lock = redlock.lock("job").node_budget(ms(3_000)).watchdog(false);
        let lease = during(&node, 1, lock.try_acquire()).await.unwrap();
        let calls = node.calls();
        assert!(calls.len() == 2 && calls.iter().all(|call| call.owner == calls[0].owner));
        // Whether or not there was a key, the first copy of the acquire may still arrive.
        let given_up = Instant::now();
        let _ = lease.release().await;
        redlock.shutdown_within(Duration::MAX).await;
        assert!(given_up.elapsed() >= ms(2_900), "{:?}", given_up.elapsed());
    }

    /// The other nodes grant the lock, but their clocks have jumped forward, so the attempt is released.
    #[tokio::test(start_paused = true)]
    async fn release_tracks_original_of_unanswered_resend() {
        let mut first = Some(lost());
        let resent = ScriptedNode::new(2, move |action| match action {
            Action::Acquire { .. } => first.take().unwrap_or(Plan::Never),
            _ => at_once(Ok(yes(action))),
        });
        let slow = |number| ScriptedNode::new(number, |action| Plan::Answer(ms(20), Ok(yes(action))));
        let nodes = [slow(0), slow(1), resent.clone()];
        let redlock = redlock(&nodes, Redlock::builder());
        let step = async {
            tokio::time::sleep(ms(15)).await;
            nodes.iter().for_each(|node| node.put_forward(ms(60_000)));
        };
        drop(tokio::join!(
            during(&resent, 1, redlock.lock("job").try_acquire()),
            step
        ));
        redlock.shutdown_within(Duration::MAX).await;
        // The first deletion has found the key of the second copy. The first copy may set it again.
        let calls = resent.calls();
        let deletions = calls
            .iter()
            .filter(|call| call.is_release() && call.owner == calls[0].owner);
        assert!(deletions.count() > 1);
    }

    #[tokio::test(start_paused = true)]
    async fn resent_release_does_not_report_already_gone() {
        for (second, outcome_is) in [
            (Reply::Missing, "uncertain"),
            (Reply::Released { notified: false }, "released"),
        ] {
            let mut releases = 0;
            let node = ScriptedNode::new(0, move |action| match action {
                Action::Release { .. } => {
                    releases += 1;
                    match releases {
                        1 => lost(),
                        _ => at_once(Ok(second)),
                    }
                }
                _ => at_once(Ok(yes(action))),
            });
            let redlock = redlock(std::slice::from_ref(&node), Redlock::builder());
            node.connect(1);
            let lease = redlock.lock("job").watchdog(false).try_acquire().await.unwrap();
            match during(&node, 1, lease.release()).await {
                ReleaseOutcome::Released => assert_eq!(outcome_is, "released"),
                ReleaseOutcome::Uncertain(_) => assert_eq!(outcome_is, "uncertain"),
                other => panic!("{other:?}"),
            }
            redlock.shutdown_within(Duration::MAX).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn request_is_resent_only_once() {
        let node = ScriptedNode::new(0, |action| match action {
            Action::Acquire { .. } => lost(),
            _ => at_once(Ok(Reply::Missing)),
        });
        let redlock = redlock(std::slice::from_ref(&node), Redlock::builder());
        let lock = redlock.lock("job").watchdog(false);
        let error = during(&node, 1, lock.try_acquire()).await.unwrap_err();
        assert!(error.to_string().contains("silent"), "{error}");
        assert_eq!(node.calls().iter().filter(|call| call.is_acquire()).count(), 2);
    }
}
