//! The script that restarts the nodes one at a time.

use std::fs;

use quorlock::testbed::{Data, Testbed};

use super::{PRODUCTION, block_in, exits, fail_minority, sh};
use crate::one_node;
use crate::support::{Running, finish, json, text};

/// Runs the script with `start`, and restarts each node when the script asks for that.
async fn restart_all(testbed: &Testbed, data: Data, start: impl Fn(&str) -> Running) {
    let restart = "exec 3>&1 >&2; restart() { echo \"$1\" >&3; read answer; }\n";
    let script = block_in(PRODUCTION, "sh", "# rolling-restart");
    let mut rolling = start(&format!("{restart}{script}echo done >&3"));
    for node in testbed.nodes() {
        assert_eq!(rolling.line().await, node.url());
        node.kill().await.unwrap();
        node.restart(data).await.unwrap();
        rolling.send_line("done").await;
    }
    assert_eq!(rolling.line().await, "done");
}

#[tokio::test]
async fn finished_jobs_outlast_a_rolling_restart_without_data() {
    let folder = tempfile::tempdir().unwrap();
    let testbed = Testbed::start(3).await.unwrap();
    let start = |script: &str| {
        let mut command = sh(&testbed.urls(), &folder, script);
        // Each restart costs a guard window.
        command.envs([
            ("QUORLOCK_TTL", "7s"),
            ("QUORLOCK_GUARD_WINDOW", "7s"),
            ("RENEWAL_SECONDS", "0"),
        ]);
        Running::start(command)
    };
    let run_job = async || {
        let mut job = start("quorlock run --wait 1m --once-for release-7 job -- echo ran");
        let stdout = job.rest().await;
        exits(job, 0).await;
        stdout
    };
    assert_eq!(run_job().await, "ran\n");
    restart_all(&testbed, Data::Wipe, start).await;
    let marks = json(&testbed.urls(), &["members", "copy-marks"]).await;
    let nodes = marks["nodes"].as_array().unwrap();
    assert!(nodes.iter().all(|node| node["copied"] == 0), "{marks}");
    assert_eq!(run_job().await, "");
}

/// A lock is held all the time.
#[tokio::test]
async fn nodes_are_restarted_one_at_a_time() {
    let folder = tempfile::tempdir().unwrap();
    let testbed = Testbed::start(3).await.unwrap();
    let urls = testbed.urls();
    // Each restart costs a guard window.
    let times = [("QUORLOCK_TTL", "7s"), ("QUORLOCK_GUARD_WINDOW", "7s")];
    let start = |script: &str| {
        let mut command = sh(&urls, &folder, script);
        command.envs(times).env("RENEWAL_SECONDS", "3");
        Running::start(command)
    };
    let mut holder = start("exec quorlock run job -- sh -c 'echo held; cat'");
    assert_eq!(holder.line().await, "held");
    restart_all(&testbed, Data::Keep, start).await;
    holder.close_input();
    let (code, said) = holder.end().await;
    assert_eq!(code, Some(0), "{said}");
}

/// Nodes may come from a file, which the script cannot read.
#[tokio::test]
async fn a_rolling_restart_without_the_variable_fails() {
    let (folder, testbed) = (tempfile::tempdir().unwrap(), one_node().await);
    let file = folder.path().join("config.toml");
    fs::write(&file, format!("nodes = {:?}", testbed.urls())).unwrap();
    let mut rolling = sh(&[], &folder, &block_in(PRODUCTION, "sh", "# rolling-restart"));
    rolling.env_remove("QUORLOCK_NODES").env("QUORLOCK_CONFIG", file);
    let output = finish(rolling).await;
    assert!(!output.status.success() && text(&output.stderr).contains("QUORLOCK_NODES"));
}

/// Runs the script after these shell functions. Returns its exit code and output.
async fn roll(testbed: &Testbed, functions: &str) -> (Option<i32>, String) {
    let folder = tempfile::tempdir().unwrap();
    let script = format!("{functions}\n{}", block_in(PRODUCTION, "sh", "# rolling-restart"));
    let output = finish(sh(&testbed.urls(), &folder, &script)).await;
    (output.status.code(), text(&output.stdout))
}

#[tokio::test]
async fn no_node_is_restarted_while_a_minority_is_down() {
    let testbed = Testbed::start(5).await.unwrap();
    fail_minority(&testbed).await;
    let functions = "restart() { echo restarting; }; sleep() { echo waiting $1; exit; }";
    assert_eq!(roll(&testbed, functions).await.1, "waiting 1\n");
}

/// A lease that was taken during a guard lacks that node's key for a third of its TTL. Another node may fail meanwhile.
#[tokio::test]
async fn each_restart_waits_for_renewals_and_checks_the_nodes_again() {
    let testbed = Testbed::start(3).await.unwrap();
    let functions =
        "exec 3>&1; quorlock() { echo $1 >&3; }; restart() { echo restart; }; sleep() { echo sleep $1; }";
    let steps = "status\nmembers\nsleep 15\nstatus\nrestart\n".repeat(3) + "status\nmembers\n";
    assert_eq!(roll(&testbed, functions).await, (Some(0), steps));
}

#[tokio::test]
async fn a_failed_restart_spares_the_other_nodes() {
    let testbed = Testbed::start(3).await.unwrap();
    let ended = roll(
        &testbed,
        "RENEWAL_SECONDS=0; exec 3>&1 >&2; restart() { echo restarting >&3; return 4; }",
    )
    .await;
    assert_eq!(ended, (Some(4), "restarting\n".to_owned()));
}
