//! The doctor compares the time until a fail-over with the TTL, and its advice helps.

use std::time::Duration;

use common::cluster::Cluster;
use common::group::Group;
use quorlock::testbed::SERVICE_NAME;

use super::{examine, set, tell};

/// Returns the advice about a slow fail-over, if there is any.
async fn advice(url: &str, ttl: &str) -> Option<String> {
    advice_with(url, &["--ttl", ttl]).await
}

async fn advice_with(url: &str, options: &[&str]) -> Option<String> {
    let (_, _, told) = examine(&[url.to_owned()], options).await;
    let findings = told["findings"].as_array().unwrap();
    let finding = findings
        .iter()
        .find(|finding| finding["code"] == "slow_fail_over")?;
    Some(finding["advice"].as_str().unwrap().to_owned())
}

#[tokio::test]
async fn down_after_of_every_sentinel_must_fit_the_ttl() {
    let group = Group::start(2).await;
    // The URL names only the first sentinel.
    let url = group.near_url();
    let set_down_after = async |sentinel: usize, millis: &str| {
        let command = ["SENTINEL", "SET", SERVICE_NAME, "down-after-milliseconds", millis];
        tell(&group.0.sentinels()[sentinel], &command).await;
    };
    for (sentinel, millis) in ["8000", "8000", "30000"].into_iter().enumerate() {
        set_down_after(sentinel, millis).await;
    }
    let command = &*format!("on each sentinel, run SENTINEL SET {SERVICE_NAME} down-after-milliseconds 5000");
    assert_eq!(
        advice(&url, "30s").await.unwrap(),
        format!("{command}; or use a TTL and a guard window of at least 64s")
    );
    // The guard window still limits each lease to 30 s.
    assert_eq!(advice(&url, "64s").await, advice(&url, "30s").await);
    assert_eq!(
        advice_with(&url, &["--ttl=64s", "--guard-window=64s"]).await,
        None
    );
    assert_eq!(
        advice(&url, "10s").await.unwrap(),
        format!("{command}, and use a TTL and a guard window of at least 26s")
    );
    set_down_after(2, "8000").await;
    assert_eq!(advice(&url, "30s").await, None);
}

#[tokio::test]
async fn node_timeout_must_fit_the_ttl_if_leases_need_one_shard() {
    let cluster = Cluster::start(3, 1).await;
    let url = cluster.url();
    assert_eq!(advice(&url, "30s").await, None);
    cluster.move_slot(8_192, 1, 0, Duration::ZERO).await;
    let advised = advice(&url, "30s").await.unwrap();
    assert!(
        advised.contains("CONFIG SET cluster-node-timeout 5000;"),
        "{advised}"
    );
    for server in cluster.0.nodes() {
        set(server, &[("cluster-node-timeout", "5000")]).await;
    }
    assert_eq!(advice(&url, "30s").await, None);
}
