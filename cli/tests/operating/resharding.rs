//! Slots that move between shards: the recipe for growing, the doctor's commands, and waiters.

use std::time::Duration;

use common::cluster::{Cluster, id, name_in, slot_numbers};
use common::tell;
use quorlock::testbed::TestNode;
use tokio::process::Command;

use super::exporter::{exporter, get};
use crate::recipes::sh;
use crate::support::{Running, eventually, holder, json, text, with};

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

/// redis-cli moves one slot at a time, and the servers save their state after each. So the test first moves the unused slots at
/// once, and tells redis-cli how many are left.
const SHORTCUT: &str = r#"shortened() {
    [ "$2" = reshard ] || { command redis-cli "$@"; return; }
    echo reshard "$5" "$8" "${10}"
    read -r left
    until command redis-cli --cluster check "$3" >/dev/null; do sleep 0.2; done
    command redis-cli "$1" "$2" "$3" "$4" "$left" "$6" "$7" "$8" "$9" "${10}"
    echo # valkey-cli does not end its last line
}
alias redis-cli=shortened"#;

/// Of a master's lowest `count` slots, moves those that four partitions do not use. Returns the number of the others.
async fn move_unused_slots(servers: &[&TestNode], count: usize, from: &str, to: &str) -> usize {
    let nodes = tell(servers[0], &["CLUSTER", "NODES"]).await;
    let source = nodes
        .as_str()
        .unwrap()
        .lines()
        .find(|line| line.starts_with(from));
    let slots = source.unwrap().split(' ').skip(8).flat_map(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        first.parse::<i64>().unwrap()..=last.parse().unwrap()
    });
    let mut used = Vec::from(slot_numbers(0, 1));
    used.extend((0..4).flat_map(|partition| slot_numbers(partition, 4)));
    let mut moves = redis::pipe();
    for slot in slots.take(count).filter(|slot| !used.contains(slot)) {
        moves.cmd("CLUSTER").arg(("SETSLOT", slot, "NODE", to));
    }
    // The target comes first, with the highest epoch, so that gossip cannot undo the moves.
    let mut in_order = Vec::new();
    for server in servers {
        if id(server).await == to {
            tell(server, &["CLUSTER", "BUMPEPOCH"]).await;
            in_order.insert(0, server);
        } else {
            in_order.push(server);
        }
    }
    for server in in_order {
        let mut connection = common::open(&server.direct_url()).await.unwrap();
        moves.exec_async(&mut connection).await.unwrap();
    }
    count - moves.len()
}

#[tokio::test]
async fn growing_to_four_shards_keeps_slots_apart_needs_redis_cli() {
    let (cluster, spare) = tokio::join!(Cluster::start(3, 0), Cluster::start(1, 0));
    let new = &spare.0.nodes()[0];
    tell(new, &["FLUSHALL"]).await;
    tell(new, &["CLUSTER", "RESET", "HARD"]).await;
    // Without the restart guard, which would take half a minute after each step.
    let urls = [format!("{}&partitions=4&restart_guard=off", cluster.url())];
    let mut held = holder(&urls, &name_in(0, 4)).await;

    let folder = tempfile::tempdir().unwrap();
    let servers = Vec::from_iter(cluster.0.nodes().iter().chain([new]));
    let shortcut = if common::is_thorough() { "" } else { SHORTCUT };
    let grow = include_str!("../../../deploy/grow-cluster.sh");
    let script = format!("{shortcut}\n{grow}echo; echo grown");
    let mut recipe = sh(&urls, &folder, &script);
    recipe.env("QUORLOCK_CONNECT_TIMEOUT", "1m");
    // Otherwise, the colour codes of redis-cli would run into the lines that the test reads.
    recipe.env("TERM", "dumb");
    for (name, server) in ["A", "B", "C", "NEW"].into_iter().zip(&servers) {
        recipe.env(name, server.addr().to_string());
    }
    let mut recipe = Running::start(recipe);
    loop {
        let line = recipe.line().await;
        println!("{line}");
        match Vec::from_iter(line.split(' '))[..] {
            ["reshard", count, from, to] => {
                let left = move_unused_slots(&servers, count.parse().unwrap(), from, to).await;
                recipe.send_line(&left.to_string()).await;
            }
            ["grown"] => break,
            _ => {}
        }
    }
    assert_eq!(recipe.end().await.0, Some(0));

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
async fn doctors_commands_part_gathered_slots_needs_redis_cli() {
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
async fn waiters_listen_again_after_their_slot_has_left_and_returned_needs_sharded_channels() {
    let cluster = Cluster::start(3, 0).await;
    let master = &cluster.0.nodes()[0];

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
