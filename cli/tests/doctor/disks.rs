//! Disks that fail, or are slow.

use std::time::Duration;

use quorlock::testbed::{TestNode, Testbed};

use super::{ON_ONE_HOST, examine, finds, recommended, set, tell};
use crate::support::eventually;
use common::server::{fail_writes, slow_disk, tampered};

async fn becomes(node: &TestNode, status: &str, value: &str) {
    eventually(status, async || common::info(node, status).await == value).await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn disks_that_fail_are_found() {
    let testbed = recommended(3).await;
    let (urls, node) = (testbed.urls(), &testbed.nodes()[0]);

    // With appendfsync always, the server would end.
    set(node, &[("appendfsync", "everysec")]).await;
    fail_writes(node, true);
    tell(node, &["SET", "written", "x", "PX", "600000"]).await;
    becomes(node, "aof_last_write_status", "err").await;
    let refused = ["0 appendfsync_not_always", "0 cannot_persist", ON_ONE_HOST];
    finds("a failed write", &urls, &[], 1, &refused).await;
    fail_writes(node, false);
    becomes(node, "aof_last_write_status", "ok").await;
    set(node, &[("appendfsync", "always")]).await;

    fail_writes(node, true);
    // Some versions refuse the command, others start a process that fails.
    let _ = node.command(&["BGREWRITEAOF"]).await.unwrap();
    becomes(node, "aof_last_bgrewrite_status", "err").await;
    fail_writes(node, false);
    let failed = ["0 aof_rewrite_failed", ON_ONE_HOST];
    finds("a failed rewrite", &urls, &[], 0, &failed).await;
    tell(node, &["BGREWRITEAOF"]).await;
    becomes(node, "aof_last_bgrewrite_status", "ok").await;
    finds("after all", &urls, &[], 0, &[ON_ONE_HOST]).await;
}

/// One node, because on a busy machine the writes of others could be slow for the short TTL, too.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn slow_disks_are_found() {
    const ALONE: &str = "all too_few_nodes";
    let testbed = Testbed::builder()
        .nodes(1)
        .server(tampered())
        .start()
        .await
        .unwrap();
    let (urls, node) = (testbed.urls(), &testbed.nodes()[0]);
    finds("a fast disk", &urls, &[], 0, &[ALONE]).await;
    // More than a thirtieth of the TTL.
    slow_disk(node, Duration::from_millis(280));
    finds("slow writes", &urls, &["--ttl=8s"], 0, &["0 slow_write", ALONE]).await;

    // The server remembers delays above its threshold.
    set(node, &[("latency-monitor-threshold", "100")]).await;
    slow_disk(node, Duration::from_millis(1_200));
    tell(node, &["SET", "written", "x", "PX", "600000"]).await;
    slow_disk(node, Duration::ZERO);
    finds("a slow write before", &urls, &[], 0, &["0 slow_disk", ALONE]).await;
    let long = ["--ttl=5m", "--guard-window=5m"];
    finds("slow only for others", &urls, &long, 0, &[ALONE]).await;
    tell(node, &["LATENCY", "RESET"]).await;
    finds("after all", &urls, &[], 0, &[ALONE]).await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn a_server_that_is_too_slow_to_connect_is_called_slow() {
    let testbed = Testbed::builder()
        .nodes(1)
        .server(tampered())
        .start()
        .await
        .unwrap();
    // The first client creates the incarnation record, which is a write.
    slow_disk(&testbed.nodes()[0], Duration::from_secs(4));
    let (_, _, told) = examine(&testbed.urls(), &["--connect-timeout=1s"]).await;
    let told = told["findings"].to_string();
    assert!(
        told.contains("is slow or hangs") && !told.contains("start the server"),
        "{told}"
    );
}
