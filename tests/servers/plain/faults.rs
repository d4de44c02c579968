//! Plain commands that fail, or whose checks fail, end in a clear error or a right grant. They leave no key behind (A10, A11).

use common::cells::TABLE;
use common::{eventually, info, keys, set_up, tell};
use quorlock::node::Fault;
use quorlock::testbed::{TestNode, Testbed};
use quorlock::{AcquireError, Lease, Redlock};

use super::{
    assert_no_lock, client, counter_key, first_client, logged, next_client, next_token, release, scripts_for,
    stored_counter, token,
};

/// Returns the fault of the only node.
fn fault_of(outcome: Result<Lease, AcquireError>) -> Fault {
    let Err(AcquireError::NoQuorum { votes, .. }) = &outcome else {
        panic!("{outcome:?}");
    };
    let answer = votes.iter().next().unwrap().answer.clone();
    answer.expect("an answer").expect_err("a fault")
}

async fn fault(redlock: &Redlock, name: &str) -> Fault {
    fault_of(redlock.lock(name).try_acquire().await)
}

async fn spoil_table(server: &TestNode) {
    tell(server, &["DEL", TABLE]).await;
    tell(server, &["RPUSH", TABLE, "data"]).await;
}

#[tokio::test]
async fn full_node_is_reported() {
    let testbed = Testbed::start(1).await.unwrap();
    let (redlock, server) = (first_client(&testbed).await, &testbed.nodes()[0]);
    let before = next_token(&redlock, "job").await;
    tell(server, &["CONFIG", "SET", "maxmemory", "1"]).await;
    assert_eq!(fault(&redlock, "job").await, Fault::OutOfMemory);
    assert_eq!(keys(server).await, 0);
    tell(server, &["CONFIG", "SET", "maxmemory", "0"]).await;
    assert!(next_token(&redlock, "job").await > before);
}

/// The limit is reached by the locks themselves, so it may fall between a `SET` and its `BITFIELD`.
#[tokio::test]
async fn node_that_fills_up_keeps_only_granted_keys() {
    let testbed = Testbed::start(1).await.unwrap();
    let (redlock, server) = (first_client(&testbed).await, &testbed.nodes()[0]);
    tell(server, &["CONFIG", "SET", "slowlog-log-slower-than", "-1"]).await;
    let used: u64 = info(server, "used_memory").await.parse().unwrap();
    tell(
        server,
        &["CONFIG", "SET", "maxmemory", &(used + 200_000).to_string()],
    )
    .await;
    let mut leases = Vec::new();
    let refusal = loop {
        match redlock
            .lock(format!("{:01000}", leases.len()))
            .try_acquire()
            .await
        {
            Ok(lease) => leases.push(lease),
            refusal => break refusal,
        }
    };
    assert_eq!(fault_of(refusal), Fault::OutOfMemory);
    eventually("only the leases have keys", async || {
        keys(server).await == leases.len() as i64
    })
    .await;
    for lease in leases {
        release(lease).await;
    }
    assert_no_lock(&testbed).await;
}

#[tokio::test]
async fn table_of_wrong_type_is_named_and_kept() {
    let testbed = Testbed::start(1).await.unwrap();
    let (redlock, server) = (first_client(&testbed).await, &testbed.nodes()[0]);
    let before = next_token(&redlock, "job").await;
    spoil_table(server).await;
    let later = client(testbed.urls()).connect().await.unwrap();
    for redlock in [&redlock, &later] {
        let fault = fault(redlock, "job").await;
        assert!(fault.to_string().contains(TABLE), "{fault}");
        assert_eq!(keys(server).await, 0);
        release(
            redlock
                .lock("unfenced")
                .fencing(false)
                .try_acquire()
                .await
                .unwrap(),
        )
        .await;
    }
    assert_eq!(tell(server, &["LPOP", TABLE]).await.as_str(), Some("data"));
    assert!(next_token(&redlock, "job").await > before);
}

#[tokio::test]
async fn minority_with_table_of_wrong_type_keeps_no_key() {
    let testbed = Testbed::start(3).await.unwrap();
    let (redlock, spoilt) = (first_client(&testbed).await, &testbed.nodes()[0]);
    spoil_table(spoilt).await;
    let lease = redlock.lock("job").try_acquire().await.unwrap();
    assert_void_key_goes(spoilt, "job").await;
    lease.extend().await.unwrap();
    release(lease).await;
    assert_no_lock(&testbed).await;
}

#[tokio::test]
async fn flushed_script_still_releases() {
    let testbed = Testbed::start(3).await.unwrap();
    let redlock = first_client(&testbed).await;
    let lease = redlock.lock("job").try_acquire().await.unwrap();
    let first = token(&lease);
    for server in testbed.nodes() {
        tell(server, &["SCRIPT", "FLUSH"]).await;
    }
    release(lease).await;
    assert_no_lock(&testbed).await;
    assert!(next_token(&redlock, "job").await > first);
}

/// The deletion of the void key and the repeated acquire are both resent, and must keep their order.
#[tokio::test]
async fn flushed_script_still_repeats_void_acquire() {
    let testbed = Testbed::start(1).await.unwrap();
    let (redlock, server) = (first_client(&testbed).await, &testbed.nodes()[0]);
    tell(server, &["SET", &counter_key("job"), "7"]).await;
    tell(server, &["SCRIPT", "FLUSH"]).await;
    let lease = redlock.lock("job").try_acquire().await.unwrap();
    assert_eq!(stored_counter(server, "job").await, Some(token(&lease)));
    lease.extend().await.unwrap();
    release(lease).await;
    assert_eq!(keys(server).await, 0);
}

/// Waits for the script call that follows a void `SET`, and asserts that it has left no key.
async fn assert_void_key_goes(server: &TestNode, name: &str) {
    eventually("the script has run", async || scripts_for(server, name).await > 0).await;
    assert_eq!(keys(server).await, 0);
}

/// Empties the first node, and tries to acquire before the client has noticed.
async fn acquire_on_other_incarnation(nodes: usize) -> (Testbed, Redlock, Result<Lease, AcquireError>) {
    set_up("no heartbeat has come before the acquire", async || {
        let testbed = Testbed::start(nodes).await.unwrap();
        let (redlock, emptied) = (first_client(&testbed).await, &testbed.nodes()[0]);
        tell(emptied, &["FLUSHALL"]).await;
        if nodes > 1 {
            // Keeps the client from reconnecting. A renewal would then rightly repair the key (E4).
            tell(emptied, &["ACL", "SETUSER", "default", "-info"]).await;
        }
        let outcome = redlock.lock("job").try_acquire().await;
        let was_set = logged(emptied, "SET", "job").await > 0;
        was_set.then_some((testbed, redlock, outcome))
    })
    .await
}

#[tokio::test]
async fn other_incarnation_gives_no_second_holder() {
    let (testbed, _redlock, outcome) = acquire_on_other_incarnation(1).await;
    assert_eq!(fault_of(outcome), Fault::OtherMemory);
    assert_eq!(keys(&testbed.nodes()[0]).await, 0);
}

#[tokio::test]
async fn void_key_goes_although_the_attempt_wins() {
    let (testbed, _redlock, outcome) = acquire_on_other_incarnation(3).await;
    let lease = outcome.unwrap();
    assert_void_key_goes(&testbed.nodes()[0], "job").await;
    lease.extend().await.unwrap();
    assert_eq!(keys(&testbed.nodes()[0]).await, 0);
    release(lease).await;
    assert_no_lock(&testbed).await;
}

#[tokio::test]
async fn eviction_gives_no_second_holder() {
    let builder = Testbed::builder().nodes(1).arg("maxmemory", "8mb");
    // The server chooses among a random sample, which must have all keys.
    let builder = builder
        .arg("maxmemory-policy", "volatile-ttl")
        .arg("maxmemory-samples", "64");
    let testbed = builder.start().await.unwrap();
    let (redlock, server) = (first_client(&testbed).await, &testbed.nodes()[0]);
    let second = next_client(&testbed).await;
    let _lease = redlock.lock("job").try_acquire().await.unwrap();
    for number in 0..16 {
        let script = "redis.call('SET', KEYS[1], ('x'):rep(1e6), 'EX', 1e9)";
        tell(server, &["EVAL", script, "1", &format!("cache:{number}")]).await;
    }
    tell(server, &["CONFIG", "SET", "maxmemory", "64mb"]).await;
    let exists = async || tell(server, &["EXISTS", "quorlock:job"]).await.as_int() == Some(1);
    assert!(!exists().await);
    let fault = fault(&second, "job").await;
    assert!(matches!(fault, Fault::Evicted { .. }), "{fault}");
    assert!(!exists().await);
}
