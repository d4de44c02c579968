//! What was released keeps working. `tests/released/` has the records of each release.

mod beside;
mod interface;
mod later;
#[cfg(feature = "metrics")]
mod metrics;
mod rights;
mod script;
mod stored;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::{env, fs};

use common::tell;
use quorlock::testbed::TestNode;

use crate::support::{finish, text, with};

fn records() -> PathBuf {
    common::root().join("tests/released")
}

/// Checks that today's facts include those that each release has in its file of this name. With `QUORLOCK_RECORD=RELEASE`, first
/// writes that release's file.
fn assert_kept(file: &str, today: &BTreeSet<String>) {
    if let Some(release) = env::var_os("QUORLOCK_RECORD") {
        let lines: String = today.iter().map(|fact| format!("{fact}\n")).collect();
        fs::write(records().join(release).join(file), lines).unwrap();
    }
    let folders = fs::read_dir(records())
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let files: Vec<PathBuf> = folders
        .map(|folder| folder.join(file))
        .filter(|file| file.exists())
        .collect();
    assert!(!files.is_empty(), "no release has a {file}");
    for file in files {
        let released = fs::read_to_string(&file).unwrap();
        let gone: Vec<&str> = released.lines().filter(|fact| !today.contains(*fact)).collect();
        assert!(
            gone.is_empty(),
            "{} has what is gone today: {gone:#?}",
            file.display()
        );
    }
}

/// Runs the tool with these words, and checks its exit code. Returns standard output, followed by standard error.
async fn ends(urls: &[String], words: &str, code: i32) -> String {
    let output = finish(with(urls, &Vec::from_iter(words.split(' ')))).await;
    let said = text(&output.stdout) + &text(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{words}: {said}");
    said
}

/// Returns a key's value; empty if there is none.
async fn value(node: &TestNode, key: &str) -> String {
    tell(node, &["GET", key])
        .await
        .as_str()
        .unwrap_or_default()
        .to_owned()
}
