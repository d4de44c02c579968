//! The operators' commands and the table of fencing counters: a lock's counter is the larger of its cell and its counter key.

use common::{cells, tell};
use quorlock::testbed::{Testbed, Value};

use crate::support::{ends, finish, json, on_all, text, with};
use crate::testbed;

const HOUR: u64 = 3_600_000_000;

async fn token(urls: &[String], name: &str) -> u64 {
    let printed = ends(
        urls,
        &format!("-q run {name} -- printenv QUORLOCK_FENCING_TOKEN"),
        0,
    )
    .await;
    printed.lines().next().unwrap().parse().unwrap()
}

async fn set_cells(testbed: &Testbed, name: &str, value: u64) {
    for node in testbed.nodes() {
        cells::set(node, name, value).await;
    }
}

/// Creates a user with all rights except these changes. Returns its URLs.
async fn user(testbed: &Testbed, changes: &str) -> Vec<String> {
    let rules = format!("ACL SETUSER app reset on >pw ~* &* +@all {changes}");
    on_all(testbed, &Vec::from_iter(rules.split(' '))).await;
    let nodes = testbed.nodes().iter();
    nodes
        .map(|node| format!("redis://app:pw@{}", node.addr()))
        .collect()
}

#[tokio::test]
async fn show_reports_larger_of_cell_and_key() {
    let testbed = testbed().await;
    let urls = user(&testbed, "-bitfield -getrange").await;
    assert!(
        ends(&urls, "show job", 0)
            .await
            .contains("no node has a lock or a fencing token")
    );

    let cell = (1 << 53) - 3;
    set_cells(&testbed, "job", cell).await;
    let shown = ends(&urls, "show job", 0).await;
    assert!(shown.starts_with("job: free\n"), "{shown}");
    assert_eq!(shown.matches(&format!(": free, counter {cell}\n")).count(), 3);
    for (key, counter, is_shared) in [(7, cell, true), (cell, cell, false), (cell + 1, cell + 1, false)] {
        on_all(&testbed, &["SET", "quorlock:job#fence", &key.to_string()]).await;
        let shown = json(&urls, &["show", "job"]).await;
        assert_eq!(shown["fencing_token"], counter, "{shown}");
        assert_eq!(shown["is_counter_shared"], is_shared, "{shown}");
    }
}

#[tokio::test]
async fn table_is_neither_lock_nor_leak() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    // Only the last node has a key. The listing must not take the cells of the others for a sign that it has returned the name.
    set_cells(&testbed, "job", 7).await;
    assert!(!ends(&urls, "locks", 0).await.contains("#counters"));
    assert!(!text(&finish(with(&urls, &["locks", "--leaked"])).await.stdout).contains("expiry"));
    tell(&testbed.nodes()[2], &["SET", "quorlock:job#fence", "5"]).await;
    let leaked = text(&finish(with(&urls, &["locks", "--leaked"])).await.stdout);
    assert_eq!(
        leaked
            .matches("job: a counter of fencing tokens has no expiry")
            .count(),
        1,
        "{leaked}"
    );
}

#[tokio::test]
async fn table_of_other_type_has_unknown_format() {
    let testbed = testbed().await;
    on_all(&testbed, &["RPUSH", cells::TABLE, "x"]).await;
    assert!(ends(&testbed.urls(), "show job", 69).await.contains(cells::TABLE));
    let broken = json(&testbed.urls(), &["break", "--counter", "job"]).await;
    assert_eq!(broken["outcome"], "nothing_to_break");
    assert_eq!(
        tell(&testbed.nodes()[0], &["LLEN", cells::TABLE]).await,
        Value::Int(1)
    );
}

#[tokio::test]
async fn break_clears_only_implausible_cells() {
    let testbed = testbed().await;
    let (urls, nodes) = (testbed.urls(), testbed.nodes());
    let now = token(&urls, "first").await;
    let (believed, absurd) = (now + HOUR, 2 * now);
    set_cells(&testbed, "other", absurd).await;
    for (node, cell) in nodes.iter().zip([believed, absurd, absurd]) {
        cells::set(node, "job", cell).await;
    }
    assert!(
        ends(&urls, "acquire --no-wait job", 69)
            .await
            .contains("quorlock break --counter")
    );

    let limited = user(&testbed, "-bitfield").await;
    assert!(
        ends(&limited, "break --counter job", 69)
            .await
            .contains("+bitfield")
    );
    on_all(&testbed, &["SET", "quorlock:keyed#fence", &absurd.to_string()]).await;
    assert_eq!(
        json(&limited, &["break", "--counter", "keyed"]).await["outcome"],
        "broken"
    );

    let broken = json(&urls, &["break", "--counter", "job"]).await;
    let outcomes = [0, 1, 2].map(|node| broken["nodes"][node]["outcome"].as_str().unwrap());
    assert_eq!(outcomes, ["no such counter", "deleted", "deleted"]);
    assert!(cells::get(&nodes[0], "job").await >= believed);
    assert_eq!(cells::get(&nodes[1], "job").await, 0);
    assert_eq!(cells::get(&nodes[1], "other").await, absurd);
    assert!(token(&urls, "job").await > now);
}

#[tokio::test]
async fn handle_above_its_cell_is_extended() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    let acquired = json(&urls, &["acquire", "--counter-retention", "1h", "job"]).await;
    set_cells(&testbed, "job", 7).await;
    let extended = json(&urls, &["extend", acquired["handle"].as_str().unwrap()]).await;
    assert_eq!(extended["fencing_token"], acquired["fencing_token"]);
}

#[tokio::test]
async fn user_without_bitfield_counts_in_key_above_cell() {
    let testbed = testbed().await;
    let ahead = token(&testbed.urls(), "first").await + HOUR;
    set_cells(&testbed, "job", ahead).await;
    let limited = token(&user(&testbed, "-bitfield").await, "job").await;
    assert!(limited > ahead);
    assert_eq!(cells::get(&testbed.nodes()[0], "job").await, ahead);
    assert!(token(&testbed.urls(), "job").await > limited);
}

#[tokio::test]
async fn user_without_access_to_table_gets_tokens_and_advice() {
    let testbed = testbed().await;
    // All keys of the prefix, except those that begin with "#c".
    let urls = user(&testbed, "resetkeys ~quorlock:[^#]* ~quorlock:#[^c]*").await;
    let first = token(&urls, "job").await;
    let second = token(&urls, "job").await;
    assert!(second > first);
    assert_eq!(json(&urls, &["show", "job"]).await["fencing_token"], second);
    let doctor = json(&urls, &["doctor"]).await;
    assert_eq!(doctor["errors"], 0, "{doctor}");
    assert!(
        doctor.to_string().contains("cannot_use_counter_table"),
        "{doctor}"
    );
}
