//! What 0.2.3 has added, used by each release since and by today's tool together.

use serde_json::{Value, json};

use super::{Release, Tool, both_ways, end};
use crate::support::{Running, eventually};

for_each_release![
    since V0_2_3:
    waiters_share_one_queue,
    handles_of_names_with_control_characters_are_compatible,
];

/// Returns the names of the lock's waiters, oldest first.
async fn waiters(tool: &Tool, resource: &str) -> Vec<Value> {
    let shown = tool.json(&format!("show {resource}")).await;
    let waiters = shown["waiters"].as_array().unwrap().iter();
    waiters.map(|waiter| waiter["client"]["name"].clone()).collect()
}

async fn waiters_share_one_queue(release: Release) {
    both_ways(release, 3, async |one, other, _| {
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

async fn handles_of_names_with_control_characters_are_compatible(release: Release) {
    both_ways(release, 3, async |one, other, _| {
        let acquired = one.json("acquire two\nlines").await;
        let handle = acquired["handle"].as_str().unwrap();
        let extended = other.json(&format!("extend {handle}")).await;
        assert_eq!(extended["resource"], "two\nlines");
        other.ends(&format!("release {handle}"), 0).await;
        one.ends(&format!("extend {handle}"), 79).await;
    })
    .await;
}
