//! The last release's tool beside today's, on the same nodes. `scripts/compat` builds it, and runs these tests.

mod aged;
mod busy;
mod counters;
mod holding;
mod jobs;
mod kinds;
mod long_keys;
mod urls;
mod waiting;

use std::env;

use quorlock::testbed::Testbed;
use serde_json::Value;
use tokio::process::Command;

use crate::support::{Running, finish, program, text};

const TODAY: &str = env!("CARGO_BIN_EXE_quorlock");

/// A change of the set waits this long. With a shorter TTL, a busy machine ends the holders' leases.
const FOR_A_CHANGE: [(&str, &str); 3] = [
    ("QUORLOCK_GUARD_WINDOW", "20s"),
    ("QUORLOCK_TTL", "20s"),
    ("QUORLOCK_FOLLOW_CHANGES", "true"),
];

/// Returns the path of the tool that `scripts/compat` has built.
fn released_tool() -> String {
    env::var("QUORLOCK_RELEASED_TOOL").expect("QUORLOCK_RELEASED_TOOL is not set: run `make compat`")
}

/// One version of the tool, with its nodes.
struct Tool {
    path: String,
    urls: Vec<String>,
    variables: &'static [(&'static str, &'static str)],
}

impl Tool {
    fn new(path: &str, urls: &[String]) -> Tool {
        Tool {
            path: path.to_owned(),
            urls: urls.to_vec(),
            variables: &[],
        }
    }

    fn for_a_change(&self) -> Tool {
        Tool {
            variables: &FOR_A_CHANGE,
            ..Tool::new(&self.path, &self.urls)
        }
    }

    fn command(&self, words: &str) -> Command {
        let mut command = program(&self.path, &self.urls);
        command
            .envs(self.variables.iter().copied())
            .args(words.split(' '));
        command
    }

    async fn ends(&self, words: &str, code: i32) -> String {
        let output = finish(self.command(words)).await;
        assert_eq!(
            output.status.code(),
            Some(code),
            "{} {words}: {}",
            self.path,
            text(&output.stderr)
        );
        text(&output.stdout)
    }

    async fn json(&self, words: &str) -> Value {
        serde_json::from_str(&self.ends(&format!("--json {words}"), 0).await).unwrap()
    }

    async fn token(&self, resource: &str) -> u64 {
        let words = format!("run --wait 30s {resource} -- printenv QUORLOCK_FENCING_TOKEN");
        self.ends(&words, 0).await.trim().parse().unwrap()
    }

    /// Holds a lock until its input is closed. Returns its token, too.
    async fn hold(&self, verb: &str, resource: &str) -> (Running, u64) {
        let mut running = Running::start(self.command(&format!("--json {verb} {resource} -- cat")));
        let token = running.event("acquired").await["fencing_token"].as_u64().unwrap();
        running.event("started").await;
        (running, token)
    }
}

/// Runs a test twice, with each tool in each part. The set is the first three of `nodes` masters.
async fn both_ways(nodes: usize, test: impl AsyncFn(&Tool, &Tool, &Testbed)) {
    let released = released_tool();
    tokio::join!(
        one_way([&released, TODAY], nodes, &test),
        one_way([TODAY, &released], nodes, &test)
    );
}

async fn one_way(paths: [&str; 2], nodes: usize, test: &impl AsyncFn(&Tool, &Tool, &Testbed)) {
    let testbed = Testbed::start(nodes).await.unwrap();
    let [one, other] = paths.map(|path| Tool::new(path, &testbed.urls()[..3]));
    assert_ne!(one.ends("--version", 0).await, other.ends("--version", 0).await);
    test(&one, &other, &testbed).await;
}

async fn end(mut running: Running) {
    running.close_input();
    let (code, said) = running.end().await;
    assert_eq!(code, Some(0), "{said}");
}
