//! Slow and silent servers while connections are opened: the user's limits decide, and a timeout names its stage.

use std::time::Duration;

use quorlock::testbed::{TestNode, Testbed};
use quorlock::{NodeConfig, Redlock};
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};

use crate::addresses::network::{one_port, swallow};
use crate::transport::PATIENCE;
use common::forwarder::{Chunk, Forwarder, unchanged};
use common::unguarded;

/// Forwards to `node`, and delays each request that contains `word` by 1.2 s.
async fn slow(node: &TestNode, word: &'static str) -> Forwarder {
    let delay = move |arrived: &mut Vec<u8>| {
        let is_slow = String::from_utf8_lossy(arrived).contains(word);
        let delay = Duration::from_millis(if is_slow { 1_200 } else { 0 });
        Some(Chunk::new(std::mem::take(arrived)).after(sleep(delay)))
    };
    Forwarder::start(node.direct_addr(), move || (delay, unchanged)).await
}

/// Returns a port that accepts connections, and never replies.
async fn silent() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

#[tokio::test]
async fn timeout_names_its_stage() {
    let (_listener, silent) = silent().await;
    let [door] = one_port(["127.0.0.1"]).await;
    let (swallowed, _swallowing) = swallow(door).await;
    let stages = [
        (format!("redis://{swallowed}"), "connecting"),
        (format!("rediss://{silent}"), "waiting for the TLS handshake"),
        (format!("redis://{silent}"), "waiting for the reply"),
    ];
    let checks = stages.map(|(url, stage)| async move {
        let builder = unguarded([url]).connect_timeout(Duration::from_secs(3));
        let error = builder.connect().await.unwrap_err().to_string();
        assert!(error.contains(&format!("timed out while {stage}")), "{error}");
    });
    futures_util::future::join_all(checks).await;
}

#[tokio::test]
async fn slow_sentinel_gets_the_connect_timeout() {
    let testbed = Testbed::builder().nodes(1).sentinels(1).start().await.unwrap();
    let sentinel = &testbed.sentinels()[0];
    let slow = slow(sentinel, "").await;
    let url = testbed.urls()[0].replace(&sentinel.addr().to_string(), &slow.addr().to_string());
    let builder = unguarded([url]).connect_timeout(PATIENCE);
    assert_eq!(builder.registrations().await.unwrap().faults, []);
}

#[tokio::test]
async fn slow_wait_for_replicas_gets_the_request_timeout() {
    let testbed = common::master_with_replica(Testbed::builder()).await;
    let slow = slow(&testbed.nodes()[0], "WAIT").await;
    let node = NodeConfig::from_url(&slow.url()).unwrap();
    let builder = Redlock::builder().node(node.acknowledged_by(1, Duration::from_millis(600)));
    let redlock = builder.node_budget(PATIENCE).connect().await.unwrap();
    for name in ["on a new connection", "on the same connection"] {
        assert!(redlock.lock(name).try_acquire().await.unwrap().is_held());
    }
}

#[tokio::test(start_paused = true)]
async fn ready_waits_as_long_as_the_limits_allow() {
    let (_listener, silent) = silent().await;
    let connect = |timeout| {
        let builder = unguarded([format!("redis://{silent}")]);
        builder.connect_timeout(timeout).connect_lazy().unwrap()
    };
    let limit = Duration::from_secs(40);
    let started = Instant::now();
    connect(limit).ready().await.unwrap_err();
    assert!(started.elapsed() >= limit, "{:?}", started.elapsed());

    let started = Instant::now();
    connect(Duration::from_secs(1))
        .ready_within(limit)
        .await
        .unwrap_err();
    assert!(started.elapsed() >= limit, "{:?}", started.elapsed());
}
