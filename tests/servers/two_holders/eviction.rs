//! Servers that evict keys when they are full.

use std::time::{Duration, SystemTime};

use quorlock::node::Fault;
use quorlock::testbed::{TestNode, Testbed};
use quorlock::{AcquireError, Period, Redlock};

use crate::two_holders::{short, wide};
use common::forwarder::Forwarder;
use common::log::Log;
use common::{PATIENCE, calls, eventually, info, tell};

pub(crate) async fn evicting() -> Testbed {
    let builder = Testbed::builder().nodes(1).arg("maxmemory", "8mb");
    builder
        .arg("maxmemory-policy", "volatile-ttl")
        // The server chooses among a random sample, which must have all keys.
        .arg("maxmemory-samples", "64")
        .start()
        .await
        .unwrap()
}

/// Another program's cache pushes the keys out that expire first.
pub(crate) async fn fill(node: &TestNode) {
    for number in 0..16 {
        let key = format!("cache:{number}");
        let script = "redis.call('SET', KEYS[1], ('x'):rep(1e6), 'EX', 1e9)";
        tell(node, &["EVAL", script, "1", &key]).await;
    }
    assert_ne!(info(node, "evicted_keys").await, "0");
    assert_eq!(tell(node, &["EXISTS", "quorlock:job"]).await.as_int(), Some(0));
}

async fn assert_left_out(redlock: &Redlock) {
    let outcome = redlock.lock("job").try_acquire().await;
    let Err(AcquireError::NoQuorum { votes, .. }) = &outcome else {
        panic!("{outcome:?}");
    };
    let answer = &votes.iter().next().unwrap().answer;
    assert!(matches!(answer, Some(Err(Fault::Evicted { .. }))), "{votes}");
}

#[tokio::test]
async fn eviction_gives_no_second_holder_and_keeps_mark() {
    let testbed = evicting().await;
    assert_one_holder_and_mark(&testbed.urls(), &testbed.nodes()[0]).await;
}

#[tokio::test]
async fn eviction_under_a_hidden_policy_gives_no_second_holder_and_keeps_mark() {
    let testbed = evicting().await;
    let node = &testbed.nodes()[0];
    let service = Forwarder::hiding_eviction_policy(node.addr()).await;
    assert_one_holder_and_mark(&[service.url()], node).await;
}

/// Most such servers never evict, and their users cannot show the policy to end a warning.
#[tokio::test]
async fn a_hidden_policy_costs_no_lock_and_no_warning_while_nothing_is_evicted() {
    let testbed = Testbed::start(1).await.unwrap();
    let service = Forwarder::hiding_eviction_policy(testbed.nodes()[0].addr()).await;
    let (log, _guard) = Log::start();
    let redlock = wide(&[service.url()]).connect().await.unwrap();
    assert!(redlock.lock("job").within(PATIENCE).await.unwrap().is_held());
    assert_eq!(log.lines("WARN", "evict"), 0, "{}", log.text());
}

async fn assert_one_holder_and_mark(urls: &[String], node: &TestNode) {
    let redlock = wide(urls).connect().await.unwrap();
    let period = Period::containing(SystemTime::now(), Duration::from_secs(365 * 24 * 3_600)).unwrap();
    let first = redlock.lock("job").try_acquire().await.unwrap();
    first.mark_done(period).await.unwrap();
    fill(node).await;
    // Before its next heartbeat, and after a client has stored the count.
    assert_left_out(&redlock).await;
    for _ in 0..2 {
        assert_left_out(&wide(urls).connect().await.unwrap()).await;
    }
    let daring = wide(urls).accept_eviction(true).connect().await.unwrap();
    let second = daring.lock("job").try_acquire().await.unwrap();
    assert!(first.fencing_token() < second.fencing_token());
    assert!(second.is_done(period).await.unwrap());
}

#[tokio::test]
async fn locks_return_when_the_evictions_have_ended() {
    let testbed = evicting().await;
    let node = &testbed.nodes()[0];
    let redlock = short(&testbed.urls()).connect().await.unwrap();
    fill(node).await;
    tell(node, &["CONFIG", "SET", "maxmemory", "64mb"]).await;
    drop(redlock.lock("job").within(PATIENCE).acquire().await.unwrap());
}

#[tokio::test]
async fn non_evicting_node_skips_eviction_check() {
    const GRANTS: u64 = 200;
    let testbed = Testbed::start(1).await.unwrap();
    let redlock = wide(&testbed.urls()).connect().await.unwrap();
    for _ in 0..GRANTS {
        drop(redlock.lock("job").acquire().await.unwrap().release().await);
    }
    assert!(calls(&testbed.nodes()[0], "info").await < GRANTS);
}

#[tokio::test]
async fn evicted_registration_keeps_incarnation() {
    let testbed = evicting().await;
    let node = &testbed.nodes()[0];
    let redlock = short(&testbed.urls())
        .accept_eviction(true)
        .connect()
        .await
        .unwrap();
    let record = tell(node, &["GET", "quorlock:#node"]).await;
    fill(node).await;
    tell(node, &["CONFIG", "SET", "maxmemory", "64mb"]).await;
    let looks = common::heartbeats(node).await;
    eventually("the client has looked again", async || {
        common::heartbeats(node).await > looks + 2
    })
    .await;
    assert_eq!(tell(node, &["GET", "quorlock:#node"]).await, record);
    drop(redlock.lock("job").within(PATIENCE).acquire().await.unwrap());
}
