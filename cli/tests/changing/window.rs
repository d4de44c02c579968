//! Changes of a set that stores a long guard window, by callers with and without that window as their own.

use std::time::Duration;

use common::log::Log;
use quorlock::change::ChangeError;
use quorlock::testbed::Testbed;
use quorlock::{NodeConfig, Redlock};

use crate::support::{PATIENCE, ends, finish, json, text, with};

const ADVICE: &str = "QUORLOCK_GUARD_WINDOW=5m";

/// Starts `count` servers, of which the first `members` store the window.
async fn servers(count: usize, members: usize, window: &str) -> Testbed {
    let testbed = Testbed::start(count).await.unwrap();
    let line = format!("window {window} --guard-window {window}");
    ends(&testbed.urls()[..members], &line, 0).await;
    testbed
}

/// Returns the command that begins a change. Its end would wait for the whole window.
fn begin(target: &[String]) -> String {
    format!("members change --yes --no-finish --to {}", target.join(","))
}

#[tokio::test]
async fn member_that_answers_is_not_removed_by_a_caller_without_the_window() {
    let testbed = servers(4, 3, "5m").await;
    let urls = testbed.urls();
    let old = &urls[..3];
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "guard-window = \"5m\"\n").unwrap();
    for line in [
        begin(&urls[3..]),
        begin(&urls[1..]),
        begin(&urls[1..3]),
        begin(&urls[3..]) + " --dry-run",
        begin(&urls[3..]) + " --force",
        begin(&urls[3..]) + " --guard-window 4m",
        begin(&urls[3..]) + " --config " + file.path().to_str().unwrap(),
    ] {
        let stderr = ends(old, &line, 78).await;
        for part in [ADVICE, "--guard-window 5m", "configuration file does not count"] {
            assert!(stderr.contains(part), "{line}: {stderr}");
        }
    }
    assert!(ends(old, "members undo", 0).await.contains("unchanged"));
    assert!(json(&urls[3..], &["window"]).await["window_ms"].is_null());
}

#[tokio::test]
async fn long_window_moves_once_every_client_has_it() {
    let testbed = servers(2, 1, "5m").await;
    let urls = testbed.urls();
    let mut command = with(&urls[..1], &Vec::from_iter(begin(&urls[1..]).split(' ')));
    command.env("QUORLOCK_GUARD_WINDOW", "5m");
    let output = finish(command).await;
    let stderr = text(&output.stderr);
    assert!(text(&output.stdout).starts_with("begun"), "{stderr}");
    assert!(!stderr.contains(ADVICE), "{stderr}");
}

#[tokio::test]
async fn the_library_plans_the_move_only_if_it_has_the_window() {
    let (log, _guard) = Log::start();
    let testbed = servers(2, 1, "5m").await;
    let urls = testbed.urls();
    let [old, new] = [0, 1].map(|at| NodeConfig::from_url(&urls[at]).unwrap());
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
        assert!(matches!(error, ChangeError::WindowOnlyStored { .. }), "{error}");
    }
    let mut prepared = builder().guard_window(window).proposer().unwrap();
    prepared.plan(target).await.unwrap();
    assert_eq!(log.lines("WARN", ADVICE), 0);

    let grown = [old.name().clone(), new.name().clone()];
    builder().proposer().unwrap().plan(grown).await.unwrap();
    assert_eq!(log.lines("WARN", ADVICE), 1);
}

#[tokio::test]
async fn window_of_up_to_the_default_length_refuses_no_change() {
    for options in ["", " --guard-window 6s"] {
        let testbed = servers(2, 1, "30s").await;
        let urls = testbed.urls();
        let output = ends(&urls[..1], &(begin(&urls[1..]) + options), 0).await;
        assert!(output.contains("begun"), "{output}");
        assert!(!output.contains("QUORLOCK_GUARD_WINDOW"), "{output}");
    }
}

#[tokio::test]
async fn repair_without_the_window_gets_only_a_warning() {
    for repair in ["add", "pin", "replace a dead member"] {
        let testbed = servers(4, 3, "5m").await;
        let urls = testbed.urls();
        let line = match repair {
            "add" => begin(&urls),
            "pin" => begin(&urls[..3]) + " --pin",
            _ => {
                testbed.nodes()[0].kill().await.unwrap();
                begin(&urls[1..])
            }
        };
        let output = ends(&urls[..3], &line, 0).await;
        assert!(
            output.contains("begun") && output.contains(ADVICE),
            "{repair}: {output}"
        );
    }
}

#[tokio::test]
async fn begun_change_is_repeated_undone_and_finished_without_the_window() {
    let testbed = servers(2, 1, "31s").await;
    let urls = testbed.urls();
    let (old, new) = urls.split_at(1);
    let prepared = begin(new) + " --guard-window 31s";
    for (line, outcome) in [
        (prepared.clone(), "begun"),
        (begin(new), "unchanged"),
        ("members undo".to_owned(), "undone"),
        (prepared, "begun"),
        ("members finish --follow-changes".to_owned(), "finished"),
        (begin(new), "unchanged"),
    ] {
        let output = ends(old, &line, 0).await;
        assert!(output.contains(&format!("{outcome};")), "{line}: {output}");
    }
    assert_eq!(json(new, &["window"]).await["window_ms"], 31_000);
}
