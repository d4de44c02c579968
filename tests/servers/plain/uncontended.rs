//! A free lock costs no script and leaves no key. A held one is refused as by the script (A10).

use common::cluster::Cluster;
use common::group::Group;
use common::{calls, eventually, tell};
use futures_util::future::join_all;
use quorlock::testbed::Testbed;
use quorlock::{AcquireError, Redlock};

use super::{
    assert_in_cells, assert_no_lock, first_client, names, next_client, next_token, release, scripts_for,
    stored_counter, token,
};

const LOCKS: usize = 40;

/// Acquires locks one by one, in a batch, and without fencing.
async fn assert_no_script(redlock: &Redlock, testbed: &Testbed) {
    let names = names("free", 2 * LOCKS + 1);
    let mut leases = Vec::new();
    for name in &names[..LOCKS] {
        leases.push(redlock.lock(name).try_acquire().await.unwrap());
    }
    let batch = names[LOCKS..2 * LOCKS]
        .iter()
        .map(async |name| redlock.lock(name).try_acquire().await.unwrap());
    leases.extend(join_all(batch).await);
    assert!(leases.iter().all(|lease| lease.fencing_token().is_some()));
    leases.push(
        redlock
            .lock(&names[2 * LOCKS])
            .fencing(false)
            .try_acquire()
            .await
            .unwrap(),
    );
    for server in testbed.nodes() {
        assert_eq!(scripts_for(server, "free:").await, 0);
    }

    join_all(leases.into_iter().map(release)).await;
    assert_no_lock(testbed).await;
    // The releases show that a script call would have been seen.
    assert_ne!(scripts_for(&testbed.nodes()[0], "free:").await, 0);
}

#[tokio::test]
async fn masters_run_no_script() {
    let testbed = Testbed::start(3).await.unwrap();
    assert_no_script(&first_client(&testbed).await, &testbed).await;
}

#[tokio::test]
async fn sentinel_group_runs_no_script() {
    let group = Group::start(2).await;
    assert_no_script(&first_client(&group.0).await, &group.0).await;
}

#[tokio::test]
async fn cluster_runs_no_script() {
    let cluster = Cluster::start(3, 0).await;
    assert_no_script(&first_client(&cluster.0).await, &cluster.0).await;
}

#[tokio::test]
async fn evicting_node_runs_no_script() {
    let builder = Testbed::builder().nodes(1).arg("maxmemory", "64mb");
    let testbed = builder
        .arg("maxmemory-policy", "allkeys-lru")
        .start()
        .await
        .unwrap();
    let redlock = first_client(&testbed).await;
    let before = calls(&testbed.nodes()[0], "info").await;
    assert_no_script(&redlock, &testbed).await;
    // Each call has read the count of evicted keys (M2).
    assert!(calls(&testbed.nodes()[0], "info").await > before + LOCKS as u64);
}

#[tokio::test]
async fn batch_shares_its_commands() {
    let testbed = Testbed::start(1).await.unwrap();
    let (redlock, server) = (first_client(&testbed).await, &testbed.nodes()[0]);
    let names = names("batch", LOCKS);
    let before = calls(server, "bitfield").await;
    let leases = join_all(
        names
            .iter()
            .map(async |name| redlock.lock(name).try_acquire().await.unwrap()),
    )
    .await;
    let commands = calls(server, "bitfield").await - before;
    assert!((1..LOCKS as u64 / 2).contains(&commands), "{commands}");
    for lease in &leases {
        assert_in_cells(&testbed, lease.resource(), token(lease)).await;
        assert_eq!(stored_counter(server, lease.resource()).await, None);
    }
}

#[tokio::test]
async fn thousands_of_names_leave_as_many_keys_as_one() {
    let testbed = Testbed::start(3).await.unwrap();
    let redlock = first_client(&testbed).await;
    let mut after_one = Vec::new();
    for server in testbed.nodes() {
        tell(server, &["CONFIG", "SET", "slowlog-log-slower-than", "-1"]).await;
        after_one.push(tell(server, &["DBSIZE"]).await);
    }
    // More names than cells.
    for round in 0..50 {
        join_all((0..100).map(async |number| next_token(&redlock, &format!("order:{round}:{number}")).await))
            .await;
    }
    for (server, after_one) in testbed.nodes().iter().zip(after_one) {
        eventually("as many keys as after one name", async || {
            tell(server, &["DBSIZE"]).await == after_one
        })
        .await;
        let size = tell(server, &["STRLEN", common::cells::TABLE]).await;
        assert!(size.as_int().unwrap() <= 32 << 10, "{size:?}");
        assert_eq!(
            tell(server, &["PTTL", common::cells::TABLE]).await.as_int(),
            Some(-1)
        );
    }
}

#[tokio::test]
async fn refusal_names_the_holder() {
    let testbed = Testbed::start(1).await.unwrap();
    let first = first_client(&testbed).await;
    let second = next_client(&testbed).await;
    let lease = first.lock("job").try_acquire().await.unwrap();
    // The first attempt begins with plain commands, and the second goes straight to the script.
    for _ in 0..2 {
        let outcome = second.lock("job").try_acquire().await;
        let Err(AcquireError::Held {
            holder: Some(holder), ..
        }) = outcome
        else {
            panic!("{outcome:?}");
        };
        assert_eq!(Some(holder.client), lease.owner().client());
        assert!(!holder.is_this_client);
    }
    lease.extend().await.unwrap();
    let held = token(&lease);
    release(lease).await;
    assert!(next_token(&second, "job").await > held);
}
