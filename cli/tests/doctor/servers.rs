//! Servers that are no masters of their own, that are far away, or that answer nothing else.

use std::time::Duration;

use quorlock::testbed::Testbed;

use super::{ON_ONE_HOST, examine, finds, recommended, set, tell};
use crate::support::eventually;
use crate::{behind_proxies, one_node};
use common::open;

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn replicas_and_cluster_members_are_reported() {
    let testbed = recommended(5).await;
    let (urls, node) = (testbed.urls(), &testbed.nodes()[0]);
    let other = Testbed::builder()
        .nodes(1)
        .arg("cluster-enabled", "yes")
        .start()
        .await
        .unwrap();
    let with_member = [&urls[..4], &other.urls()].concat();
    finds(
        "a cluster member",
        &with_member,
        &[],
        1,
        &["4 cluster_member", ON_ONE_HOST],
    )
    .await;

    let master = node.direct_addr();
    let follower = one_node().await;
    let follow = ["REPLICAOF", &master.ip().to_string(), &master.port().to_string()];
    tell(&follower.nodes()[0], &follow).await;
    eventually("the replica has connected", async || {
        common::info(node, "connected_slaves").await == "1"
    })
    .await;
    finds("a replica", &urls, &[], 0, &["0 replicas_connected", ON_ONE_HOST]).await;
    let with_replica = [&urls[1..], &follower.urls()].concat();
    finds(
        "a replica as a node",
        &with_replica,
        &[],
        1,
        &["4 replica", ON_ONE_HOST],
    )
    .await;
    drop(follower);
    eventually("the replica has gone", async || {
        common::info(node, "connected_slaves").await == "0"
    })
    .await;

    tell(node, &["FLUSHALL"]).await;
    finds(
        "an emptied node",
        &urls,
        &[],
        0,
        &["0 restart_guard", ON_ONE_HOST],
    )
    .await;

    // As if one node's data had been copied to another. The copy of a durable record looks like a restart: if it is probed first,
    // the original is taken for the copy, and gets the guard, too.
    let record = tell(&testbed.nodes()[1], &["GET", "quorlock:#node"])
        .await
        .replace(" + ", " - ");
    tell(&testbed.nodes()[2], &["SET", "quorlock:#node", &record]).await;
    let copied = ["0 restart_guard", "2 copied_data", "2 restart_guard", ON_ONE_HOST];
    finds("copied data", &urls, &[], 0, &copied).await;
    let guarded = ["0 restart_guard", "2 restart_guard", ON_ONE_HOST];
    finds("the copy has its own ID", &urls, &[], 0, &guarded).await;
}

#[tokio::test]
async fn distant_node_is_reported() {
    let testbed = behind_proxies(3).await;
    // This also loads the heartbeat's script, which would take a second round trip.
    finds("near nodes", &testbed.urls(), &[], 0, &[ON_ONE_HOST]).await;
    testbed.nodes()[0]
        .proxy()
        .unwrap()
        .delay(Duration::from_millis(160));
    let (urls, patient) = (testbed.urls(), "--connect-timeout=60s");
    let (slow, slower) = (["--ttl=30s", patient], ["--ttl=3s", patient]);
    let (_, (code, found, told)) = tokio::join!(
        finds("a slow node", &urls, &slow, 0, &["0 slow_answers", ON_ONE_HOST]),
        examine(&urls, &slower)
    );
    assert!(code == Some(1) && found.contains("0 slow_answers"), "{told:#}");
}

/// A server that is busy with a script refuses all commands.
#[tokio::test]
async fn a_busy_server_is_found() {
    let testbed = Testbed::start(3).await.unwrap();
    let node = &testbed.nodes()[0];
    set(node, &[("lua-time-limit", "1")]).await;
    let mut endless = open(&node.url()).await.unwrap();
    let working = tokio::spawn(async move {
        let mut script = redis::cmd("EVAL");
        script.arg("while true do end").arg(0);
        script.exec_async(&mut endless).await
    });
    eventually("the server is busy", async || {
        node.command(&["PING"]).await.unwrap().is_error()
    })
    .await;
    let expected = ["0 busy", ON_ONE_HOST];
    finds(
        "a busy server",
        &testbed.urls(),
        &["--connect-timeout", "2s"],
        1,
        &expected,
    )
    .await;
    tell(node, &["SCRIPT", "KILL"]).await;
    let _ = working.await;
    finds("after SCRIPT KILL", &testbed.urls(), &[], 0, &[ON_ONE_HOST]).await;
}

#[tokio::test]
async fn mistakes_in_the_url_get_their_own_advice() {
    let testbed = one_node().await;
    let address = testbed.nodes()[0].addr();
    for (url, advice) in [
        (format!("redis://:needless@{address}"), "remove the password"),
        (format!("redis://{address}/16"), "database number"),
    ] {
        let (_, found, told) = examine(&[url], &[]).await;
        assert!(found.contains("0 server_error"), "{told:#}");
        assert!(told.to_string().contains(advice), "{told:#}");
    }
}

#[tokio::test]
async fn a_silent_port_may_need_tls() {
    let testbed = one_node().await;
    testbed.nodes()[0].stop().unwrap();
    let (_, _, told) = examine(&testbed.urls(), &["--connect-timeout=5s"]).await;
    assert!(told.to_string().contains("rediss://"), "{told:#}");
}
