//! Advice of the commands and calls that take locks or change the nodes.

mod breaking;
mod holding;
mod library;
mod members;

use crate::support::outcome;

/// Runs the tool, and checks its exit code and that it prints `part`. Returns standard output, then standard error.
async fn says(urls: &[String], words: &str, code: i32, part: &str) -> String {
    let words = words.split_whitespace().map(|word| match word {
        "quorlock" => env!("CARGO_BIN_EXE_quorlock"),
        word => word,
    });
    let words = Vec::from_iter(words);
    let (ended, said) = outcome(urls, &words).await;
    assert!(ended == code && said.contains(part), "{words:?}: {ended}: {said}");
    said
}

/// Returns the handle of a new lease.
async fn acquire(urls: &[String], words: &str) -> String {
    let said = says(urls, &format!("acquire {words}"), 0, ":").await;
    said.lines().next().unwrap().to_owned()
}

fn between<'a>(said: &'a str, before: &str, after: &str) -> &'a str {
    let found = said
        .split_once(before)
        .and_then(|(_, rest)| rest.split_once(after));
    found
        .unwrap_or_else(|| panic!("no {before}...{after} in: {said}"))
        .0
}

/// Returns the arguments of the first command that a message names.
fn advised(said: &str) -> &str {
    between(said, "`quorlock ", "`")
}
