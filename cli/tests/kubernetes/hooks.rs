//! The stop hooks. No client runs beside them, so they must get the proof themselves.

use quorlock::testbed::{SERVICE_NAME, Testbed};
use tokio::process::Command;

use super::succeed;
use crate::support::{eventually, finish, text, with, with_tool_on_path};
use common::cluster::Cluster;
use common::{info, tell};

const PASSWORD: &str = "s3cret";

/// Starts three shards with a replica each, and the servers' default timeout.
async fn cluster() -> Testbed {
    let builder = Testbed::builder().nodes(6).cluster(3).password(PASSWORD);
    let cluster = Cluster(builder.start().await.unwrap());
    for server in cluster.0.nodes() {
        tell(server, &["CONFIG", "SET", "cluster-node-timeout", "15000"]).await;
    }
    cluster.agreed().await;
    in_sync(&cluster.0).await;
    cluster.0
}

/// Starts a group with Sentinel's default timeouts.
async fn group(servers: usize) -> Testbed {
    let builder = Testbed::builder().nodes(servers).sentinels(3).password(PASSWORD);
    let group = builder.start().await.unwrap();
    for sentinel in group.sentinels() {
        for (name, millis) in [
            ("down-after-milliseconds", "30000"),
            ("failover-timeout", "180000"),
        ] {
            tell(sentinel, &["SENTINEL", "SET", SERVICE_NAME, name, millis]).await;
        }
    }
    in_sync(&group).await;
    group
}

/// Waits as the readiness probes of such servers must.
async fn in_sync(testbed: &Testbed) {
    for server in testbed.nodes() {
        eventually("the server is a master, or in sync", async || {
            let reply = server.command(&["INFO", "replication"]).await.ok();
            let reply = reply
                .as_ref()
                .and_then(|reply| reply.as_str())
                .unwrap_or_default();
            reply.contains("state=online") || reply.contains("master_link_status:up")
        })
        .await;
    }
}

/// Returns the hook of a pod, which has the server and the sentinel of its number.
fn hook(testbed: &Testbed, pod: usize) -> Command {
    let port = testbed.nodes()[pod].addr().port().to_string();
    let (script, arguments) = match testbed.sentinels().get(pod) {
        Some(sentinel) => (
            "sentinel-prestop.sh",
            vec![SERVICE_NAME.to_owned(), port, sentinel.addr().port().to_string()],
        ),
        None => ("cluster-prestop.sh", vec![port]),
    };
    let mut hook = with_tool_on_path(
        common::root().join("deploy/kubernetes/hooks").join(script),
        &testbed.urls(),
    );
    hook.args(arguments).env("REDISCLI_AUTH", PASSWORD);
    hook
}

async fn assert_hands_over(testbed: &Testbed) {
    let (urls, master) = (testbed.urls(), &testbed.nodes()[0]);
    let mut refused = hook(testbed, 0);
    refused.env("REDISCLI_AUTH", "wrong");
    let refused = finish(refused).await;
    assert!(
        !refused.status.success() && text(&refused.stderr).contains("NOAUTH"),
        "{refused:?}"
    );
    succeed(hook(testbed, testbed.nodes().len() - 1)).await;
    assert_eq!(info(master, "role").await, "master");

    // One of these pings would come after the promotion.
    tell(master, &["CONFIG", "SET", "repl-ping-replica-period", "1"]).await;
    let handle = succeed(with(
        &urls,
        &["acquire", "--ttl=5m", "--guard-window=5m", "steps"],
    ))
    .await;
    succeed(hook(testbed, 0)).await;
    assert_eq!(info(master, "role").await, "slave");
    let period = tell(master, &["CONFIG", "GET", "repl-ping-replica-period"]).await;
    assert_eq!(period.as_array().unwrap()[1].as_str(), Some("1"));
    master.kill().await.unwrap();
    succeed(with(&urls, &["status", "--all"])).await;
    succeed(with(&urls, &["extend", &handle])).await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn a_shard_is_handed_over_without_a_guard_needs_redis_cli() {
    assert_hands_over(&cluster().await).await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn a_group_is_handed_over_without_a_guard_needs_redis_cli() {
    let group = group(2).await;
    assert_hands_over(&group).await;
    let alone = finish(hook(&group, 1)).await;
    assert!(
        !alone.status.success() && text(&alone.stderr).contains("no replica is in sync"),
        "{alone:?}"
    );
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn the_sentinels_may_have_a_user_of_their_own_needs_redis_cli() {
    let group = group(2).await;
    let sentinel = &group.sentinels()[0];
    tell(
        sentinel,
        &["ACL", "SETUSER", "watcher", "on", ">other", "&*", "+@all"],
    )
    .await;
    tell(sentinel, &["ACL", "SETUSER", "default", "off"]).await;
    let mut hook = hook(&group, 0);
    hook.env("SENTINEL_USER", "watcher").env("SENTINEL_AUTH", "other");
    hook.env_remove("QUORLOCK_NODES");
    succeed(hook).await;
    assert_eq!(info(&group.nodes()[1], "role").await, "master");
}
