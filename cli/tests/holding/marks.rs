//! A mark ends when it was meant to, survives eviction until then, and can be seen and deleted (L7).

use std::time::UNIX_EPOCH;

use common::tell;
use quorlock::testbed::{TestNode, Testbed};
use serde_json::json;

use super::occurrences::run;
use crate::support::{AWAIT_ALL_NODES, ends, finish, json, text, with};
use crate::testbed;

const MONDAY: &str = "quorlock:job#for:monday#done#done";
const HOUR_MS: i64 = 3_600_000;

async fn evicting(nodes: usize) -> Testbed {
    let testbed = Testbed::builder().nodes(nodes);
    testbed
        .arg("maxmemory-policy", "volatile-lru")
        .start()
        .await
        .unwrap()
}

/// Deletes the marks that a `volatile-*` policy can evict.
async fn evict(nodes: &[TestNode]) {
    let script = "for _, key in ipairs(redis.call('KEYS', '*#done')) do \
                  if redis.call('PTTL', key) >= 0 then redis.call('DEL', key) end end";
    for node in nodes {
        tell(node, &["EVAL", script, "0"]).await;
    }
}

/// Starts the job with all nodes connected. Returns whether its command ran.
async fn runs(urls: &[String], options: &[&str]) -> bool {
    let patient = Vec::from_iter(AWAIT_ALL_NODES.split(' '));
    let ran = run(urls, &[options, &patient].concat(), "echo x").await;
    assert_eq!(ran.0, 0, "{options:?}: {ran:?}");
    ran.1 == "x\n"
}

async fn runs_for_monday(urls: &[String]) -> bool {
    runs(urls, &["--once-for=monday", "--remember=1h"]).await
}

async fn life_ms(node: &TestNode) -> i64 {
    tell(node, &["PTTL", MONDAY]).await.as_int().unwrap()
}

/// Returns the key of the node's only backup.
async fn backup(node: &TestNode) -> String {
    let keys = tell(node, &["KEYS", "*#marks:*"]).await;
    let [key] = keys.as_array().unwrap() else {
        panic!("{keys:?}")
    };
    key.as_str().unwrap().to_owned()
}

#[tokio::test]
async fn marks_survive_volatile_eviction() {
    let testbed = evicting(3).await;
    let mut urls = testbed.urls();
    for (node, url) in testbed.nodes().iter().zip(&mut urls) {
        let user = ["ACL", "SETUSER", "locker", "on", ">secret"];
        tell(node, &[&user[..], &common::recommended_rights()].concat()).await;
        *url = url.replace("://", "://locker:secret@");
    }
    for once in ["--once-for=100% a#b", "--once-per=year", "--once-per=365days"] {
        let failed = run(&urls, &[once, "--attempts=1"], "exit 3").await;
        assert_eq!(failed.0, 3, "{failed:?}");
        evict(testbed.nodes()).await;
        let refused = run(&urls, &[once, "--attempts=1"], "exit 3").await;
        assert_eq!(refused.0, 75, "{once}: {refused:?}");
        assert!(runs(&urls, &[once]).await);
        evict(testbed.nodes()).await;
        assert!(!runs(&urls, &[once]).await, "{once}");
    }
    assert!(json(&urls, &["show", "job"]).await["done_until"].is_string());
}

#[tokio::test]
async fn expired_backup_copy_is_removed_on_next_write() {
    let testbed = evicting(1).await;
    let (urls, node) = (testbed.urls(), &testbed.nodes()[0]);
    assert!(runs_for_monday(&urls).await);
    let backup = backup(node).await;
    let ended = format!("1\n5 999:3600000 {MONDAY}\n5 999:1000 quorlock:other#done");
    tell(node, &["SET", &backup, &ended]).await;
    evict(testbed.nodes()).await;
    assert!(runs_for_monday(&urls).await);
    let stored = tell(node, &["GET", &backup]).await;
    assert_eq!(stored.as_str().unwrap().lines().count(), 2, "{stored:?}");
}

#[tokio::test]
async fn newer_backup_format_fails_run_and_is_kept() {
    let testbed = evicting(1).await;
    let (urls, node) = (testbed.urls(), &testbed.nodes()[0]);
    assert!(runs_for_monday(&urls).await);
    let backup = backup(node).await;
    tell(node, &["SET", &backup, "v2 later"]).await;
    evict(testbed.nodes()).await;
    let (code, _, said) = run(&urls, &["--once-for=monday"], "true").await;
    assert!(code == 69 && said.contains(&backup), "{said}");
    assert_eq!(tell(node, &["GET", &backup]).await.as_str(), Some("v2 later"));
}

#[tokio::test]
async fn change_preserves_mark_expiry_despite_eviction() {
    let check = async |is_evicted| {
        let testbed = evicting(2).await;
        let (urls, nodes) = (testbed.urls(), testbed.nodes());
        let window = finish(with(&urls[..1], &["window", "2s", "--force"])).await;
        assert!(window.status.success(), "{window:?}");
        assert!(runs_for_monday(&urls[..1]).await);
        let before = life_ms(&nodes[0]).await;
        if is_evicted {
            evict(nodes).await;
        }
        json(&urls[..1], &["members", "change", "--to", &urls[1], "--yes"]).await;
        let after = life_ms(&nodes[1]).await;
        assert!((HOUR_MS / 2..=before).contains(&after), "{before} {after}");
        evict(nodes).await;
        assert!(!runs_for_monday(&urls[1..]).await);
    };
    tokio::join!(check(false), check(true));
}

#[tokio::test]
async fn repair_preserves_mark_expiry() {
    let testbed = testbed().await;
    tell(&testbed.nodes()[0], &["SET", MONDAY, "999:3600000", "EX", "600"]).await;
    assert!(!runs_for_monday(&testbed.urls()).await);
    for node in testbed.nodes() {
        let life = life_ms(node).await;
        assert!((1..=HOUR_MS / 4).contains(&life), "{life}");
    }
}

#[tokio::test]
async fn permanent_0_2_1_mark_gains_expiry_on_read() {
    let testbed = evicting(1).await;
    let node = &testbed.nodes()[0];
    tell(node, &["SET", MONDAY, "999:3600000"]).await;
    assert!(!runs_for_monday(&testbed.urls()).await);
    assert!((HOUR_MS / 2..=HOUR_MS).contains(&life_ms(node).await));
}

#[tokio::test]
async fn an_operator_sees_and_deletes_marks() {
    let testbed = evicting(3).await;
    let (urls, nodes) = (testbed.urls(), testbed.nodes());
    assert!(runs(&urls, &["--once-for=a#b"]).await);
    evict(nodes).await;
    tell(&nodes[0], &["SET", MONDAY, "999:3600000"]).await;
    tell(&nodes[0], &["SET", "quorlock:job#x#for:1#done#done", "999:1000"]).await;

    let mut marks = json(&urls, &["show", "--marks", "job"]).await["marks"].take();
    assert!(marks[0]["remaining_ms"].take().is_u64(), "{marks}");
    let expected = json!([
        {"name": "for:a%23b", "occurrence": "a#b", "is_done": true, "attempts": null, "remaining_ms": null, "nodes": 3},
        {"name": "for:monday", "occurrence": "monday", "is_done": true, "attempts": null, "remaining_ms": null, "nodes": 1},
    ]);
    assert_eq!(marks, expected);
    let shown = text(&finish(with(&urls, &["show", "--marks", "job"])).await.stdout);
    let permanent = "mark for:monday: monday is done, no expiry, on 1 of 3 nodes\n";
    assert!(shown.ends_with(permanent), "{shown}");

    for (mark, outcome, code) in [
        ("for:a%23b", "broken", 0),
        ("for:monday", "broken", 0),
        ("for:monday", "nothing_to_break", 1),
        ("x#for:1", "nothing_to_break", 1),
    ] {
        let printed = ends(&urls, &format!("--json break --mark {mark} job"), code).await;
        let broken: serde_json::Value = serde_json::from_str(&printed).unwrap();
        assert_eq!(broken["outcome"], outcome, "{broken}");
    }
    assert!(runs(&urls, &["--once-for=a#b"]).await && runs_for_monday(&urls).await);

    // A quorum is not enough: the third node may have the mark.
    nodes[2].kill().await.unwrap();
    for command in [
        &["show", "--marks", "job"][..],
        &["break", "--mark=for:monday", "job"],
    ] {
        assert_eq!(finish(with(&urls, command)).await.status.code(), Some(69));
    }
}

#[tokio::test]
async fn show_lists_done_periods_without_scan() {
    let testbed = evicting(1).await;
    let (urls, node) = (testbed.urls(), &testbed.nodes()[0]);
    // A zone that is far from midnight, so that all commands see the same periods.
    let hour = UNIX_EPOCH.elapsed().unwrap().as_secs() / 3_600 % 24;
    let zone = if (6..18).contains(&hour) {
        "UTC"
    } else {
        "Etc/GMT+12"
    };
    let printed = async |arguments: &[&str]| {
        let mut command = with(&urls, arguments);
        command.env("TZ", zone);
        let output = finish(command).await;
        assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
        text(&output.stdout)
    };
    tell(node, &["ACL", "SETUSER", "default", "-scan"]).await;
    // An attempt is no success.
    let failing = ["run", "--once-per=year", "--attempts=2", "job", "--", "false"];
    assert_eq!(finish(with(&urls, &failing)).await.status.code(), Some(1));
    let mut expected = [false; 4];
    for (index, unit) in ["day", "week", "month", "year"].into_iter().enumerate() {
        let period = printed(&[
            "run",
            "--once-per",
            unit,
            "job",
            "--",
            "printenv",
            "QUORLOCK_PERIOD",
        ])
        .await;
        expected[index] = true;
        let shown: serde_json::Value =
            serde_json::from_str(&printed(&["show", "--json", "job"]).await).unwrap();
        assert_eq!(
            [0, 1, 2, 3].map(|index| shown["periods"][index]["is_done"] == true),
            expected
        );
        assert_eq!(shown["periods"][index]["occurrence"], period.trim());
        let shown = printed(&["show", "job"]).await;
        assert!(
            shown.starts_with(&format!("job: done for {}: ", period.trim())),
            "{shown}"
        );
    }
    evict(testbed.nodes()).await;
    let shown = printed(&["show", "job"]).await;
    let done = shown.matches(": done for ").chain(shown.matches("; done for "));
    assert_eq!(done.count(), 4, "{shown}");
}

#[tokio::test]
async fn break_accepts_a_period_as_show_prints_it() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    assert!(runs_for_monday(&urls).await);
    for once in [
        "per=day",
        "per=week",
        "per=month",
        "per=year",
        "per=365days",
        "for=a#b",
    ] {
        let job = [&format!("--once-{once}"), "--attempts=2"];
        let (_, period, _) = run(&urls, &job, "echo $QUORLOCK_PERIOD").await;
        ends(&urls, &format!("break --mark {} job", period.trim()), 0).await;
        let marks = json(&urls, &["show", "--marks", "job"]).await["marks"].take();
        assert_eq!(marks.as_array().unwrap().len(), 1, "{once}: {marks}");
    }
    assert!(!runs_for_monday(&urls).await);
}

#[tokio::test]
async fn break_with_yes_names_owner() {
    for yes in ["--yes", "-y", "--force"] {
        let said = ends(&[], &format!("break {yes} job"), 2).await;
        assert!(
            said.contains("--owner") && said.contains("quorlock show"),
            "{said}"
        );
    }
}

#[tokio::test]
async fn missing_mark_exits_with_1_without_the_right_to_scan() {
    let testbed = crate::one_node().await;
    let urls = testbed.urls();
    tell(&testbed.nodes()[0], &["ACL", "SETUSER", "default", "-scan"]).await;
    ends(&urls, "run --once-for monday job -- true", 0).await;
    let said = ends(&urls, "break --mark monday job", 69).await;
    assert!(said.contains("+scan"), "{said}");
    ends(&urls, "break --mark for:monday job", 0).await;
    ends(&urls, "break --mark for:monday job", 1).await;
}
