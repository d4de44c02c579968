//! A change that takes a stored guard window to nodes without an append-only file, which can lose it.

use std::time::Duration;

use common::tell;
use quorlock::testbed::Testbed;
use quorlock::{NodeConfig, Redlock};

use crate::support::{PATIENCE, ends, finish, json, text, with};

/// Starts a server for each element, which says whether that server has an append-only file. The first
/// `members` servers store the window.
async fn servers(files: &[bool], members: usize, window: &str) -> Testbed {
    let testbed = Testbed::start(files.len()).await.unwrap();
    for (node, has_file) in testbed.nodes().iter().zip(files) {
        if !has_file {
            tell(node, &["CONFIG", "SET", "appendonly", "no"]).await;
        }
    }
    let line = format!("window --accept-no-persistence {window}");
    ends(&testbed.urls()[..members], &line, 0).await;
    testbed
}

/// Returns the command that begins a change. Its end would wait for the whole window.
fn begin(target: &[String]) -> String {
    format!("members change --yes --no-finish --to {}", target.join(","))
}

#[tokio::test]
async fn long_window_does_not_leave_the_last_append_only_file() {
    let testbed = servers(&[true, false, false, false], 3, "5m").await;
    let urls = testbed.urls();
    let old = &urls[..3];
    for line in [
        begin(&urls[3..]),
        begin(&urls[1..]),
        begin(&urls[1..3]),
        begin(&urls[3..]) + " --dry-run",
        begin(&urls[3..]) + " --force",
        begin(&urls[3..]) + " --guard-window 4m",
    ] {
        let stderr = ends(old, &line, 78).await;
        for part in ["QUORLOCK_GUARD_WINDOW=5m", "repeat", "--accept-no-persistence"] {
            assert!(stderr.contains(part), "{line}: {stderr}");
        }
    }
    assert!(ends(old, "members undo", 0).await.contains("unchanged"));
    assert!(json(&urls[3..], &["window"]).await["window_ms"].is_null());
}

/// The step of production.md before a move to such nodes.
#[tokio::test]
async fn long_window_moves_once_every_client_has_it() {
    let testbed = servers(&[true, false], 1, "5m").await;
    let urls = testbed.urls();
    let mut command = with(&urls[..1], &Vec::from_iter(begin(&urls[1..]).split(' ')));
    command.env("QUORLOCK_GUARD_WINDOW", "5m");
    let output = finish(command).await;
    assert!(
        text(&output.stdout).starts_with("begun"),
        "{}",
        text(&output.stderr)
    );
}

#[tokio::test]
async fn the_library_plans_the_move_only_if_it_has_the_window() {
    let testbed = servers(&[true, false], 1, "5m").await;
    let urls = testbed.urls();
    let new = NodeConfig::from_url(&urls[1]).unwrap();
    let target = [new.name().clone()];
    let window = Duration::from_mins(5);
    let builder = || {
        let builder = Redlock::builder().url(&urls[0]).spare_node(new.clone());
        builder.connect_timeout(PATIENCE)
    };
    // A long default TTL is not a window: the other clients need not have it.
    for unprepared in [builder(), builder().ttl(window)] {
        let error = unprepared
            .proposer()
            .unwrap()
            .plan(target.clone())
            .await
            .unwrap_err();
        assert!(error.to_string().contains("QUORLOCK_GUARD_WINDOW=5m"), "{error}");
    }
    let mut prepared = builder().guard_window(window).proposer().unwrap();
    prepared.plan(target).await.unwrap();
}

#[tokio::test]
async fn change_that_loses_no_long_window_is_not_refused() {
    for (case, files, members, window) in [
        ("a window of the default length", &[true, false][..], 1, "30s"),
        ("a set that never had the file", &[false, false], 1, "5m"),
        ("one new node has the file", &[true, false, true], 1, "5m"),
        ("a member with the file stays", &[true, true, false], 2, "5m"),
    ] {
        let testbed = servers(files, members, window).await;
        let urls = testbed.urls();
        let output = ends(&urls[..members], &begin(&urls[1..]), 0).await;
        assert!(output.contains("begun"), "{case}: {output}");
    }
}

#[tokio::test]
async fn member_that_is_down_blocks_no_repair() {
    // The member that is down has the file. It is replaced in the first case, and stays in the second.
    for (files, down) in [([true, false, false, false], 0), ([true, true, false, false], 1)] {
        let testbed = servers(&files, 3, "5m").await;
        let urls = testbed.urls();
        testbed.nodes()[down].kill().await.unwrap();
        let output = ends(&urls[..3], &begin(&urls[1..]), 0).await;
        assert!(output.contains("begun"), "{output}");
    }
}

#[tokio::test]
async fn begun_change_is_repeated_undone_and_finished_without_the_flag() {
    let testbed = servers(&[true, false], 1, "31s").await;
    let urls = testbed.urls();
    let (old, new) = urls.split_at(1);
    let accepted = begin(new) + " --accept-no-persistence";
    for (line, outcome) in [
        (accepted.clone(), "begun"),
        (begin(new), "unchanged"),
        ("members undo".to_owned(), "undone"),
        (accepted, "begun"),
        ("members finish --follow-changes".to_owned(), "finished"),
        (begin(new), "unchanged"),
    ] {
        let output = ends(old, &line, 0).await;
        assert!(output.contains(&format!("{outcome};")), "{line}: {output}");
    }
    assert_eq!(json(new, &["window"]).await["window_ms"], 31_000);
}
