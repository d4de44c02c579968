//! Scripts of each release: what they read from variables, and what exit codes mean to them.

use common::PATIENCE;
use common::server::{shift, tampered};
use quorlock::Redlock;
use quorlock::testbed::{Data, Testbed};

use super::records;
use crate::support::{finish, on_all, spread, text, with_tool_on_path};
use crate::testbed;

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn a_script_of_0_2_works() {
    assert_script_works(testbed().await, "since_0_2").await;
}

#[tokio::test]
async fn a_script_of_0_2_1_works() {
    assert_script_works(testbed().await, "since_0_2_1").await;
}

#[tokio::test]
async fn a_script_of_0_2_2_works() {
    assert_script_works(testbed().await, "since_0_2_2").await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn a_script_of_0_2_3_works() {
    const TWO_YEARS_US: i64 = 2 * 365 * 24 * 3_600 * 1_000_000;
    let testbed = Testbed::builder().nodes(3).server(tampered());
    let testbed = testbed.start().await.unwrap();
    testbed.nodes().iter().for_each(|node| shift(node, -TWO_YEARS_US));
    assert_script_works(testbed, "since_0_2_3").await;
}

#[tokio::test]
async fn a_script_of_0_2_4_works() {
    assert_script_works(testbed().await, "since_0_2_4").await;
}

#[tokio::test]
async fn a_script_of_0_2_4_notices_a_split_vote() {
    let testbed = testbed().await;
    common::tell(&testbed.nodes()[0], &["SET", "quorlock:job", "stale"]).await;
    testbed.nodes()[1].kill().await.unwrap();
    assert_script_works(testbed, "split_vote_since_0_2_4").await;
}

#[tokio::test]
async fn a_script_of_0_2_5_works() {
    assert_script_works(testbed().await, "since_0_2_5").await;
}

#[tokio::test]
async fn a_script_of_0_2_5_works_without_scan() {
    let testbed = testbed().await;
    on_all(&testbed, &["ACL", "SETUSER", "default", "-scan"]).await;
    assert_script_works(testbed, "without_scan_since_0_2_5").await;
}

#[tokio::test]
async fn a_script_of_0_3_0_works() {
    assert_script_works(testbed().await, "since_0_3_0").await;
}

#[tokio::test]
async fn a_script_of_0_4_0_works() {
    assert_script_works(testbed().await, "since_0_4_0").await;
}

#[tokio::test]
async fn a_script_of_0_3_0_notices_that_a_lease_may_have_ended_before_its_release() {
    let testbed = testbed().await;
    let handle = acquire_on_all_nodes(&testbed).await;
    common::tell(&testbed.nodes()[0], &["DEL", "quorlock:job"]).await;
    testbed.nodes()[1].kill().await.unwrap();
    assert_script_works(testbed, &format!("unknown_release_since_0_3_0 {handle}")).await;
}

#[tokio::test]
async fn a_script_of_0_3_0_notices_that_a_lease_may_outlast_its_break() {
    let testbed = testbed().await;
    acquire_on_all_nodes(&testbed).await;
    for node in testbed.nodes() {
        node.kill().await.unwrap();
        node.restart(Data::Wipe).await.unwrap();
    }
    assert_script_works(testbed, "unknown_break_since_0_3_0").await;
}

/// Returns the handle of a lease of `job`.
async fn acquire_on_all_nodes(testbed: &Testbed) -> String {
    let builder = Redlock::builder().urls(testbed.urls()).connect_timeout(PATIENCE);
    let redlock = builder.connect_grace(PATIENCE).connect().await.unwrap();
    let lease = redlock.lock("job").await.unwrap();
    spread(testbed, "job").await;
    lease.try_detach().unwrap().unwrap().to_string()
}

async fn assert_script_works(testbed: Testbed, call: &str) {
    let mut script = with_tool_on_path("bash", &testbed.urls());
    script.arg(records().join("script.sh")).args(call.split(' '));
    let output = finish(script).await;
    assert_eq!(text(&output.stdout), "all is well\n", "{}", text(&output.stderr));
}
