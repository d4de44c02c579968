//! The script that takes its own lock.

use std::fs;

use quorlock::testbed::{Data, Testbed};
use tempfile::TempDir;

use super::{WORK, block, end_work, executable, exits, sh, vacant, working};
use crate::one_node;
use crate::support::{Running, finish, holder, text};

/// Prints the lock that the work runs under, and each of its arguments.
const REPORT: &str = r#"printf '[%s]' "$QUORLOCK_RESOURCE" "$@""#;

/// Returns a directory with the recipe as `my import`, and with this work.
fn install(work: &str) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    executable(&directory, "import-files", work);
    // The file stays executable, and gets the page's own first line.
    executable(&directory, "my import", "");
    let script = block("sh", "./import-files");
    fs::write(directory.path().join("my import"), script).unwrap();
    directory
}

async fn code_and_stdout(urls: &[String], directory: &TempDir, line: &str) -> (Option<i32>, String) {
    let output = finish(sh(urls, directory, line)).await;
    (output.status.code(), text(&output.stdout))
}

#[tokio::test]
async fn the_script_holds_its_lock_until_its_work_ends() {
    let (testbed, directory) = (one_node().await, install(WORK));
    let urls = testbed.urls();
    let first = working(sh(&urls, &directory, "'./my import'")).await;
    let second = code_and_stdout(&urls, &directory, "'./my import'").await;
    assert_eq!(second, (Some(75), String::new()));
    end_work(first, 4).await;
    vacant(&testbed, "import").await;
}

#[tokio::test]
async fn the_script_runs_once_with_its_arguments_however_it_is_called() {
    let directory = install(REPORT);
    for call in [
        "'./my import'",
        "sh 'my import'",
        "PATH=$PWD:$PATH 'my import'",
        "quorlock run import -- env IMPORT_LOCKED=1 './my import'",
        "quorlock run other -- './my import'",
    ] {
        let testbed = one_node().await;
        let line = format!("{call} 'two  words' '' '*' --help");
        let ran = code_and_stdout(&testbed.urls(), &directory, &line).await;
        let expected = "[import][two  words][][*][--help]";
        assert_eq!(ran, (Some(0), expected.to_owned()), "{call}");
    }
}

#[tokio::test]
async fn another_lock_does_not_stand_in_for_the_scripts_lock() {
    let (testbed, directory) = (one_node().await, install(REPORT));
    let urls = testbed.urls();
    let _holder = holder(&urls, "import").await;
    let ran = code_and_stdout(&urls, &directory, "quorlock run other -- './my import'").await;
    assert_eq!(ran, (Some(75), String::new()));
}

#[tokio::test]
async fn the_script_waits_for_the_restart_guard() {
    let (testbed, directory) = (Testbed::start(1).await.unwrap(), install(REPORT));
    let line = "QUORLOCK_TTL=7s QUORLOCK_GUARD_WINDOW=7s './my import'";
    testbed.nodes()[0].kill().await.unwrap();
    let in_outage = code_and_stdout(&testbed.urls(), &directory, line).await;
    assert_eq!(in_outage, (Some(69), String::new()));
    testbed.nodes()[0].restart(Data::Keep).await.unwrap();
    let after_restart = code_and_stdout(&testbed.urls(), &directory, line).await;
    assert_eq!(after_restart, (Some(0), "[import]".to_owned()));
}

#[tokio::test]
async fn a_failed_command_ends_the_script_under_sh_e() {
    let (testbed, directory) = (one_node().await, install("exit 3"));
    let line = "echo 'echo published' >>'my import'; sh -e 'my import'";
    let ran = code_and_stdout(&testbed.urls(), &directory, line).await;
    assert_eq!(ran, (Some(3), String::new()));
}

/// A daemon keeps the variables of the script or the run that has started it.
#[tokio::test]
async fn a_daemon_takes_the_lock_for_its_own_calls() {
    let daemon = r#"[ ! -e started ] || exec echo unlocked
        touch started
        (read go <go; './my import'; echo $? >code) >daemon.log 2>&1 &"#;
    for start in ["'./my import'", "quorlock run import -- ./import-files"] {
        let (testbed, directory) = (one_node().await, install(daemon));
        let urls = testbed.urls();
        let started = code_and_stdout(&urls, &directory, &format!("mkfifo go code; {start}")).await;
        assert_eq!(started, (Some(0), String::new()));
        let _holder = holder(&urls, "import").await;
        let called = code_and_stdout(&urls, &directory, "echo >go; cat code").await;
        assert_eq!(called, (Some(0), "75\n".to_owned()), "{start}");
    }
}

#[tokio::test]
async fn an_entry_point_locks_only_its_migration_and_stops_if_that_fails() {
    let (testbed, directory) = (one_node().await, tempfile::tempdir().unwrap());
    executable(&directory, "migrate", WORK);
    executable(&directory, "entry", &block("sh", "./migrate"));
    let replica = || {
        sh(
            &testbed.urls(),
            &directory,
            "./entry sh -c 'echo serving; read end'",
        )
    };
    let mut first = working(replica()).await;
    let mut second = Running::start(replica());
    assert!(second.said().await.contains("waiting"));
    first.send_line("0").await;
    assert_eq!(first.line().await, "serving");

    assert_eq!(second.line().await, "working");
    end_work(second, 3).await;
    first.send_line("end").await;
    exits(first, 0).await;
}
