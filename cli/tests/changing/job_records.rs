//! A change of the set and `members copy-marks` copy the records of scheduled jobs.

use common::cluster::{Cluster, name_in};
use common::{recommended_rights, tell};
use quorlock::testbed::{Data, TestNode, Testbed};
use rustix::process::Signal;
use serde_json::Value;

use super::{SETTINGS, members, succeed};
use crate::support::{AWAIT_ALL_NODES, Running, ends, eventually, finish, json, on_all, text, with};

const HOUR_MS: u64 = 3_600_000;

fn key(name: &str) -> String {
    format!("quorlock:{name}#job#views")
}

/// Returns the record of a job whose run number `order` has failed. `last_success` is in milliseconds, or 0.
fn record(order: u64, last_success: u64, optional: &str) -> String {
    format!(
        "1 1000 {last_success} {order} 9000 1 8000 01a2f3c4-5d6e-7f80-9123-456789abcdef 0 day 8000 UTC 0 web{optional}"
    )
}

async fn store(node: &TestNode, name: &str, record: &str, hours: u64) {
    let life = (hours * HOUR_MS).to_string();
    tell(node, &["SET", &key(name), record, "PX", &life]).await;
}

/// Returns a job's record on one node, and the hours that it has left, rounded up.
async fn stored(node: &TestNode, name: &str) -> Option<(String, u64)> {
    let record = tell(node, &["GET", &key(name)]).await.as_str()?.to_owned();
    let left = tell(node, &["PTTL", &key(name)]).await.as_int().unwrap();
    Some((record, u64::try_from(left).unwrap().div_ceil(HOUR_MS)))
}

async fn fail_job(urls: &[String], name: &str) {
    let run = format!("run {AWAIT_ALL_NODES} --wait 30s --once-per year {name} -- false");
    let mut command = with(urls, &Vec::from_iter(run.split(' ')));
    command.envs(SETTINGS);
    assert_eq!(finish(command).await.status.code(), Some(1));
}

/// Runs `copy-marks`, and returns how many records each node has got.
async fn copy(urls: &[String]) -> Vec<u64> {
    let answer = succeed(urls, &["copy-marks"]).await;
    let count = |node: &Value| node["copied_job_records"].as_u64().unwrap();
    answer["nodes"].as_array().unwrap().iter().map(count).collect()
}

#[tokio::test]
async fn a_failed_job_is_still_listed_after_a_move() {
    let testbed = Testbed::start(6).await.unwrap();
    let urls = testbed.urls();
    let (old, new) = urls.split_at(3);
    fail_job(old, "invoices").await;
    let before = json(old, &["jobs"]).await;
    assert_eq!(before["state"], "failed");

    succeed(old, &["change", "--yes", "--to", &new.join(",")]).await;
    assert_eq!(json(new, &["jobs"]).await, before);
    for node in &testbed.nodes()[3..] {
        assert!(stored(node, "invoices").await.is_some());
    }
}

#[tokio::test]
async fn a_forced_change_copies_the_records_of_the_surviving_node() {
    let testbed = Testbed::start(4).await.unwrap();
    let (urls, nodes) = (testbed.urls(), testbed.nodes());
    store(&nodes[0], "job", &record(1, 0, ""), 5).await;
    for node in &nodes[1..3] {
        node.kill().await.unwrap();
    }
    succeed(&urls[..3], &["change", "--yes", "--force", "--to", &urls[3]]).await;
    assert_eq!(stored(&nodes[3], "job").await, Some((record(1, 0, ""), 5)));
}

#[tokio::test]
async fn records_are_copied_before_the_finish_and_updated_after_it() {
    let testbed = Testbed::start(2).await.unwrap();
    let (urls, nodes) = (testbed.urls(), testbed.nodes());
    store(&nodes[0], "job", &record(1, 0, ""), 5).await;
    let mut change = members(&urls[..1], &["change", "--yes", "--to", &urls[1]]);
    change.env("QUORLOCK_GUARD_WINDOW", "15s");
    let change = Running::start(change);
    eventually("the record is copied", async || {
        stored(&nodes[1], "job").await.is_some()
    })
    .await;
    change.signal(Signal::STOP);
    assert!(!succeed(&urls[..1], &[]).await["set"]["target"].is_null());

    // A run that has not noticed the change reports to the old node alone.
    store(&nodes[0], "job", &record(2, 0, ""), 5).await;
    change.signal(Signal::CONT);
    assert_eq!(change.end().await.0, Some(0));
    assert_eq!(stored(&nodes[1], "job").await, Some((record(2, 0, ""), 5)));
}

#[tokio::test]
async fn a_record_that_cannot_be_copied_only_causes_a_warning() {
    let testbed = Testbed::start(3).await.unwrap();
    let (urls, nodes) = (testbed.urls(), testbed.nodes());
    store(&nodes[0], "job", &record(1, 0, ""), 5).await;
    store(&nodes[0], "later", "2 a later format", 5).await;
    store(&nodes[0], "taken", &record(1, 0, ""), 5).await;
    tell(&nodes[1], &["HSET", &key("taken"), "a", "b"]).await;
    let without_records = [
        "ACL",
        "SETUSER",
        "default",
        "resetkeys",
        "~quorlock:#*",
        "~*#client",
    ];
    tell(&nodes[2], &without_records).await;

    let change = ["change", "--yes", "--add", &urls[1..].join(",")];
    for (urls, arguments) in [(&urls[..1], &change[..]), (&urls[..], &["copy-marks"])] {
        let output = finish(members(urls, arguments)).await;
        let stderr = text(&output.stderr);
        assert_eq!(output.status.code(), Some(0), "{stderr}");
        let refusing = format!("could not all be copied from or to {}", nodes[2].addr());
        for warning in [&refusing, "for 2 scheduled jobs: 'later', 'taken'"] {
            assert!(stderr.contains(warning), "{stderr}");
        }
        assert_eq!(stored(&nodes[1], "job").await, Some((record(1, 0, ""), 5)));
        assert_eq!(stored(&nodes[1], "later").await, None);
        tell(&nodes[1], &["DEL", &key("job")]).await;
    }
}

#[tokio::test]
async fn a_record_outlasts_a_rolling_restart_without_data() {
    let testbed = Testbed::start(3).await.unwrap();
    let urls = testbed.urls();
    // A later release's field, and a zone that this host does not know.
    let record = record(1, 0, " later=field").replace("UTC", "Moon/Base");
    store(&testbed.nodes()[2], "job", &record, 5).await;
    for node in testbed.nodes() {
        node.restart(Data::Wipe).await.unwrap();
        let output = ends(&urls, "members copy-marks", 0).await;
        let line = format!("copied 1 job record to {}", node.addr());
        assert!(output.contains(&line), "{output}");
    }
    for node in testbed.nodes() {
        assert_eq!(stored(node, "job").await, Some((record.clone(), 5)));
    }
    assert_eq!(copy(&urls).await, [0; 3]);
}

#[tokio::test]
async fn different_copies_are_merged_as_a_reader_merges_them() {
    let testbed = Testbed::start(2).await.unwrap();
    let (urls, nodes) = (testbed.urls(), testbed.nodes());
    let (short, long) = (" overdue_after=97200000", " overdue_after=270000000");
    // The older run's record has 9 hours left, and the newer run's has 5.
    let cases = [
        ("no-success", (0, long), (0, short), (0, short, 5)),
        ("same-success", (5, long), (5, short), (5, short, 5)),
        ("newer-success", (5, long), (7, short), (7, short, 5)),
        ("missed-success", (5, long), (0, short), (5, long, 9)),
        ("missed-success-without-option", (5, ""), (0, short), (5, "", 5)),
    ];
    for (name, older, newer, (_, tolerance, _)) in cases {
        store(&nodes[0], name, &record(1, older.0, older.1), 9).await;
        store(&nodes[1], name, &record(2, newer.0, newer.1), 5).await;
        let expected = tolerance.strip_prefix(" overdue_after=").unwrap_or("172800000");
        let listed = json(&urls, &["jobs", name]).await;
        assert_eq!(listed["overdue_after_ms"].to_string(), expected, "{name}");
    }
    assert_eq!(copy(&urls).await, [5, 2]);
    for (name, _, _, (last_success, tolerance, hours)) in cases {
        for node in nodes {
            let merged = (record(2, last_success, tolerance), hours);
            assert_eq!(stored(node, name).await, Some(merged), "{name}");
        }
    }
}

#[tokio::test]
async fn a_runs_end_replaces_its_start() {
    let testbed = Testbed::start(2).await.unwrap();
    let ended = record(1, 0, "");
    store(&testbed.nodes()[0], "job", &ended.replace(" 9000 1 ", " 0 - "), 5).await;
    store(&testbed.nodes()[1], "job", &ended, 5).await;
    assert_eq!(copy(&testbed.urls()).await, [1, 0]);
    for node in testbed.nodes() {
        assert_eq!(stored(node, "job").await, Some((ended.clone(), 5)));
    }
}

#[tokio::test]
async fn many_records_are_copied_with_the_documented_permissions() {
    let testbed = Testbed::start(2).await.unwrap();
    let nodes = testbed.nodes();
    let fill = "for i = 1, 1000 do redis.call('SET', 'quorlock:job' .. i .. '#job#views', ARGV[1]) end";
    tell(&nodes[0], &["EVAL", fill, "0", &record(1, 0, "")]).await;
    tell(&nodes[0], &["SET", "other:job#job#views", &record(1, 0, "")]).await;
    let user = ["ACL", "SETUSER", "app", "on", ">pw", "+scan"];
    on_all(&testbed, &[&user[..], &recommended_rights()].concat()).await;
    let urls = Vec::from_iter(nodes.iter().map(|node| format!("redis://app:pw@{}", node.addr())));
    assert_eq!(copy(&urls).await, [0, 1_000]);
    // The original has no expiry, so the copy gets a daily job's 35 days.
    assert_eq!(stored(&nodes[1], "job1000").await.unwrap().1, 35 * 24);
}

#[tokio::test]
async fn records_are_not_copied_between_sets() {
    let testbed = Testbed::start(2).await.unwrap();
    let urls = testbed.urls();
    fail_job(&urls[..1], "job").await;
    fail_job(&urls[1..], "other").await;
    ends(&urls, "members copy-marks", 69).await;
    assert_eq!(stored(&testbed.nodes()[1], "job").await, None);
}

#[tokio::test]
async fn records_are_copied_within_each_partition() {
    let cluster = Cluster::start(3, 0).await;
    let urls = [format!("{}&partitions=2", cluster.url())];
    for partition in [0, 1] {
        let name = name_in(partition, 2);
        let run = format!("run --no-restart-guard --wait 30s --once-per year {name} -- false");
        ends(&urls, &run, 1).await;
    }
    copy(&urls).await;
    for server in cluster.0.nodes() {
        let keys = tell(server, &["KEYS", "*#job#views"]).await;
        for key in keys.as_array().unwrap() {
            tell(server, &["DEL", key.as_str().unwrap()]).await;
        }
        assert_eq!(copy(&urls).await.iter().sum::<u64>(), 2);
    }
    for server in cluster.0.nodes() {
        let keys = tell(server, &["KEYS", "*#job#views"]).await;
        assert_eq!(keys.as_array().unwrap().len(), 2);
    }
}
