//! The tool of each release beside today's, on the same nodes. `scripts/compat` builds those tools, and runs these tests.

/// Makes a test of each function for each release since the named one.
macro_rules! for_each_release {
    (since V0_2_0: $($name:ident),* $(,)?) => {
        $(for_each_release!($name: v0_2_0 V0_2_0, v0_2_1 V0_2_1, v0_2_2 V0_2_2, v0_2_3 V0_2_3, v0_2_4 V0_2_4, v0_2_5 V0_2_5, v0_2_6 V0_2_6, v0_2_7 V0_2_7, v0_2_8 V0_2_8, v0_2_9 V0_2_9, v0_2_10 V0_2_10, v0_2_11 V0_2_11, v0_2_12 V0_2_12, v0_2_13 V0_2_13, v0_2_14 V0_2_14, v0_2_15 V0_2_15);)*
    };
    (since V0_2_1: $($name:ident),* $(,)?) => {
        $(for_each_release!($name: v0_2_1 V0_2_1, v0_2_2 V0_2_2, v0_2_3 V0_2_3, v0_2_4 V0_2_4, v0_2_5 V0_2_5, v0_2_6 V0_2_6, v0_2_7 V0_2_7, v0_2_8 V0_2_8, v0_2_9 V0_2_9, v0_2_10 V0_2_10, v0_2_11 V0_2_11, v0_2_12 V0_2_12, v0_2_13 V0_2_13, v0_2_14 V0_2_14, v0_2_15 V0_2_15);)*
    };
    (since V0_2_2: $($name:ident),* $(,)?) => {
        $(for_each_release!($name: v0_2_2 V0_2_2, v0_2_3 V0_2_3, v0_2_4 V0_2_4, v0_2_5 V0_2_5, v0_2_6 V0_2_6, v0_2_7 V0_2_7, v0_2_8 V0_2_8, v0_2_9 V0_2_9, v0_2_10 V0_2_10, v0_2_11 V0_2_11, v0_2_12 V0_2_12, v0_2_13 V0_2_13, v0_2_14 V0_2_14, v0_2_15 V0_2_15);)*
    };
    (since V0_2_3: $($name:ident),* $(,)?) => {
        $(for_each_release!($name: v0_2_3 V0_2_3, v0_2_4 V0_2_4, v0_2_5 V0_2_5, v0_2_6 V0_2_6, v0_2_7 V0_2_7, v0_2_8 V0_2_8, v0_2_9 V0_2_9, v0_2_10 V0_2_10, v0_2_11 V0_2_11, v0_2_12 V0_2_12, v0_2_13 V0_2_13, v0_2_14 V0_2_14, v0_2_15 V0_2_15);)*
    };
    (since V0_2_4: $($name:ident),* $(,)?) => {
        $(for_each_release!($name: v0_2_4 V0_2_4, v0_2_5 V0_2_5, v0_2_6 V0_2_6, v0_2_7 V0_2_7, v0_2_8 V0_2_8, v0_2_9 V0_2_9, v0_2_10 V0_2_10, v0_2_11 V0_2_11, v0_2_12 V0_2_12, v0_2_13 V0_2_13, v0_2_14 V0_2_14, v0_2_15 V0_2_15);)*
    };
    (since V0_2_5: $($name:ident),* $(,)?) => {
        $(for_each_release!($name: v0_2_5 V0_2_5, v0_2_6 V0_2_6, v0_2_7 V0_2_7, v0_2_8 V0_2_8, v0_2_9 V0_2_9, v0_2_10 V0_2_10, v0_2_11 V0_2_11, v0_2_12 V0_2_12, v0_2_13 V0_2_13, v0_2_14 V0_2_14, v0_2_15 V0_2_15);)*
    };
    ($name:ident: $($test:ident $release:ident),*) => {
        mod $name {$(
            #[tokio::test]
            #[ignore = "make compat"]
            async fn $test() {
                super::$name(super::Release::$release).await;
            }
        )*}
    };
}

mod aged;
mod all_releases;
mod busy;
mod counters;
mod since_0_2_1;
mod since_0_2_3;
mod since_0_2_4;
mod since_0_2_5;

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

#[derive(Clone, Copy)]
enum Release {
    V0_2_0,
    V0_2_1,
    V0_2_2,
    V0_2_3,
    V0_2_4,
    V0_2_5,
    V0_2_6,
    V0_2_7,
    V0_2_8,
    V0_2_9,
    V0_2_10,
    V0_2_11,
    V0_2_12,
    V0_2_13,
    V0_2_14,
    V0_2_15,
}

impl Release {
    /// Returns the path of the tool that `scripts/compat` has built.
    fn path(self) -> String {
        let variable = match self {
            Release::V0_2_0 => "QUORLOCK_TOOL_0_2_0",
            Release::V0_2_1 => "QUORLOCK_TOOL_0_2_1",
            Release::V0_2_2 => "QUORLOCK_TOOL_0_2_2",
            Release::V0_2_3 => "QUORLOCK_TOOL_0_2_3",
            Release::V0_2_4 => "QUORLOCK_TOOL_0_2_4",
            Release::V0_2_5 => "QUORLOCK_TOOL_0_2_5",
            Release::V0_2_6 => "QUORLOCK_TOOL_0_2_6",
            Release::V0_2_7 => "QUORLOCK_TOOL_0_2_7",
            Release::V0_2_8 => "QUORLOCK_TOOL_0_2_8",
            Release::V0_2_9 => "QUORLOCK_TOOL_0_2_9",
            Release::V0_2_10 => "QUORLOCK_TOOL_0_2_10",
            Release::V0_2_11 => "QUORLOCK_TOOL_0_2_11",
            Release::V0_2_12 => "QUORLOCK_TOOL_0_2_12",
            Release::V0_2_13 => "QUORLOCK_TOOL_0_2_13",
            Release::V0_2_14 => "QUORLOCK_TOOL_0_2_14",
            Release::V0_2_15 => "QUORLOCK_TOOL_0_2_15",
        };
        env::var(variable).unwrap_or_else(|_| panic!("{variable} is not set: run `scripts/compat --all`"))
    }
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
async fn both_ways(release: Release, nodes: usize, test: impl AsyncFn(&Tool, &Tool, &Testbed)) {
    let released = release.path();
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
