//! Names that lead from one server to another while the first one lives on.

use std::time::Duration;

use quorlock::testbed::{TestNode, Testbed};
use quorlock::{Redlock, ReleaseOutcome};
use tokio::time::sleep;

use crate::addresses::network::{builder, lead, one_port, open};
use crate::addresses::with_own_hosts;
use common::log::Log;
use common::{MOMENT, eventually, unguarded};

const HOUR: Duration = Duration::from_secs(3_600);

with_own_hosts![
    node_follows_dns_change,
    waiters_move_with_their_node,
    name_resolving_to_no_node_is_harmless,
];

/// Returns the ids of a server's connections, without the one that asks.
async fn connections(node: &TestNode) -> Vec<String> {
    let list = node.command(&["CLIENT", "LIST"]).await.unwrap();
    let lines = list.as_str().unwrap().lines();
    let ours = lines.filter(|line| !line.contains("cmd=client"));
    ours.map(|line| line.split(' ').next().unwrap().to_owned())
        .collect()
}

async fn listeners(node: &TestNode) -> usize {
    let list = node.command(&["CLIENT", "LIST", "TYPE", "PUBSUB"]).await.unwrap();
    list.as_str()
        .unwrap()
        .lines()
        .filter(|line| !line.is_empty())
        .count()
}

/// Acquires and releases a lock. Returns whether the node had its key; `false` also while the connection is being replaced.
async fn is_taken_on(redlock: &Redlock, node: &TestNode, name: &str) -> bool {
    let Ok(lease) = redlock.lock(name).try_acquire().await else {
        return false;
    };
    let key = format!("quorlock:{name}");
    let there = node.command(&["EXISTS", &key]).await.unwrap().as_int() == Some(1);
    lease.release().await == ReleaseOutcome::Released && there
}

/// Counts the lines with all of these words.
fn lines(log: &Log, words: &[&str]) -> usize {
    let text = log.text();
    let matching = text
        .lines()
        .filter(|line| words.iter().all(|word| line.contains(word)));
    matching.count()
}

async fn node_follows_dns_change() {
    let (log, _guard) = Log::start();
    let testbed = Testbed::start(2).await.unwrap();
    let [a, b] = testbed.nodes() else { unreachable!() };
    let [at_a, at_b] = one_port(["127.0.0.2", "127.0.0.3"]).await;
    let (at_a, at_b) = (open(at_a, a), open(at_b, b));
    lead("moves.test", &[at_a]);
    let builder = builder(format!("redis://moves.test:{}", at_a.port()));
    // With a short request timeout, a slow answer would have the connection replaced before the name is followed.
    let builder = builder.ttl(Duration::from_secs(3));
    let redlock = builder
        .node_budget(Duration::from_secs(2))
        .connect()
        .await
        .unwrap();
    assert!(is_taken_on(&redlock, a, "before").await);

    lead("moves.test", &[at_b]);
    eventually("locks are taken on the other server", async || {
        is_taken_on(&redlock, b, "after").await
    })
    .await;
    eventually("the connection to the first is closed", async || {
        connections(a).await.is_empty()
    })
    .await;
    let (from, to) = (format!("from={at_a}"), format!("to={at_b}"));
    assert_eq!(lines(&log, &["INFO", "node moved", &from, &to]), 1);

    // An additional address changes nothing.
    lead("moves.test", &[at_a, at_b]);
    let before = connections(b).await;
    sleep(5 * MOMENT).await;
    assert_eq!(connections(b).await, before);
}

async fn waiters_move_with_their_node() {
    let testbed = Testbed::start(2).await.unwrap();
    let [a, b] = testbed.nodes() else { unreachable!() };
    let [at_a, at_b] = one_port(["127.0.0.2", "127.0.0.3"]).await;
    let (at_a, at_b) = (open(at_a, a), open(at_b, b));
    let builder = || builder(format!("redis://waits.test:{}", at_a.port()));
    lead("waits.test", &[at_b]);
    let on_b = builder().guard_window(HOUR).connect().await.unwrap();
    let held = on_b
        .lock("job")
        .ttl(HOUR)
        .watchdog(false)
        .acquire()
        .await
        .unwrap();
    // A holder that stayed would follow the name, too. It would also reconnect when the waiter gives its server a new incarnation.
    let held = held.try_detach().unwrap().unwrap();
    drop(on_b);
    eventually("the holder has left", async || connections(b).await.is_empty()).await;
    let on_a = unguarded([a.url()]).connect().await.unwrap();
    // A watchdog would subscribe, too.
    let _held = on_a
        .lock("job")
        .ttl(HOUR)
        .watchdog(false)
        .acquire()
        .await
        .unwrap();
    lead("waits.test", &[at_a]);
    let patient = builder()
        .ttl(Duration::from_secs(3))
        .node_budget(Duration::from_secs(2));
    let redlock = patient.connect().await.unwrap();
    let waiting = tokio::spawn(redlock.lock("job").forever().acquire());
    eventually("the waiter has subscribed", async || listeners(a).await == 1).await;

    lead("waits.test", &[at_b]);
    eventually("the waiter follows to the other server", async || {
        listeners(a).await == 0 && listeners(b).await == 1
    })
    .await;
    let releaser = builder().guard_window(HOUR).connect().await.unwrap();
    let outcome = releaser.release_detached(&held).await.unwrap();
    assert_eq!(outcome, ReleaseOutcome::Released);
    let lease = waiting.await.unwrap().unwrap();
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
}

async fn name_resolving_to_no_node_is_harmless() {
    let (log, _guard) = Log::start();
    let testbed = Testbed::start(2).await.unwrap();
    let [a, b] = testbed.nodes() else { unreachable!() };
    let [at_a, at_b, closed] = one_port(["127.0.0.2", "127.0.0.3", "127.0.0.4"]).await;
    let (at_a, at_b) = (open(at_a, a), open(at_b, b));
    let closed = closed.local_addr().unwrap();
    lead("nowhere.test", &[at_a]);
    let builder = builder(format!("redis://nowhere.test:{}", at_a.port()));
    // So long that a slow machine renews and extends in time.
    let redlock = builder.ttl(Duration::from_secs(3)).connect().await.unwrap();
    let lock = redlock.lock("job").node_budget(Duration::from_secs(2));
    let lease = lock.acquire().await.unwrap();
    let before = connections(a).await;

    lead("nowhere.test", &[]);
    eventually("the name has no address", async || {
        lines(&log, &["DEBUG", "cannot resolve nowhere.test", "kept"]) == 1
    })
    .await;
    lead("nowhere.test", &[closed]);
    eventually("the other address refuses", async || {
        lines(&log, &["INFO", "Connection refused", "kept"]) == 1
    })
    .await;
    let port = a.direct_addr().port().to_string();
    b.command(&["REPLICAOF", "127.0.0.1", &port]).await.unwrap();
    lead("nowhere.test", &[at_b]);
    eventually("the other server is a replica", async || {
        lines(&log, &["INFO", "replica", "kept"]) == 1
    })
    .await;
    // The replica has a connection in addition.
    let after = connections(a).await;
    assert!(
        before.iter().all(|connection| after.contains(connection)),
        "{before:?} {after:?}"
    );
    assert!(lease.extend().await.is_ok());
    assert_eq!(lease.release().await, ReleaseOutcome::Released);
    assert_eq!(lines(&log, &["node out of reach"]), 0);
}
