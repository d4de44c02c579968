//! Nodes that have the remains of a long life.

mod backups;
mod registrations;
pub(crate) mod remains;
mod trial;

use std::time::Duration;

use futures_util::future::join_all;
use quorlock::testbed::{TestNode, Testbed};
use quorlock::{Occurrence, Redlock};

use crate::support::{ends, json};

/// Starts nodes whose AOF grows by all that is written.
async fn logging(nodes: usize, policy: &str) -> Testbed {
    let testbed = Testbed::builder()
        .nodes(nodes)
        .arg("auto-aof-rewrite-percentage", "0")
        .arg("maxmemory-policy", policy);
    testbed.start().await.unwrap()
}

async fn number(node: &TestNode, name: &str) -> u64 {
    common::info(node, name).await.parse().unwrap()
}

async fn bytes_written(node: &TestNode, work: impl Future) -> u64 {
    let before = number(node, "aof_current_size").await;
    work.await;
    number(node, "aof_current_size").await - before
}

/// Runs the recipe "Steps of a pipeline", with a window for which each step owns its registration.
async fn pipeline(urls: &[String]) {
    let acquired = json(urls, &["acquire", "--ttl=10m", "--guard-window=10m", "deploy"]).await;
    let handle = acquired["handle"].as_str().unwrap();
    ends(urls, &format!("extend --guard-window=10m {handle}"), 0).await;
    ends(urls, &format!("release --guard-window=10m {handle}"), 0).await;
}

/// Handles new events once, twenty at a time.
async fn handle_events(redlock: &Redlock, count: usize) {
    let handle = async |_| {
        let id = common::unique("event");
        let event = Occurrence::named(&id, Duration::from_secs(3_600)).unwrap();
        let work = async |_| anyhow::Ok(());
        redlock.lock(&id).run_once(event, work).await.unwrap();
    };
    for _ in 0..count / 20 {
        join_all((0..20).map(&handle)).await;
    }
}
