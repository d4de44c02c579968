//! The data of 0.1 and 0.2.0.

use std::fs;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::json;

use super::Stored;
use crate::released::{ends, records, value};
use crate::support::json;

#[tokio::test]
async fn locks_and_counters_of_0_1() {
    let stored = Stored::start(&["0.1/locks.keys"]).await;
    let urls = stored.urls();
    // A refused acquire raises the lock's cell above the stored counter, so read that counter first.
    let before = json(&urls, &["show", "deploy"]).await;
    assert_eq!(before["fencing_token"], 1_798_260_477_622_998_u64);
    ends(&urls, "run --no-restart-guard --wait 3s deploy -- true", 75).await;
    let shown = json(&urls, &["show", "deploy"]).await;
    assert_eq!(shown["status"], "held");
    assert_eq!(shown["owner"], "0f8fad5b-d9cb-469f-a165-70867728950e");
    let cell = common::cells::get(stored.node(), "deploy").await;
    assert_eq!(shown["fencing_token"], cell.max(1_798_260_477_622_998));
    stored.assert_token_is_ahead(&["--no-restart-guard"]).await;
    let acquired = json(&urls, &["acquire", "--no-restart-guard", "for-ever"]).await;
    assert!(acquired["fencing_token"].as_u64() > Some(1_698_260_477_289_043));
    // Clients of 0.1 still read it.
    assert_eq!(value(stored.node(), "quorlock:#memory").await, "1798260477000000");
}

#[tokio::test]
async fn reads_record_locks_counters_and_holders_of_0_2() {
    let stored = Stored::start(&["0.2/locks.keys"]).await;
    let (urls, record) = (stored.urls(), value(stored.node(), "quorlock:#node").await);
    let members = json(&urls, &["members"]).await;
    assert_eq!(members["lists"][0]["nodes"], json!([stored.address(0)]));
    assert_eq!(
        members["lists"][0]["clients"],
        json!(["scheduler 1 on db1 (pid 30969)"])
    );
    let said = ends(
        &stored.testbed.urls(),
        "run --connect-timeout 3s other -- true",
        78,
    )
    .await;
    assert!(said.contains("last by scheduler 1 on db1"), "{said}");

    ends(&urls, "run --no-wait deploy -- true", 75).await;
    let shown = json(&urls, &["show", "scheduler"]).await;
    assert_eq!(shown["fencing_token"], 1_798_260_477_318_223_u64);
    let holder = json!({
        "client": "601cb2cbcc", "since": "2026-12-26T04:47:57.318Z", "is_this_client": false,
        "name": "scheduler 1", "host": "db1", "pid": 30969, "version": "0.2.0", "locks": 1,
    });
    assert_eq!(shown["holder"], holder);
    // A new record would start the restart guard.
    stored.assert_token_is_ahead(&["--no-wait"]).await;
    assert_eq!(value(stored.node(), "quorlock:#node").await, record);
}

#[tokio::test]
async fn marks_and_terms_of_0_2() {
    let stored = Stored::start(&["0.2/locks.keys"]).await;
    let urls = stored.urls();
    ends(&urls, "run --once-per 365d -E 9 report -- true", 9).await;
    let end = UNIX_EPOCH + Duration::from_millis(stored.end_of_365_days_ms());
    let shown = json(&urls, &["show", "report"]).await;
    assert_eq!(
        shown["done_until"],
        humantime::format_rfc3339_millis(end).to_string()
    );
    let leader = json(&urls, &["leader", "scheduler"]).await;
    assert_eq!(leader["term"], 1_798_260_477_318_223_u64);
}

#[tokio::test]
async fn handles_of_0_2() {
    let stored = Stored::start(&["0.2/locks.keys"]).await;
    let urls = stored.urls();
    let handles = fs::read_to_string(records().join("0.2/handles.txt")).unwrap();
    let meant = [
        ("deploy", json!(1_798_260_477_622_998_u64)),
        ("plain", json!(null)),
    ];
    assert_eq!(handles.lines().count(), meant.len());
    for (handle, (resource, token)) in handles.lines().zip(meant) {
        let extended = json(&urls, &["extend", handle]).await;
        assert_eq!(
            (&extended["resource"], &extended["fencing_token"]),
            (&json!(resource), &token)
        );
        assert_eq!(json(&urls, &["release", handle]).await["outcome"], "released");
        assert_eq!(value(stored.node(), &format!("quorlock:{resource}")).await, "");
    }
}

#[tokio::test]
async fn the_agreed_view_of_0_2() {
    let stored = Stored::start(&["0.2/changed.keys"]).await;
    let members = json(&stored.urls(), &["members"]).await;
    let set = &members["set"];
    assert_eq!((&set["version"], &set["pinned"]), (&json!(2), &json!(true)));
    assert_eq!(set["members"], json!([stored.address(0)]));
    assert_eq!(members["lists"][0]["nodes"], set["members"]);
    // The view's floor.
    stored.assert_token_is_ahead(&[]).await;
}

#[tokio::test]
async fn handles_unfinished_change_of_0_2() {
    let stored = Stored::start(&["0.2/changing.keys", "0.2/joining.keys"]).await;
    let set = &json(&stored.urls(), &["members", "--follow-changes"]).await["set"];
    assert_eq!((&set["version"], &set["has_proposal"]), (&json!(1), &json!(true)));
    assert_eq!(set["target"], json!([stored.address(1)]));
    ends(
        &stored.urls(),
        "members finish --follow-changes --guard-window 1s --yes",
        0,
    )
    .await;
    // The view that was accepted, not a new one.
    let record = value(&stored.testbed.nodes()[1], "quorlock:#node").await;
    assert!(record.ends_with(" - @0000000223169088"), "{record}");
}
