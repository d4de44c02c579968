//! One master whose votes count once its replica has them (R6).

use std::time::Duration;

use quorlock::cli::FaultExt;
use quorlock::node::Fault;
use quorlock::testbed::{TestNode, Testbed};
use quorlock::{ConfigError, ConnectError, ExtendError, NodeConfig, Redlock, ReleaseOutcome};

use crate::transport::{PATIENCE, eventually, keys, only_fault};
use common::MOMENT;

/// Returns a master and its replica.
async fn pair() -> Testbed {
    common::master_with_replica(Testbed::builder().proxies(true)).await
}

async fn shows(node: &TestNode, line: &str) {
    eventually(line, async || {
        node.command(&["INFO"])
            .await
            .unwrap()
            .as_str()
            .unwrap()
            .contains(line)
    })
    .await;
}

fn config(node: &TestNode) -> NodeConfig {
    NodeConfig::from_url(&node.url()).unwrap()
}

async fn connect(node: NodeConfig) -> Redlock {
    let builder = Redlock::builder().node(node).node_budget(PATIENCE);
    builder.connect_timeout(PATIENCE).connect().await.unwrap()
}

#[tokio::test]
async fn only_votes_wait_for_replica() {
    let testbed = pair().await;
    let [master, replica] = testbed.nodes() else {
        unreachable!()
    };
    let redlock = connect(config(master).acknowledged_by(1, PATIENCE)).await;
    let earlier = redlock.lock("earlier").acquire().await.unwrap();
    assert_eq!(
        keys(replica).await,
        2,
        "the lock, and the key that was waited for"
    );
    replica.stop().unwrap();
    let waiting = tokio::spawn(redlock.lock("job").try_acquire());
    shows(master, "blocked_clients:1").await;
    assert_eq!(earlier.release().await, ReleaseOutcome::Released);
    assert!(!waiting.is_finished());
    replica.resume().unwrap();
    assert!(waiting.await.unwrap().unwrap().is_held());
}

#[tokio::test]
async fn superseded_master_grants_and_renews_nothing() {
    let testbed = pair().await;
    let [master, replica] = testbed.nodes() else {
        unreachable!()
    };
    let redlock = connect(config(master).acknowledged_by(1, 5 * MOMENT)).await;
    let lease = redlock.lock("job").forever().acquire().await.unwrap();
    replica.command(&["REPLICAOF", "NO", "ONE"]).await.unwrap();
    assert!(matches!(lease.extend().await, Err(ExtendError::NoQuorum { .. })));
    let refused = redlock.lock("other").try_acquire().await.unwrap_err();
    assert!(
        matches!(only_fault(&refused), Fault::NotReplicated { .. }),
        "{refused}"
    );
    redlock.shutdown_within(Duration::MAX).await;
    assert_eq!(
        master
            .command(&["EXISTS", "quorlock:other"])
            .await
            .unwrap()
            .as_int(),
        Some(0)
    );
}

#[tokio::test]
async fn replicated_lease_survives_fail_over_if_the_old_master_returns_at_once() {
    let testbed = pair().await;
    let [master, replica] = testbed.nodes() else {
        unreachable!()
    };
    let node = config(master).acknowledged_by(1, PATIENCE);
    let (holder, other) = (connect(node.clone()).await, connect(node).await);
    let lease = holder.lock("job").acquire().await.unwrap();
    // The two change their roles, and the address follows the master.
    replica.command(&["REPLICAOF", "NO", "ONE"]).await.unwrap();
    let port = replica.direct_addr().port().to_string();
    master.command(&["REPLICAOF", "127.0.0.1", &port]).await.unwrap();
    master.proxy().unwrap().lead_to(replica.direct_addr());
    eventually("the new master renews the lease", async || {
        other.lock("job").try_acquire().await.unwrap_err();
        lease.extend().await.is_ok()
    })
    .await;
    eventually("the restart guard refuses new locks", async || {
        let refused = other.lock("other").try_acquire().await.unwrap_err();
        only_fault(&refused).gives_locks_in().is_some()
    })
    .await;
}

/// The client never lowers the number by itself, because a master that is cut off has lost its replica, too.
#[tokio::test]
async fn after_a_fail_over_nothing_is_renewed_or_granted_until_the_new_master_has_a_replica() {
    let testbed = pair().await;
    let [master, replica] = testbed.nodes() else {
        unreachable!()
    };
    let node = config(master).acknowledged_by(1, 5 * MOMENT);
    let builder = Redlock::builder().node(node).node_budget(PATIENCE);
    let builder = builder.restart_guard(false).connect_timeout(PATIENCE);
    let redlock = builder.connect().await.unwrap();
    let lease = redlock.lock("job").forever().acquire().await.unwrap();
    // The old master refuses clients, and follows nobody.
    replica.command(&["REPLICAOF", "NO", "ONE"]).await.unwrap();
    master.proxy().unwrap().lead_to(replica.direct_addr());
    master.command(&["REPLICAOF", "127.0.0.1", "0"]).await.unwrap();
    eventually("the new master lacks a replica", async || {
        assert!(lease.extend().await.is_err());
        let refused = redlock.lock("other").try_acquire().await.unwrap_err();
        matches!(only_fault(&refused), Fault::NotReplicated { .. })
    })
    .await;

    let port = replica.direct_addr().port().to_string();
    master.command(&["REPLICAOF", "127.0.0.1", &port]).await.unwrap();
    eventually("locks are granted again", async || {
        redlock.lock("other").try_acquire().await.is_ok()
    })
    .await;
}

#[tokio::test]
async fn replicas_of_another_server_do_not_count() {
    let (lone, other) = (crate::transport::testbed(1, true).await, pair().await);
    let node = &lone.nodes()[0];
    let redlock = connect(config(node).acknowledged_by(1, PATIENCE)).await;
    // Only new connections go there.
    node.proxy().unwrap().lead_to(other.nodes()[0].direct_addr());
    let refused = redlock.lock("job").try_acquire().await.unwrap_err().to_string();
    assert!(refused.contains("another server"), "{refused}");
}

#[tokio::test]
async fn dead_connection_delays_no_later_vote() {
    let testbed = pair().await;
    let master = &testbed.nodes()[0];
    let redlock = connect(config(master).acknowledged_by(1, Duration::from_secs(3_600))).await;
    let _lease = redlock.lock("earlier").watchdog(false).acquire().await.unwrap();
    master.proxy().unwrap().strand();
    let later = redlock.lock("later").node_budget(20 * MOMENT).within(PATIENCE);
    assert!(later.acquire().await.unwrap().is_held());
}

#[tokio::test]
async fn cancelled_acquire_ends_its_wait_and_leaves_no_key() {
    let testbed = pair().await;
    let [master, replica] = testbed.nodes() else {
        unreachable!()
    };
    // Neither the key nor the `WAIT` ends by itself during the test.
    let hour = Duration::from_secs(3_600);
    let node = config(master).acknowledged_by(1, hour);
    let builder = Redlock::builder().node(node).ttl(hour).guard_window(hour);
    let builder = builder.node_budget(PATIENCE);
    let redlock = builder.connect_timeout(PATIENCE).connect().await.unwrap();
    let has_key = async || common::tell(master, &["EXISTS", "quorlock:job"]).await.as_int() == Some(1);
    replica.stop().unwrap();
    let waiting = tokio::spawn(redlock.lock("job").try_acquire());
    shows(master, "blocked_clients:1").await;
    assert!(has_key().await);
    waiting.abort();
    shows(master, "blocked_clients:0").await;
    eventually("the key is deleted", async || !has_key().await).await;
    replica.resume().unwrap();
    assert!(redlock.lock("job").try_acquire().await.unwrap().is_held());
}

#[tokio::test]
async fn reservation_does_not_wait_for_replica() {
    let testbed = pair().await;
    let master = &testbed.nodes()[0];
    let readers = connect(config(master)).await;
    let writers = connect(config(master).acknowledged_by(1, PATIENCE)).await;
    let _reader = readers.lock("job").shared().acquire().await.unwrap();
    let writer = tokio::spawn(writers.lock("job").forever().acquire());
    eventually("the reservation keeps new readers out", async || {
        let refusal = readers.lock("job").shared().try_acquire().await.err();
        refusal.is_some_and(|refusal| refusal.to_string().contains("a writer waits"))
    })
    .await;
    // Votes are confirmed in order, so a `WAIT` for the reservation would precede this lock's.
    let _other = writers.lock("other").watchdog(false).try_acquire().await.unwrap();
    assert_eq!(common::calls(master, "wait").await, 1);
    writer.abort();
}

/// The trial `matrix` has servers of both kinds.
#[tokio::test]
async fn waitaof_is_used_or_reported_missing() {
    let testbed = pair().await;
    let [master, replica] = testbed.nodes() else {
        unreachable!()
    };
    let acquire = async |within| {
        connect(config(master).persisted_by(1, within))
            .await
            .lock(format!("{within:?}"))
            .try_acquire()
            .await
    };
    if common::ask::<(i64, i64)>(&master.url(), &[b"WAITAOF", b"0", b"0", b"1"])
        .await
        .is_err()
    {
        let refused = acquire(PATIENCE).await.unwrap_err().to_string();
        return assert!(
            refused.contains("unknown command") && refused.contains("WAITAOF"),
            "{refused}"
        );
    }
    assert!(acquire(PATIENCE).await.unwrap().is_held());
    replica
        .command(&["CONFIG", "SET", "appendonly", "no"])
        .await
        .unwrap();
    assert!(matches!(
        only_fault(&acquire(MOMENT).await.unwrap_err()),
        Fault::NotReplicated { .. }
    ));
}

#[tokio::test]
async fn an_acknowledgement_out_of_bounds_is_refused() {
    for (replicas, within) in [(0, MOMENT), (1, Duration::from_micros(999)), (1, Duration::MAX)] {
        let node = NodeConfig::from_url("redis+unix:///nowhere")
            .unwrap()
            .acknowledged_by(replicas, within);
        let refused = Redlock::builder().node(node).connect().await;
        assert!(matches!(
            refused,
            Err(ConnectError::Config(ConfigError::Acknowledgement { .. }))
        ));
    }
}

#[tokio::test]
async fn permit_with_different_limit_waits_for_replica() {
    let testbed = pair().await;
    let [master, replica] = testbed.nodes() else {
        unreachable!()
    };
    let redlock = connect(config(master).acknowledged_by(1, 5 * MOMENT)).await;
    let _first = redlock.semaphore("pool", 2).forever().acquire().await.unwrap();
    replica.command(&["REPLICAOF", "NO", "ONE"]).await.unwrap();
    let refused = redlock.semaphore("pool", 3).try_acquire().await.unwrap_err();
    assert!(
        matches!(only_fault(&refused), Fault::NotReplicated { .. }),
        "{refused}"
    );
}
