//! Queues, watchers and notes, shared by the last release and today's tool.

use serde_json::{Value, json};

use super::{Tool, both_ways, end};
use crate::support::{Running, eventually};

/// Returns the names of the lock's waiters, oldest first.
async fn waiters(tool: &Tool, resource: &str) -> Vec<Value> {
    let shown = tool.json(&format!("show {resource}")).await;
    let waiters = shown["waiters"].as_array().unwrap().iter();
    waiters.map(|waiter| waiter["client"]["name"].clone()).collect()
}

#[tokio::test]
#[ignore = "make compat"]
async fn waiters_share_one_queue() {
    both_ways(3, async |one, other, _| {
        for (options, resource) in [("", "job"), (" --permits 1", "pool")] {
            let (mut holder, _) = one.hold(&format!("run{options}"), resource).await;
            let (mut names, mut queue) = (Vec::new(), Vec::new());
            for (number, tool) in [other, one, one, other].into_iter().enumerate() {
                let words = format!("--json run{options} --name w{number} --wait forever {resource} -- cat");
                queue.push(Running::start(tool.command(&words)));
                names.push(json!(format!("w{number}")));
                eventually("both tools show the waiters in order of arrival", async || {
                    waiters(one, resource).await == names && waiters(other, resource).await == names
                })
                .await;
            }
            // On a slow machine a waiter may miss its turn, so this test does not assert the order of the grants.
            holder.close_input();
            queue.iter_mut().for_each(Running::close_input);
            for running in [holder].into_iter().chain(queue) {
                end(running).await;
            }
            eventually("the queue is empty", async || {
                waiters(other, resource).await.is_empty()
            })
            .await;
        }
    })
    .await;
}

#[tokio::test]
#[ignore = "make compat"]
async fn handles_of_names_with_control_characters_are_compatible() {
    both_ways(3, async |one, other, _| {
        let acquired = one.json("acquire two\u{2028}lines").await;
        let handle = acquired["handle"].as_str().unwrap();
        let extended = other.json(&format!("extend {handle}")).await;
        assert_eq!(extended["resource"], "two\u{2028}lines");
        other.ends(&format!("release {handle}"), 0).await;
        one.ends(&format!("extend {handle}"), 79).await;
    })
    .await;
}

#[tokio::test]
#[ignore = "make compat"]
async fn notes_watchers_and_head_starts_disturb_no_release() {
    both_ways(3, async |one, other, _| {
        let (mut holder, _) = one.hold("run --note address", "job").await;
        assert_eq!(other.json("locks").await["resource"], "job");
        assert_eq!(other.ends("locks --leaked", 0).await, "no leaked keys\n");

        let mut usual = Running::start(other.command("--json run --name usual --wait forever job -- cat"));
        eventually("the other client waits", async || {
            waiters(other, "job").await == ["usual"]
        })
        .await;
        let mut urgent =
            Running::start(one.command("--json run --name urgent --head-start 1h --wait forever job -- cat"));
        eventually("the other tool knows the order", async || {
            waiters(other, "job").await == ["urgent", "usual"]
        })
        .await;
        holder.close_input();
        urgent.close_input();
        usual.event("started").await;
        assert_eq!(one.json("show job").await["note"], Value::Null);

        one.ends("wait --no-wait job", 75).await;
        let watcher = Running::start(one.command("wait --wait forever job"));
        usual.close_input();
        for running in [holder, urgent, usual, watcher] {
            end(running).await;
        }
    })
    .await;
}

#[tokio::test]
#[ignore = "make compat"]
async fn a_handle_keeps_its_note() {
    both_ways(3, async |one, other, _| {
        let acquired = one.json("acquire --note address job").await;
        let handle = acquired["handle"].as_str().unwrap();
        assert_eq!(other.json("show job").await["note"], "address");
        other.ends(&format!("extend {handle}"), 0).await;
        assert_eq!(one.json("show job").await["note"], "address");
    })
    .await;
}

#[tokio::test]
#[ignore = "make compat"]
async fn head_starts_are_shown() {
    both_ways(3, async |one, other, _| {
        let (holder, _) = one.hold("run", "job").await;
        let urgent = Running::start(other.command("run --head-start 1h --wait forever job -- true"));
        eventually("the other tool shows the head start", async || {
            one.json("show job").await["waiters"][0]["has_head_start"] == true
        })
        .await;
        end(holder).await;
        end(urgent).await;
    })
    .await;
}

#[tokio::test]
#[ignore = "make compat"]
async fn a_watcher_sees_the_release() {
    both_ways(3, async |one, other, testbed| {
        let (holder, _) = one.hold("run", "job").await;
        let watcher = Running::start(other.command("wait --wait forever job"));
        eventually("the watcher listens", async || {
            let channels = common::tell(&testbed.nodes()[0], &["PUBSUB", "CHANNELS", "*#watchers#*"]).await;
            !channels.as_array().unwrap().is_empty()
        })
        .await;
        other.ends("wait --no-wait job", 75).await;
        end(holder).await;
        end(watcher).await;
    })
    .await;
}
