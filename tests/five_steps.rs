//! The five steps of the README's "How it works", each on five real masters:
//! `cargo test --features testbed --test five_steps`.
#![cfg(test)]

use std::time::{Duration, Instant};

use quorlock::node::Fault;
use quorlock::testbed::{TestNode, Testbed};
use quorlock::{AcquireError, Redlock};

const KEY: &str = "quorlock:job";
const TTL: Duration = Duration::from_secs(30);
/// Shorter than the TTL, so that no test can pass because a key has expired.
const PATIENCE: Duration = Duration::from_secs(20);

#[tokio::test]
async fn step_1_set_nx_px_goes_to_all_nodes_in_parallel() {
    let (testbed, client) = five_masters().await;
    let nodes = testbed.nodes();

    // No reply gets through until all five nodes have the key.
    let acquire = client.lock("job").try_acquire();
    let lease = with_replies_held_back(nodes, nodes, acquire).await.unwrap();

    let expected = format!("SET {KEY} {} NX PX 30000", lease.owner().value());
    for node in nodes {
        assert!(executed_commands(node).await.contains(&expected));
    }
}

#[tokio::test]
async fn step_2_a_node_gets_a_tenth_of_the_ttl_to_answer() {
    let (testbed, client) = five_masters().await;
    for node in &testbed.nodes()[..3] {
        node.stop().unwrap();
    }

    let ttl = Duration::from_secs(5);
    let outcome = client.lock("job").ttl(ttl).try_acquire().await;

    let Err(AcquireError::NoQuorum { votes, waited, .. }) = outcome else {
        panic!("{outcome:?}");
    };
    assert!(waited >= ttl / 10);
    for vote in votes.iter().take(3) {
        assert_eq!(vote.answer, Some(Err(Fault::Timeout { after: ttl / 10 })));
    }
}

#[tokio::test]
async fn step_3_validity_is_the_ttl_less_elapsed_time_and_drift() {
    let (testbed, client) = five_masters().await;
    let round_trip = Duration::from_millis(400);
    for node in testbed.nodes() {
        node.proxy().unwrap().delay(round_trip / 2);
    }

    let began = Instant::now();
    let lease = client.lock("job").try_acquire().await.unwrap();
    let (validity, elapsed) = (lease.remaining(), began.elapsed());

    let drift = TTL / 100 + Duration::from_millis(2);
    assert!(validity <= TTL - round_trip - drift, "{validity:?}");
    assert!(validity >= TTL - elapsed - drift, "{validity:?}");
}

#[tokio::test]
async fn step_4_without_a_majority_the_partial_grants_are_released() {
    let (testbed, client) = five_masters().await;
    let (taken, free) = testbed.nodes().split_at(3);
    for node in taken {
        node.command(&["SET", KEY, "rival"]).await.unwrap();
    }

    // The refusals arrive once the other two nodes have granted the lock.
    let acquire = client.lock("job").try_acquire();
    let error = with_replies_held_back(taken, free, acquire).await.unwrap_err();

    assert!(error.is_held(), "{error}");
    for node in free {
        wait_until(async || owner_on(node).await.is_none()).await;
    }
    for node in taken {
        assert_eq!(owner_on(node).await.as_deref(), Some("rival"));
    }
}

#[tokio::test]
async fn step_5_tokens_rise_across_changing_majorities() {
    let (testbed, client) = five_masters().await;
    let nodes = testbed.nodes();
    // Counters start from the time, which alone would make tokens rise. So put one node's counter an hour ahead.
    let now = client.lock("other").await.unwrap().fencing_token().unwrap();
    let mut last_token = now.get() + 3_600_000_000;
    let set_counter = ["SET", "quorlock:job#fence", &last_token.to_string()];
    nodes[0].command(&set_counter).await.unwrap();

    for majority in [[0, 1, 2], [2, 3, 4], [0, 1, 4], [1, 2, 3]] {
        for (number, node) in nodes.iter().enumerate() {
            if majority.contains(&number) {
                node.command(&["DEL", KEY]).await.unwrap();
            } else {
                node.command(&["SET", KEY, "rival"]).await.unwrap();
            }
        }
        let lease = client.lock("job").await.unwrap();
        let token = lease.fencing_token().unwrap().get();
        assert!(token > last_token, "{majority:?}: {token} after {last_token}");
        last_token = token;
        let _ = lease.release().await;
    }
}

/// Starts five masters that log each command, and connects a client that does not renew its leases.
/// `make thorough` runs the steps a second time, through fred.
async fn five_masters() -> (Testbed, Redlock) {
    let servers = Testbed::builder().nodes(5).proxies(true);
    let servers = servers
        .arg("slowlog-log-slower-than", "0")
        .arg("slowlog-max-len", "10000");
    let testbed = servers.start().await.unwrap();
    let client = Redlock::builder().urls(testbed.urls()).ttl(TTL).watchdog(false);
    let client = client.through_fred(std::env::var_os("QUORLOCK_TEST_THROUGH_FRED").is_some());
    let client = client.connect_timeout(PATIENCE).connect_grace(PATIENCE);
    (testbed, client.connect().await.unwrap())
}

/// Runs `call`, and holds back the replies of the `silent` nodes until all `granting` nodes have the key.
async fn with_replies_held_back<T>(
    silent: &[TestNode],
    granting: &[TestNode],
    call: impl Future<Output = T>,
) -> T {
    for node in silent {
        node.proxy().unwrap().blackhole_from_server();
    }
    let let_replies_pass = async {
        for node in granting {
            wait_until(async || owner_on(node).await.is_some()).await;
        }
        for node in silent {
            node.proxy().unwrap().heal();
        }
    };
    tokio::join!(call, let_replies_pass).0
}

async fn owner_on(node: &TestNode) -> Option<String> {
    let value = node.command(&["GET", KEY]).await.unwrap();
    value.as_str().map(str::to_owned)
}

async fn executed_commands(node: &TestNode) -> Vec<String> {
    let log = node.command(&["SLOWLOG", "GET", "10000"]).await.unwrap();
    let mut commands = Vec::new();
    for entry in log.as_array().unwrap() {
        let words = entry.as_array().unwrap()[3].as_array().unwrap();
        commands.push(Vec::from_iter(words.iter().filter_map(|word| word.as_str())).join(" "));
    }
    commands
}

async fn wait_until(condition: impl AsyncFn() -> bool) {
    let began = Instant::now();
    while !condition().await {
        assert!(began.elapsed() < PATIENCE, "the node's key is not as expected");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
