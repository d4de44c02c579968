//! Advice about servers and their rights.

mod deployments;
mod lists;
mod rights;
mod states;
mod unfit;

use quorlock::testbed::{TestNode, Testbed};
use serde_json::Value;

use crate::one_node;
use crate::support::{finish, tool, with};

async fn run(urls: &[String], options: &str) -> (i32, String) {
    tool(urls, &format!("run --no-wait {options} job -- echo WORK")).await
}

async fn assert_locks(urls: &[String], options: &str) {
    assert_eq!(
        run(urls, &format!("--quiet {options}")).await,
        (0, "WORK\n".into())
    );
}

/// Checks that the work does not start, for a reason with these words. Returns the message.
async fn refusal(urls: &[String], options: &str, words: &str) -> String {
    let (code, said) = run(urls, options).await;
    assert!(
        code != 0 && said.contains(words) && !said.contains("WORK"),
        "{words}: {said}"
    );
    said
}

/// Returns the code and the advice of each finding, except those that every small testbed has.
async fn findings(urls: &[String], options: &str) -> Vec<(String, String)> {
    let line = format!("doctor --json {options}");
    let output = finish(with(urls, &Vec::from_iter(line.split_whitespace()))).await;
    let told: Value = serde_json::from_slice(&output.stdout).unwrap();
    let field = |finding: &Value, name: &str| finding[name].as_str().unwrap().to_owned();
    let all = told["findings"].as_array().unwrap().iter();
    all.map(|finding| (field(finding, "code"), field(finding, "advice")))
        .filter(|(code, _)| !["same_host", "too_few_nodes", "slow_fail_over"].contains(&&**code))
        .collect()
}

async fn advice(urls: &[String], options: &str, code: &str) -> String {
    let found = findings(urls, options).await;
    let finding = found.iter().find(|(found, _)| found == code);
    finding
        .unwrap_or_else(|| panic!("no {code}: {found:?}"))
        .1
        .clone()
}

async fn assert_advises(urls: &[String], code: &str, words: &str) {
    let advised = advice(urls, "", code).await;
    assert!(advised.contains(words), "{code}: {advised}");
}

async fn assert_healthy(urls: &[String], options: &str) {
    assert_eq!(findings(urls, options).await, []);
    assert_locks(urls, options).await;
}

/// As `assert_locks`, for a TTL so short that a request may time out on a busy machine. A restart guard is not waited for.
async fn assert_locks_briefly(urls: &[String], times: &str) {
    let line = format!("run --quiet --guard-wait 0s {times} job -- echo WORK");
    assert_eq!(tool(urls, &line).await, (0, "WORK\n".into()));
}

/// As `assert_healthy`, after a short restart guard. The guard is judged by the short times, and the speed by the default ones.
async fn assert_healthy_after_guard(urls: &[String], times: &str) {
    assert_locks_briefly(urls, times).await;
    for (options, not_judged) in [
        (times, &["slow_answers", "slow_write"][..]),
        ("", &["restart_guard"]),
    ] {
        let mut found = findings(urls, options).await;
        found.retain(|(code, _)| !not_judged.contains(&&**code));
        assert_eq!(found, [], "{options}");
    }
}

async fn send(server: &TestNode, line: &str) {
    common::tell(server, &Vec::from_iter(line.split_whitespace())).await;
}

fn between<'a>(message: &'a str, before: &str, after: &str) -> &'a str {
    let (_, rest) = message
        .split_once(before)
        .unwrap_or_else(|| panic!("no {before:?}: {message}"));
    rest.split(after).next().unwrap()
}

async fn one_server() -> (Testbed, Vec<String>) {
    let testbed = one_node().await;
    let urls = testbed.urls();
    (testbed, urls)
}

async fn wait_until_registrations_expire(testbed: &Testbed) {
    for node in testbed.nodes() {
        common::eventually("the registrations have expired", async || {
            common::tell(node, &["KEYS", "*#client"])
                .await
                .as_array()
                .unwrap()
                .is_empty()
        })
        .await;
    }
}
