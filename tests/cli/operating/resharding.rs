//! Slots that move between shards: the recipe for growing, the doctor's commands, and waiters.

use std::time::Duration;

use common::cluster::{Cluster, name_in, slot_numbers};
use common::tell;
use quorlock::testbed::TestNode;
use tokio::process::Command;

use super::exporter::{exporter, get};
use crate::recipes::{block, sh};
use crate::support::{Running, eventually, holder, json, text, with};

async fn has_redis_cli() -> bool {
    let is_installed = Command::new("redis-cli").arg("--version").output().await.is_ok();
    if !is_installed {
        common::not_run("redis-cli is not installed");
    }
    is_installed
}

/// Returns the advice of each finding with this code.
async fn advice(urls: &[String], code: &str) -> Vec<String> {
    let told = json(urls, &["doctor"]).await;
    let findings = told["findings"].as_array().unwrap().iter();
    findings
        .filter(|finding| finding["code"] == code)
        .map(|finding| finding["advice"].as_str().unwrap().to_owned())
        .collect()
}

async fn succeeds(mut command: Command) {
    let output = command.output().await.unwrap();
    let said = text(&output.stdout);
    let last_lines: Vec<&str> = said.lines().rev().take(20).collect();
    assert!(output.status.success(), "{last_lines:#?}{}", text(&output.stderr));
}

#[tokio::test]
async fn growing_to_four_shards_keeps_slots_apart() {
    if !has_redis_cli().await {
        return;
    }
    let (cluster, spare) = tokio::join!(Cluster::start(3, 0), Cluster::start(1, 0));
    let new = &spare.0.nodes()[0];
    tell(new, &["FLUSHALL"]).await;
    tell(new, &["CLUSTER", "RESET", "HARD"]).await;
    // Without the restart guard, which would take half a minute after each step.
    let urls = [format!("{}&partitions=4&restart_guard=off", cluster.url())];
    let mut held = holder(&urls, &name_in(0, 4)).await;

    let folder = tempfile::tempdir().unwrap();
    let mut recipe = sh(&urls, &folder, &block("sh", "# grow-cluster"));
    for (name, server) in ["A", "B", "C", "NEW"]
        .into_iter()
        .zip(cluster.0.nodes().iter().chain([new]))
    {
        recipe.env(name, server.addr().to_string());
    }
    succeeds(recipe).await;

    for code in ["shared_shard", "uneven_shards"] {
        assert_eq!(advice(&urls, code).await, [""; 0], "{code}");
    }
    let first_slot = slot_numbers(0, 4)[0].to_string();
    assert!(
        tell(new, &["CLUSTER", "COUNTKEYSINSLOT", &first_slot])
            .await
            .as_int()
            > Some(0)
    );
    held.close_input();
    let (code, said) = held.end().await;
    assert_eq!(code, Some(0), "{said}");
    new.kill().await.unwrap();
    for partition in 0..4 {
        succeeds(with(&urls, &["run", &name_in(partition, 4), "--", "true"])).await;
    }
}

#[tokio::test]
async fn doctors_commands_part_gathered_slots() {
    if !has_redis_cli().await {
        return;
    }
    let cluster = Cluster::start(3, 0).await;
    let urls = [cluster.url()];
    cluster.move_slot(8_192, 1, 0, Duration::ZERO).await;
    cluster.move_slot(13_653, 2, 0, Duration::ZERO).await;
    let (_exporter, url) = exporter(&urls, "127.0.0.1:0").await;
    eventually("the alert's metric is exported", async || {
        let sample = "quorlock_exporter_findings{node=\"\",code=\"shared_shard\",severity=\"warning\"} 2\n";
        get(&url, "/metrics").await.1.contains(sample)
    })
    .await;

    let folder = tempfile::tempdir().unwrap();
    for advised in advice(&urls, "shared_shard").await {
        let (_, commands) = advised.split_once("run: ").expect(&advised);
        succeeds(sh(&urls, &folder, commands)).await;
    }
    assert_eq!(advice(&urls, "shared_shard").await, [""; 0]);
}

/// Returns the number of subscriptions on a master, for each sharded channel.
async fn subscriptions(master: &TestNode) -> Vec<i64> {
    let mut counts = Vec::new();
    for channel in tell(master, &["PUBSUB", "SHARDCHANNELS"])
        .await
        .as_array()
        .unwrap()
    {
        let reply = tell(master, &["PUBSUB", "SHARDNUMSUB", channel.as_str().unwrap()]).await;
        counts.push(reply.as_array().unwrap()[1].as_int().unwrap());
    }
    counts
}

#[tokio::test]
async fn waiters_listen_again_after_their_slot_has_left_and_returned() {
    let cluster = Cluster::start(3, 0).await;
    let master = &cluster.0.nodes()[0];
    if common::info(master, "redis_version").await.starts_with("6.") {
        return common::not_run("this server has no sharded channels");
    }
    let urls = [cluster.url()];
    let _holder = holder(&urls, "job").await;
    let _waiter = Running::start(with(&urls, &["run", "--wait", "forever", "job", "--", "true"]));
    // Both listen on the lock's channel, and the waiter also on its inbox.
    let listen = async || subscriptions(master).await.into_iter().sum::<i64>() == 3;
    eventually("both listen", listen).await;
    cluster.move_slot(2_730, 0, 1, Duration::ZERO).await;
    cluster.move_slot(2_730, 1, 0, Duration::ZERO).await;
    eventually("both listen again", listen).await;
}
