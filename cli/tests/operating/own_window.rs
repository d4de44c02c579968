//! Every client needs a long guard window as its own setting, and the stored window only backs that up.

use std::time::Duration;

use common::group::Group;
use common::log::Log;
use common::{all_up, eventually, tell};
use quorlock::testbed::{SERVICE_NAME, Testbed};
use quorlock::{Redlock, WindowError};
use serde_json::Value;
use tempfile::NamedTempFile;

use crate::support::{PATIENCE, ends, finish, json, text, with};
use crate::testbed;

const MINUTES: Duration = Duration::from_mins(5);
const ADVICE: &str = "QUORLOCK_GUARD_WINDOW=5m";

async fn stored_window(urls: &[String]) -> Value {
    json(urls, &["window"]).await["window_ms"].take()
}

fn file_with_the_window() -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, "guard-window = \"5m\"\n").unwrap();
    file
}

#[tokio::test]
async fn window_is_raised_only_with_the_option_or_the_variable() {
    let file = file_with_the_window();
    let with_file = format!("window 5m --config {}", file.path().display());
    for has_append_only_file in ["yes", "no"] {
        let testbed = Testbed::builder()
            .nodes(3)
            .arg("appendonly", has_append_only_file);
        let testbed = testbed.start().await.unwrap();
        let urls = testbed.urls();
        for line in [
            "window 5m",
            "window -q --force 5m",
            "window 5m --guard-window 4m",
            &with_file,
        ] {
            let stderr = ends(&urls, line, 78).await;
            for part in [ADVICE, "--guard-window 5m", "configuration file does not count"] {
                assert!(stderr.contains(part), "{line}: {stderr}");
            }
        }
        assert!(stored_window(&urls).await.is_null());
        ends(&urls, "window 2m --guard-window 2m", 0).await;
        ends(&urls, "window 5m", 78).await;
        assert_eq!(stored_window(&urls).await, 120_000);

        let mut command = with(&urls, &Vec::from_iter(with_file.split(' ')));
        command.env("QUORLOCK_GUARD_WINDOW", "5m");
        let stderr = text(&finish(command).await.stderr);
        assert!(stderr.contains(ADVICE), "{stderr}");
        assert_eq!(stored_window(&urls).await, 300_000);
    }
}

#[tokio::test]
async fn short_same_or_shorter_window_is_never_refused() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    for line in ["window 10s", "window 30s --guard-window 6s"] {
        let output = ends(&urls, line, 0).await;
        assert!(!output.contains("QUORLOCK_GUARD_WINDOW"), "{output}");
    }
    assert_eq!(stored_window(&urls).await, 30_000);
    ends(&urls, "window 5m --guard-window 5m", 0).await;
    for minutes in [5, 2] {
        let output = ends(&urls, &format!("window {minutes}m"), 0).await;
        assert!(
            output.contains(&format!("QUORLOCK_GUARD_WINDOW={minutes}m")),
            "{output}"
        );
        assert_eq!(stored_window(&urls).await, minutes * 60_000);
    }
}

#[tokio::test]
async fn refused_window_shortens_no_registration() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    ends(&urls, "acquire --ttl 1h --guard-window 1h long", 0).await;
    ends(&urls, "window --force 5m", 78).await;
    ends(&urls, "window 5m --guard-window 5m", 75).await;
    ends(&urls, "window --force 5m --guard-window 5m", 0).await;
}

#[tokio::test]
async fn the_library_raises_the_window_only_if_it_has_it() {
    let testbed = testbed().await;
    let builder = || {
        common::builder()
            .urls(testbed.urls())
            .connect_timeout(PATIENCE)
            .observe()
    };
    let unprepared = builder().connect().await.unwrap();
    let prepared = builder().guard_window(MINUTES).connect().await.unwrap();
    all_up(&unprepared).await;
    all_up(&prepared).await;
    for refused in [
        unprepared.set_guard_window(MINUTES).await,
        unprepared.force_guard_window(MINUTES).await,
    ] {
        assert!(
            matches!(refused, Err(WindowError::NotOwnSetting { .. })),
            "{refused:?}"
        );
    }
    assert!(stored_window(&testbed.urls()).await.is_null());
    prepared.set_guard_window(MINUTES).await.unwrap();
    // This client need not have seen the new window in a heartbeat yet.
    unprepared.set_guard_window(MINUTES).await.unwrap();
}

#[tokio::test]
async fn only_a_guarded_command_that_locks_without_the_window_is_warned() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    ends(&urls, "window 5m --guard-window 5m", 0).await;
    let file = file_with_the_window();
    let with_file = format!("run --config {} job -- true", file.path().display());
    for (line, warnings) in [
        ("run job -- true", 1),
        ("run --ttl 5m job -- true", 1),
        ("run --guard-window 1m job -- true", 1),
        ("run --once-per day daily -- true", 1),
        ("acquire detached", 1),
        ("run --guard-window 5m job -- true", 0),
        (&with_file, 0),
        ("run -q job -- true", 0),
        ("run --no-restart-guard job -- true", 0),
        ("status", 0),
        ("locks", 0),
    ] {
        let output = ends(&urls, line, 0).await;
        assert_eq!(output.matches(ADVICE).count(), warnings, "{line}: {output}");
    }
}

#[tokio::test]
async fn running_client_is_warned_once() {
    let (log, _guard) = Log::start();
    let testbed = testbed().await;
    let urls = testbed.urls();
    let running = Redlock::builder().urls(&urls).connect_timeout(PATIENCE);
    let running = running.connect().await.unwrap();
    for minutes in [5, 6] {
        ends(&urls, &format!("window {minutes}m --guard-window 6m"), 0).await;
        let window = Some(Duration::from_mins(minutes));
        eventually("it is adopted", async || running.guard_window() == window).await;
    }
    assert_eq!(log.lines("WARN", "QUORLOCK_GUARD_WINDOW"), 1, "{}", log.text());
}

#[tokio::test]
async fn client_with_a_longer_window_is_advised_a_command_that_works() {
    let testbed = testbed().await;
    let urls = testbed.urls();
    ends(&urls, "window 1m --guard-window 1m", 0).await;
    let run = "run --guard-window 5m job -- true";
    let output = ends(&urls, run, 0).await;
    assert!(!output.contains("remove"), "{output}");
    let command = output.split('`').nth(1).expect(&output);
    ends(&urls, command.strip_prefix("quorlock ").unwrap(), 0).await;
    assert_eq!(ends(&urls, run, 0).await, "");
}

#[tokio::test]
async fn doctor_reports_a_lacking_window_and_strict_accepts_it() {
    // On one machine, only a Sentinel group can be free of other findings.
    let group = Group::start(2).await;
    for sentinel in group.0.sentinels() {
        tell(
            sentinel,
            &["SENTINEL", "SET", SERVICE_NAME, "down-after-milliseconds", "5000"],
        )
        .await;
    }
    let urls = [group.url()];
    ends(&urls, "window 5m --guard-window 5m", 0).await;
    for (options, is_reported) in [
        ("", true),
        ("--guard-window 1m", true),
        ("--guard-window 5m", false),
    ] {
        let output = ends(&urls, &format!("doctor --strict --json {options}"), 0).await;
        let found = [output.contains("window_only_stored"), output.contains(ADVICE)];
        assert_eq!(found, [is_reported; 2], "{options}: {output}");
    }
}
