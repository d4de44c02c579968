//! `make trial NAME=ageing`: each command on aged nodes, and the costs at ten times the remains.

use std::time::Duration;

use quorlock::testbed::{TestNode, Testbed};
use rustix::process::Signal;
use tokio::time::sleep;

use super::remains::{self, WEEK_MS};
use super::{bytes_written, handle_events, logging, number, pipeline};
use crate::operating::exporter::{exporter, get};
use crate::support::{AWAIT_ALL_NODES, Running, ends, eventually, holder, json, tool, with};

/// What an operation costs one node, and by which factor that may grow.
struct Cost {
    name: &'static str,
    amount: u64,
    allowed_growth: f64,
}

fn constant(name: &'static str, amount: u64) -> Cost {
    Cost {
        name,
        amount,
        allowed_growth: 1.2,
    }
}

fn linear(name: &'static str, amount: u64) -> Cost {
    Cost {
        name,
        amount,
        allowed_growth: 12.0,
    }
}

#[tokio::test]
#[ignore = "make trial NAME=ageing"]
async fn costs_follow_the_work_and_not_the_age() {
    let mut excessive = Vec::new();
    for policy in ["noeviction", "volatile-lru"] {
        let (young, old) = tokio::join!(live(policy, 1), live(policy, 10));
        for (young, old) in young.iter().zip(&old) {
            let growth = old.amount as f64 / young.amount as f64;
            println!(
                "{policy:14}{:34}{:10}{:10}{growth:7.2} x",
                young.name, young.amount, old.amount
            );
            if young.amount == 0 || growth > young.allowed_growth {
                excessive.push((policy, young.name));
            }
        }
    }
    assert_eq!(excessive, []);
}

/// Ages three nodes, uses them, loses one and replaces it.
async fn live(policy: &str, scale: usize) -> Vec<Cost> {
    let testbed = logging(4, policy).await;
    let (urls, nodes) = (testbed.urls(), testbed.nodes());
    let set = &urls[..3];
    age(&testbed, scale).await;
    let mut costs = client_costs(set, &nodes[0]).await;
    costs.push(linear(
        "commands for a scan",
        commands(&nodes[0], ends(set, "locks", 0)).await,
    ));
    run_each_command(set, &nodes[..3], scale).await;
    ends(set, "window --force 6s", 0).await;

    nodes[2].kill().await.unwrap();
    run_each_command(set, &nodes[..2], scale).await;
    let change = format!("members change --yes --replace {}={}", urls[2], urls[3]);
    let before = number(&nodes[0], "aof_current_size").await;
    costs.push(linear(
        "commands for a change",
        commands(&nodes[0], ends(set, &change, 0)).await,
    ));
    costs.push(linear(
        "bytes for a change, old node",
        number(&nodes[0], "aof_current_size").await - before,
    ));
    costs.push(linear(
        "bytes for a change, new node",
        number(&nodes[3], "aof_current_size").await,
    ));
    costs
}

/// Real clients leave the first remains, and scripts multiply them.
async fn age(testbed: &Testbed, scale: usize) {
    let urls = &testbed.urls()[..3];
    for round in 0..3 * scale {
        pipeline(urls).await;
        ends(urls, &format!("run {AWAIT_ALL_NODES} short-lived -- true"), 0).await;
        holder(urls, &format!("killed-{round}"))
            .await
            .signal(Signal::KILL);
    }
    remains::keep_registrations(&testbed.nodes()[..3]).await;
    for node in &testbed.nodes()[..3] {
        remains::ended_clients(node, 1_700 * scale).await;
        remains::events(node, "webhooks", 10_000 * scale, WEEK_MS).await;
        remains::events(node, "expired", 500 * scale, -1).await;
        remains::foreign_keys(node, 50_000 * scale).await;
    }
}

async fn commands(node: &TestNode, work: impl Future) -> u64 {
    let before = number(node, "total_commands_processed").await;
    work.await;
    number(node, "total_commands_processed").await - before
}

async fn client_costs(urls: &[String], node: &TestNode) -> Vec<Cost> {
    let builder = common::unguarded(urls).connect_grace(common::PATIENCE);
    let redlock = builder.connect().await.unwrap();
    let locking = async {
        for _ in 0..1_000 {
            let _ = redlock.lock("job").acquire().await.unwrap().release().await;
        }
    };
    let lock = bytes_written(node, locking).await / 1_000;
    let mark = bytes_written(node, handle_events(&redlock, 1_000)).await / 1_000;
    let before = common::heartbeats(node).await;
    let idle = bytes_written(node, sleep(Duration::from_secs(12))).await;
    let heartbeat = idle / (common::heartbeats(node).await - before);
    redlock.shutdown_within(Duration::MAX).await;
    vec![
        constant("bytes for a lock", lock),
        constant("bytes for a mark", mark),
        constant("bytes for a heartbeat", heartbeat),
    ]
}

async fn run_each_command(urls: &[String], running: &[TestNode], scale: usize) {
    for node in running {
        remains::dead_standbys(node, "service", 100 * scale).await;
    }
    let mut leader = Running::start(with(
        urls,
        &["lead", "service", "--", "sh", "-c", "echo leads; cat"],
    ));
    assert_eq!(leader.line().await, "leads");
    let acquired = json(urls, &["acquire", "step"]).await;
    let handle = acquired["handle"].as_str().unwrap();
    let broken = json(urls, &["acquire", "broken"]).await;
    let owner = broken["owner"].as_str().unwrap();
    for (line, code) in [
        (&*format!("extend {handle}"), 0),
        (&format!("release {handle}"), 0),
        ("run job -- true", 0),
        ("run --once-for=event-7 webhooks -- false", 0),
        ("wait --no-wait service", 75),
        ("leader service", 0),
        ("show service", 0),
        ("status", 0),
        ("locks", 0),
        ("members", 0),
        ("window", 0),
        ("bench --duration=1s --tasks=1", 0),
        (&format!("break --now --owner={owner} broken"), 0),
    ] {
        ends(urls, line, code).await;
    }
    let (code, said) = tool(urls, "init --yes").await;
    // `init` needs all nodes.
    assert_eq!(code, if running.len() == urls.len() { 0 } else { 69 }, "{said}");
    let (_, said) = tool(urls, "doctor").await;
    assert!(said.contains(" on 3 nodes"), "{said}");
    let mut hold = Running::start(with(urls, &["hold", "job"]));
    hold.line().await;
    hold.close_input();
    assert_eq!(hold.end().await.0, Some(0));
    watch(urls).await;
    leader.close_input();
    assert_eq!(leader.end().await.0, Some(0));
}

/// Checks that the commands which run continuously show the leader's lock.
async fn watch(urls: &[String]) {
    let mut top = Running::start(with(urls, &["--json", "top"]));
    while !top.line().await.contains("\"service\"") {}
    drop(top);
    let (_exporter, url) = exporter(urls, "127.0.0.1:0").await;
    eventually("the exporter counts locks", async || {
        get(&url, "/metrics")
            .await
            .1
            .contains("\nquorlock_exporter_locks_held ")
    })
    .await;
}
