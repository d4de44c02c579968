//! The checks around a script call: evictions (A10, A11), and a table that the user may no longer declare (F7).

use common::cells::TABLE;
use common::{acquire_on_all, eventually, keys, tell};
use quorlock::AcquireError;
use quorlock::node::Fault;
use quorlock::testbed::{TestNode, Testbed};

use super::{assert_no_lock, first_client, release, stored_counter, token};

async fn evicting(nodes: usize) -> Testbed {
    let builder = Testbed::builder()
        .nodes(nodes)
        .arg("maxmemory-policy", "volatile-ttl");
    builder.start().await.unwrap()
}

/// Evicts every key that has an expiry.
async fn evict(server: &TestNode) {
    tell(server, &["CONFIG", "SET", "maxmemory", "1"]).await;
    eventually("the lock is evicted", async || {
        tell(server, &["EXISTS", "quorlock:job"]).await.as_int() == Some(0)
    })
    .await;
    tell(server, &["CONFIG", "SET", "maxmemory", "0"]).await;
}

#[tokio::test]
async fn reader_after_eviction_is_refused_and_leaves_no_key() {
    let testbed = evicting(1).await;
    let redlock = first_client(&testbed).await;
    let _writer = redlock.lock("job").try_acquire().await.unwrap();
    evict(&testbed.nodes()[0]).await;
    let outcome = redlock.lock("job").shared().try_acquire().await;
    let Err(AcquireError::NoQuorum { votes, .. }) = &outcome else {
        panic!("{outcome:?}");
    };
    let answer = &votes.iter().next().unwrap().answer;
    assert!(matches!(answer, Some(Err(Fault::Evicted { .. }))), "{votes}");
    assert_no_lock(&testbed).await;
}

#[tokio::test]
async fn grant_without_info_does_not_count() {
    let testbed = evicting(1).await;
    let (redlock, server) = (first_client(&testbed).await, &testbed.nodes()[0]);
    tell(server, &["ACL", "SETUSER", "default", "-info"]).await;
    let outcome = redlock.lock("job").shared().try_acquire().await;
    assert!(
        matches!(outcome, Err(AcquireError::NoQuorum { .. })),
        "{outcome:?}"
    );
    eventually("no key is left", async || keys(server).await == 0).await;
}

#[tokio::test]
async fn user_who_loses_the_table_counts_in_keys() {
    let testbed = Testbed::start(1).await.unwrap();
    let (redlock, server) = (first_client(&testbed).await, &testbed.nodes()[0]);
    let user = [
        "ACL",
        "SETUSER",
        "default",
        "resetkeys",
        "~*job*",
        "~*#node",
        "~*#client",
    ];
    tell(server, &[&user[..], &["~*:#views", "~*#set#views"]].concat()).await;
    let refusal = server.command(&["EXISTS", TABLE]).await;
    assert!(format!("{refusal:?}").contains("NOPERM"), "{refusal:?}");
    let lease = acquire_on_all(&redlock, "job").await;
    assert_eq!(stored_counter(server, "job").await, Some(token(&lease)));
    release(lease).await;
}
