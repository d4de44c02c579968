//! The last release on nodes that have the records of scheduled jobs.

use std::collections::BTreeSet;

use common::tell;
use quorlock::testbed::Testbed;
use serde_json::Value;

use super::{TODAY, Tool, released_tool};
use crate::support::{AWAIT_ALL_NODES, finish, text};

fn yearly(rest: &str) -> String {
    format!("run {AWAIT_ALL_NODES} --once-per year --tz UTC {rest}")
}

/// Returns what the commands that inspect locks print.
async fn reports(tool: &Tool) -> Vec<String> {
    let mut printed = Vec::new();
    for words in ["show done", "show failed", "locks", "locks --leaked"] {
        printed.push(tool.ends(words, 0).await);
    }
    printed
}

/// Returns the codes of the doctor's findings about keys. Those about speed depend on the machine's load.
async fn findings(tool: &Tool) -> BTreeSet<String> {
    let doctor = finish(tool.command("doctor --json")).await;
    let doctor: Value = serde_json::from_str(&text(&doctor.stdout)).unwrap();
    let findings = doctor["findings"].as_array().unwrap().iter();
    let codes = findings.map(|finding| finding["code"].to_string());
    let is_about_keys = |code: &String| {
        ["key", "expiry", "mark", "format"]
            .iter()
            .any(|word| code.contains(word))
    };
    codes.filter(is_about_keys).collect()
}

#[tokio::test]
#[ignore = "make compat"]
async fn the_last_release_ignores_the_records_of_jobs() {
    let testbed = Testbed::start(5).await.unwrap();
    let [released, today] =
        [&*released_tool(), TODAY].map(|path| Tool::new(path, &testbed.urls()[..3]).for_a_change());
    today.ends(&yearly("done -- true"), 0).await;
    today.ends(&yearly("failed -- false"), 1).await;
    today.ends(&yearly("forgotten -- true"), 0).await;

    // The trial lock of `doctor` may raise a counter that `show` prints, so no `doctor` runs between the reports.
    let with_records = (findings(&released).await, reports(&released).await);
    let mut records = Vec::new();
    for name in ["done", "failed", "forgotten"] {
        let key = format!("quorlock:{name}#job#views");
        let record = tell(&testbed.nodes()[0], &["GET", &key]).await;
        records.push((key.clone(), record.as_str().unwrap().to_owned()));
        today.ends(&format!("jobs --forget {name}"), 0).await;
    }
    assert_eq!(reports(&released).await, with_records.1);
    assert_eq!(findings(&released).await, with_records.0);
    for (key, record) in &records[..2] {
        for node in &testbed.nodes()[..3] {
            tell(node, &["SET", key, record, "EX", "3600"]).await;
        }
    }

    released.ends(&yearly("-E 9 done -- true"), 9).await;
    released.ends(&yearly("-E 9 forgotten -- true"), 9).await;
    released.ends(&yearly("failed -- true"), 0).await;
    assert_eq!(today.json("jobs failed").await["state"], "done");
    released.ends(&yearly("--attempts 2 old -- false"), 1).await;
    let shown = today.ends("show old", 0).await;
    assert!(
        shown.starts_with("old: not done for 2") && shown.contains(": 1 attempt begun\n"),
        "{shown}"
    );

    let to = testbed.urls()[2..].join(",");
    released.ends(&format!("members change --yes --to {to}"), 0).await;
    released
        .ends(&yearly(&format!("--nodes {to} -E 9 done -- true")), 9)
        .await;
    assert_eq!(
        today.json(&format!("jobs --nodes {to} done")).await["state"],
        "done"
    );
}
