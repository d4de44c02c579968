//! A read that too few nodes have answered is no answer.

use std::time::Duration;

use common::{PATIENCE, tell};
use quorlock::testbed::Testbed;
use tokio::time::sleep;

use crate::support::{Running, with};

const KEY: &str = "quorlock:x";

/// Returns three nodes of which the last is dead, so that each holder of `x` is on both other nodes.
async fn two_of_three() -> Testbed {
    let testbed = Testbed::start(3).await.unwrap();
    testbed.nodes()[2].kill().await.unwrap();
    testbed
}

/// Removes this owner from the second node, so that only the dead node could tell whether the owner holds `x`. Returns the former value.
async fn hide(testbed: &Testbed, owner: &str) -> String {
    let node = &testbed.nodes()[1];
    let value = tell(node, &["GET", KEY]).await.as_str().unwrap().to_owned();
    let rest = Vec::from_iter(value.split(' ').filter(|entry| !entry.starts_with(owner)));
    if rest.is_empty() {
        tell(node, &["DEL", KEY]).await;
    } else {
        tell(node, &["SET", KEY, &rest.join(" "), "KEEPTTL"]).await;
    }
    value
}

/// Starts a job that holds `x`, and runs a nested `quorlock` once its input is closed. Returns the job's owner token, too.
async fn job(testbed: &Testbed, outer: &str, inner: &str) -> (Running, String) {
    let script = format!("echo held; cat; \"$0\" run {inner} x -- true 2>&1");
    let options = format!("run {outer} x -- sh -c");
    let mut command = with(&testbed.urls(), &Vec::from_iter(options.split(' ')));
    command.args([&script, env!("CARGO_BIN_EXE_quorlock")]);
    let before = tell(&testbed.nodes()[0], &["GET", KEY]).await;
    let mut job = Running::start(command);
    assert_eq!(job.line().await, "held");
    let after = tell(&testbed.nodes()[0], &["GET", KEY]).await;
    let words = after.as_str().unwrap().split([' ', ':']);
    let mut owners = words.filter(|word| word.len() == 36);
    let owner = owners.find(|owner| !before.as_str().unwrap_or_default().contains(owner));
    (job, owner.unwrap().to_owned())
}

/// Starts the job's nested `quorlock` while the job is hidden, and checks that the nested `quorlock` gives up afterwards.
async fn assert_gives_up(testbed: &Testbed, (mut job, owner): (Running, String), reason: &str) {
    let value = hide(testbed, &owner).await;
    job.close_input();
    while !job.line().await.contains("waiting") {}
    // Long enough for each first read. The result does not depend on this time.
    sleep(Duration::from_millis(600)).await;
    tell(&testbed.nodes()[1], &["SET", KEY, &value, "PX", "30000"]).await;
    while !job.line().await.contains(reason) {}
    assert_eq!(job.end().await.0, Some(75));
}

#[tokio::test]
async fn nested_run_reads_the_holder_again() {
    let testbed = two_of_three().await;
    let outer = job(&testbed, "--wait 30s", "--wait forever").await;
    assert_gives_up(&testbed, outer, "would wait for itself").await;
}

#[tokio::test]
async fn nested_run_reads_again_although_another_reader_is_known() {
    let testbed = two_of_three().await;
    let _other = job(&testbed, "--shared", "--shared").await;
    let outer = job(&testbed, "--shared", "--wait forever").await;
    assert_gives_up(&testbed, outer, "would wait for itself").await;
}

#[tokio::test]
async fn nested_run_reads_the_holders_of_permits_again() {
    let testbed = two_of_three().await;
    let (outer, inner) = ("--permits 2", "--permits 2 --wait forever");
    let (mut first, _) = job(&testbed, outer, inner).await;
    let second = job(&testbed, outer, inner).await;
    first.close_input();
    while !first.line().await.contains("If all holders wait") {}
    assert_gives_up(&testbed, second, "deadlock: each permit of x").await;
}

#[tokio::test]
async fn reader_that_may_hold_the_lock_is_asked_to_stop() {
    let testbed = Testbed::start(3).await.unwrap();
    let (holder, operator) = (common::connect(&testbed).await, common::connect(&testbed).await);
    testbed.nodes()[2].kill().await.unwrap();
    let _other = holder.lock("x").shared().acquire().await.unwrap();
    let reader = holder.lock("x").shared().acquire().await.unwrap();
    hide(&testbed, &reader.owner().value()).await;
    tokio::select! {
        () = reader.asked_to_stop() => {}
        asked = operator.ask_to_stop("x", reader.owner(), PATIENCE) => panic!("the reader was not asked: {asked:?}"),
    }
}
