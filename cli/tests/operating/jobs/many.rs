//! A listing reads the marks of many jobs in bulk, and finds what it would find for each job alone.

use common::{calls, tell};
use quorlock::testbed::{TestNode, Testbed};

use super::{daily, listed, stored};
use crate::one_node;
use crate::support::{ends, finish, text, with};

const JOBS: usize = 300;

/// Stores jobs that are done today, and returns the end of a mark's key, which follows the job's name.
async fn store_done_jobs(testbed: &Testbed) -> String {
    let node = &testbed.nodes()[0];
    ends(&testbed.urls(), &daily("job0 -- true"), 0).await;
    let keys: Vec<String> = common::ask(
        &node.direct_url(),
        &[b"KEYS", b"quorlock:job0#day:[0-7]#done#done"],
    )
    .await
    .unwrap();
    let suffix = keys[0].strip_prefix("quorlock:job0").unwrap();
    let copy = "local mark = redis.call('GET', 'quorlock:job0' .. ARGV[2]) \
        for i = 1, ARGV[3] - 1 do \
            redis.call('MSET', 'quorlock:job' .. i .. '#job#views', ARGV[1], 'quorlock:job' .. i .. ARGV[2], mark) \
        end";
    let record = stored(node, "job0").await;
    tell(node, &["EVAL", copy, "0", &record, suffix, &JOBS.to_string()]).await;
    suffix.to_owned()
}

async fn count_done(node_url: String) -> usize {
    let jobs = listed(&[node_url], "*").await;
    assert_eq!(jobs.len(), JOBS);
    jobs.iter().filter(|job| job["state"] == "done").count()
}

async fn reads(node: &TestNode) -> u64 {
    calls(node, "get").await + calls(node, "getrange").await + calls(node, "pttl").await
}

#[tokio::test]
async fn a_done_job_costs_two_reads() {
    let testbed = one_node().await;
    let node = &testbed.nodes()[0];
    store_done_jobs(&testbed).await;
    let before = reads(node).await;
    assert_eq!(count_done(node.url()).await, JOBS);
    let reads = reads(node).await - before;
    assert!(reads < 3 * JOBS as u64, "{reads}");
}

#[tokio::test]
async fn a_user_without_mget_finds_the_marks() {
    let testbed = one_node().await;
    let node = &testbed.nodes()[0];
    store_done_jobs(&testbed).await;
    tell(node, &["ACL", "SETUSER", "default", "-mget"]).await;
    assert_eq!(count_done(node.url()).await, JOBS);
}

#[tokio::test]
async fn unreadable_marks_are_neither_done_nor_missing() {
    let testbed = one_node().await;
    let (urls, node) = (testbed.urls(), &testbed.nodes()[0]);
    let suffix = store_done_jobs(&testbed).await;
    let mark = |job: &str| format!("quorlock:{job}{suffix}");
    // Each of these jobs is in another chunk of the listing. The long value is the first in its request.
    tell(node, &["SETRANGE", &mark("job0"), "20000000", "x"]).await;
    tell(node, &["SET", &mark("job150"), "+1:2"]).await;
    tell(node, &["SET", &mark("job200"), "1234567890123456:1"]).await;
    tell(node, &["DEL", &mark("job250"), &mark("job50")]).await;
    tell(node, &["RPUSH", &mark("job250"), "x"]).await;

    let output = finish(with(&urls, &["jobs", "--json"])).await;
    let lines = text(&output.stdout);
    let jobs = lines
        .lines()
        .map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    let not_done = jobs.filter(|job| job["state"] != "done");
    let not_done = Vec::from_iter(not_done.map(|job| format!("{} {}", job["resource"], job["state"])));
    assert_eq!(lines.lines().count(), JOBS);
    assert_eq!(
        not_done,
        [
            r#""job0" "unknown""#,
            r#""job150" "unknown""#,
            r#""job200" "unknown""#,
            r#""job250" "unknown""#,
            r#""job50" "not_marked""#
        ]
    );
}
