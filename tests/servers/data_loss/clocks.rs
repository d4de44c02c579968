//! Nodes with wrong clocks.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorlock::node::Fault;
use quorlock::testbed::{Data, Testbed};
use quorlock::{LockRequest, LossReason};
use tokio::time::timeout;

use crate::data_loss::{LONG, WINDOW, all_up, flush, grant, lease, masters, records, settled, unguarded};
use common::server::{shift, shifted, tampered};
use common::{self, PATIENCE, calls, eventually};

/// A server whose clock can be set while it runs.
struct ShiftedServer {
    testbed: Testbed,
}

impl ShiftedServer {
    async fn start() -> ShiftedServer {
        let testbed = Testbed::builder()
            .nodes(1)
            .arg("appendfsync", "no")
            .server(tampered())
            .start()
            .await
            .unwrap();
        ShiftedServer { testbed }
    }

    /// Starts a server whose clock is wrong from the start. After a step of decades, Redis 8.8 would compute statistics for a long time.
    async fn start_with_shift(seconds: i64) -> ShiftedServer {
        let server = ShiftedServer::start().await;
        let (node, before) = (&server.testbed.nodes()[0], server.time().await.unwrap());
        node.kill().await.unwrap();
        shift(node, seconds * 1_000_000);
        node.restart(Data::Keep).await.unwrap();
        let moved = server.time().await.unwrap() - before;
        assert!((moved - seconds).abs() < 20, "the clock has moved by {moved} s");
        server
    }

    async fn set(&self, seconds: i64) {
        let before = self.time().await.unwrap();
        let node = &self.testbed.nodes()[0];
        let previous = shifted(node) / 1_000_000;
        shift(node, seconds * 1_000_000);
        // Valkey 9.1 reads the clock only now and then.
        eventually("the server's clock has moved", || async {
            let moved = self.time().await.map(|time| time - before);
            moved.is_some_and(|moved| (moved - (seconds - previous)).abs() < 20)
        })
        .await;
    }

    /// Returns the server's time in seconds, if the server answers.
    async fn time(&self) -> Option<i64> {
        let answer = self.testbed.nodes()[0].command(&["EVAL", "return redis.call('TIME')[1]", "0"]);
        Some(answer.await.ok()?.as_str().unwrap().parse().unwrap())
    }
}

/// One of three nodes has a wrong clock. This node is needed while another one is away, and is then flushed.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn tokens_rise_despite_one_wrong_clock() {
    for seconds in [-3_600, 3_600, -30 * 365 * 24 * 3_600] {
        let (good, bad) = (masters(2).await, ShiftedServer::start_with_shift(seconds).await);
        let urls = [good.urls(), bad.testbed.urls()].concat();
        let builder = common::unguarded(urls).guard_window(WINDOW);
        let redlock = builder.connect().await.unwrap();
        let request = redlock.lock("job").within(Duration::from_secs(30));
        let mut tokens = vec![grant(&request).await, grant(&request).await];
        flush(&bad.testbed.nodes()[0]).await;
        tokens.push(grant(&request).await);
        let away = &good.nodes()[0];
        away.kill().await.unwrap();
        for _ in 0..3 {
            tokens.push(grant(&request).await);
            flush(&bad.testbed.nodes()[0]).await;
            tokens.push(grant(&request).await);
        }
        away.restart(Data::Wipe).await.unwrap();
        all_up(&redlock, &good).await;
        tokens.push(grant(&request).await);
        assert!(tokens.is_sorted_by(|one, next| one < next), "{tokens:?}");
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn one_wrong_clock_affects_neither_tokens_nor_rounds() {
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    for seconds in [-3_600, 3_600] {
        let (good, bad) = (masters(2).await, ShiftedServer::start().await);
        bad.set(seconds).await;
        let builder = common::unguarded([bad.testbed.urls(), good.urls()].concat());
        let redlock = builder.connect().await.unwrap();
        all_up(&redlock, &bad.testbed).await;
        settled(&redlock, &good).await;
        let nodes = || bad.testbed.nodes().iter().chain(good.nodes());
        for _ in 0..10 {
            let earliest = now() - Duration::from_secs(1);
            let (lease, token) = lease(&redlock.lock("job").watchdog(false)).await;
            let around = earliest..now() + Duration::from_secs(1);
            assert!(
                around.contains(&Duration::from_micros(token.get())),
                "{token} in {around:?}"
            );
            for node in nodes() {
                eventually("the node's counter is the token", async || {
                    common::cells::get(node, "job").await == token.get()
                })
                .await;
            }
            let _ = lease.release().await;
        }
        for node in nodes() {
            assert_eq!(calls(node, "incrby").await, 0, "a counter was raised");
        }
    }
}

/// A counter goes on from its value while the node's clock is behind it.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn clocks_that_are_set_back_do_not_set_back_counters() {
    let bad = ShiftedServer::start().await;
    bad.set(10).await;
    let redlock = unguarded(&bad.testbed).await;
    let request = redlock.lock("job").within(Duration::from_secs(30));
    let mut tokens = vec![grant(&request).await];
    for seconds in [-3_600, 3_600, -7_200, 7_200] {
        let node = &bad.testbed.nodes()[0];
        let known = records::id(node).await;
        bad.set(seconds).await;
        // A heartbeat closes the connection when it finds the record in the future. A release would then be uncertain.
        if seconds < 0 {
            eventually("the node has a new record", async || {
                records::id(node).await != known
            })
            .await;
        }
        // The first answer shows the client the new time, and the second acquire proposes it.
        tokens.extend([grant(&request).await, grant(&request).await]);
    }
    assert!(tokens.is_sorted_by(|one, next| one < next), "{tokens:?}");
}

/// The node's record is then from the future, but the guard does not last an hour.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn backward_clock_jump_does_not_prolong_guard() {
    // The guard's length is the subject, and the assertion allows a second for the heartbeat period.
    const WINDOW: Duration = Duration::from_secs(3);
    let bad = ShiftedServer::start().await;
    bad.set(3_600).await;
    let builder = || {
        let builder = common::builder().urls(bad.testbed.urls()).guard_window(WINDOW);
        builder.ttl(WINDOW).node_budget(WINDOW / 2)
    };
    let before = builder().connect().await.unwrap();
    grant(&before.lock("job").within(LONG)).await;
    bad.set(0).await;
    let after = builder().connect().await.unwrap();
    let left_out = after.nodes().remove(0).left_out;
    let Some(Fault::Restarted { remaining, .. } | Fault::Replaced { remaining }) = left_out else {
        panic!("{left_out:?}")
    };
    assert!(
        remaining < WINDOW + Duration::from_secs(1),
        "left out for another {remaining:?}"
    );
    grant(&after.lock("job").within(LONG)).await;
    grant(&before.lock("job").within(LONG)).await;
}

/// The same for a client that stays connected.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn backward_jump_while_connected_keeps_guard_length() {
    let bad = ShiftedServer::start().await;
    bad.set(3_600).await;
    let builder = common::builder().urls(bad.testbed.urls()).guard_window(WINDOW);
    let redlock = builder
        .ttl(WINDOW)
        .node_budget(WINDOW / 2)
        .connect()
        .await
        .unwrap();
    grant(&redlock.lock("job").within(LONG)).await;
    bad.set(0).await;
    grant(&redlock.lock("job").within(LONG)).await;
}

/// Acquires and releases until all of these nodes have answered, and their clocks were seen.
async fn look(request: &LockRequest, nodes: &[usize]) {
    let mut unheard = nodes.to_vec();
    let looking = async {
        while !unheard.is_empty() {
            let lease = request.clone().acquire().await.unwrap();
            let heard: Vec<bool> = lease.votes().iter().map(|vote| vote.answer.is_some()).collect();
            let _ = lease.release().await;
            unheard.retain(|node| !heard[*node]);
        }
    };
    timeout(PATIENCE, looking)
        .await
        .expect("a node did not answer in time");
}

/// Keys expire by the nodes' clocks: a lease ends early if two of three clocks are put forward.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn forward_clock_jumps_shorten_leases() {
    let nodes = [
        ShiftedServer::start().await,
        ShiftedServer::start().await,
        ShiftedServer::start().await,
    ];
    let urls = nodes.iter().flat_map(|node| node.testbed.urls());
    let builder = common::unguarded(urls).guard_window(LONG);
    let redlock = builder.connect().await.unwrap();
    let lock = |name: &str| redlock.lock(name).ttl(Duration::from_secs(60)).watchdog(false);
    let lease = lock("job").acquire().await.unwrap();
    let watched = lock("other").watchdog(true).acquire().await.unwrap();
    let (deadline, renewed) = (lease.deadline(), watched.deadline());
    nodes[0].set(20).await;
    look(&lock("a look at the clocks"), &[0]).await;
    assert_eq!(
        lease.deadline(),
        deadline,
        "the deadline moved although two nodes keep the key"
    );
    nodes[1].set(30).await;
    look(&lock("a look at the clocks"), &[0, 1]).await;
    let shortened = deadline - lease.deadline();
    let twenty = Duration::from_secs(20);
    assert!(
        shortened >= twenty && shortened < twenty + Duration::from_secs(5),
        "{shortened:?}"
    );
    assert!(lease.is_held());
    eventually("the lease with a watchdog is renewed", async || {
        watched.deadline() > renewed
    })
    .await;
    nodes[0].set(100).await;
    nodes[1].set(100).await;
    look(&lock("a look at the clocks"), &[0, 1]).await;
    assert!(!lease.is_held());
    let lost = lease.lost().await;
    assert!(
        matches!(lost.reason, LossReason::ClockPutForward { .. }),
        "{lost}"
    );
    // An expired key cannot be renewed.
    let lost = watched.lost().await;
    assert!(
        matches!(
            lost.reason,
            LossReason::ClockPutForward { .. } | LossReason::Gone(_)
        ),
        "{lost}"
    );
}

/// Otherwise the bounds of the clock would part for as long as a client takes no lock, as an exporter never does.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn heartbeats_sample_node_clock() {
    let node = ShiftedServer::start().await;
    let builder = common::unguarded(node.testbed.urls()).guard_window(LONG);
    let redlock = builder.connect().await.unwrap();
    let lease = redlock.lock("job").ttl(LONG).watchdog(false);
    let lease = lease.acquire().await.unwrap();
    let deadline = lease.deadline();
    node.set(20).await;
    eventually("the lease is shortened", async || {
        deadline - lease.deadline() >= Duration::from_secs(20)
    })
    .await;
}
