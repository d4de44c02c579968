//! The line that names the signal of which the command has died.

use rustix::process::Signal;
use serde_json::Value;

use crate::one_node;
use crate::support::{Running, json, outcome, with};

/// Prints a line, and then waits for a signal.
const WAITS: &str = "ulimit -c 0; echo ready; exec sleep 600";

#[tokio::test]
async fn a_fatal_signal_is_named_even_with_quiet() {
    let testbed = one_node().await;
    for subcommand in ["run", "lead"] {
        for (script, code, name) in [
            ("kill -KILL $$", 137, "SIGKILL"),
            // A widely copied trap, which is meant to end the script's background processes.
            ("trap 'trap - TERM; kill -TERM -$$' EXIT", 143, "SIGTERM"),
        ] {
            let arguments = [subcommand, "-q", "job", "--", "sh", "-c", script];
            let line = format!("quorlock: error: the command was killed by {name}\n");
            assert_eq!(outcome(&testbed.urls(), &arguments).await, (code, line));
        }
    }
}

#[tokio::test]
async fn a_fatal_signal_is_a_log_event_in_json() {
    let testbed = one_node().await;
    let arguments = ["run", "-q", "--json", "job", "--", "sh", "-c", "kill -KILL $$"];
    let (code, output) = outcome(&testbed.urls(), &arguments).await;
    let event: Value = serde_json::from_str(&output).unwrap();
    assert_eq!(code, 137);
    assert_eq!(event["event"], "log");
    assert_eq!(event["message"], "the command was killed by SIGKILL");
}

#[tokio::test]
async fn an_interrupt_a_closed_pipe_and_an_exit_code_are_not_named() {
    let testbed = one_node().await;
    for (script, code) in [("kill -INT $$", 130), ("kill -PIPE $$", 141), ("exit 137", 137)] {
        let run = with(&testbed.urls(), &["run", "job", "--", "sh", "-c", script]);
        assert_eq!(Running::start(run).end().await, (Some(code), String::new()));
    }
}

#[tokio::test]
async fn a_forwarded_signal_is_named_unless_it_is_a_stop() {
    let testbed = one_node().await;
    for subcommand in ["run", "lead"] {
        for (signal, stderr) in [
            (Signal::TERM, ""),
            (Signal::QUIT, ""),
            (Signal::ABORT, ""),
            (Signal::HUP, "quorlock: error: the command was killed by SIGHUP\n"),
        ] {
            let arguments = [subcommand, "-q", "job", "--", "sh", "-c", WAITS];
            let mut tool = Running::start(with(&testbed.urls(), &arguments));
            assert_eq!(tool.line().await, "ready");
            tool.signal(signal);
            assert_eq!(tool.end().await, (Some(128 + signal.as_raw()), stderr.to_owned()));
        }
    }
}

#[tokio::test]
async fn the_tools_own_stop_is_not_named() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    let mut run = Running::start(with(&urls, &["run", "-q", "job", "--", "sh", "-c", WAITS]));
    assert_eq!(run.line().await, "ready");
    let shown = json(&urls, &["show", "job"]).await;
    outcome(
        &urls,
        &["break", "--owner", shown["owner"].as_str().unwrap(), "job"],
    )
    .await;
    let (code, stderr) = run.end().await;
    assert_eq!(code, Some(79));
    assert!(!stderr.contains("killed by"), "{stderr}");
}
