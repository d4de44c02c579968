//! The script that takes its own lock.

use std::fs;

use tempfile::TempDir;

use super::{WORK, block, end_work, executable, sh, vacant, working};
use crate::one_node;
use crate::support::{finish, holder, text};

/// Prints the lock that the work runs under, and each of its arguments.
const REPORT: &str = r#"printf '[%s]' "$QUORLOCK_RESOURCE" "$@""#;

/// Returns a directory with the recipe as `my import`, and with this work.
fn install(work: &str) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    executable(&directory, "import-files", work);
    // The file stays executable, and gets the page's own first line.
    executable(&directory, "my import", "");
    let script = block("sh", "QUORLOCK_RESOURCE");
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
        "quorlock run import -- './my import'",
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
