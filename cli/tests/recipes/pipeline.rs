//! The recipe that carries a lock through the steps of a pipeline.

use std::fs;

use quorlock::testbed::Testbed;
use rustix::process::Signal;
use tempfile::TempDir;

use super::{WORK, block, end_work, executable, exits, fail_minority, lines, on_every_node, sh, working};
use crate::support::{Running, finish, free, on_all, text};

/// Starts nodes that grant locks at once under the recipe's key prefix.
async fn prepared(nodes: usize) -> Testbed {
    let testbed = Testbed::builder().nodes(nodes).key_prefix("deploy:");
    testbed.start().await.unwrap()
}

#[tokio::test]
async fn the_steps_do_not_inherit_the_pipelines_key_prefix() {
    let (testbed, folder) = (prepared(1).await, tempfile::tempdir().unwrap());
    for step in ["deploy.sh", "smoke-test.sh"] {
        executable(&folder, step, "! printenv QUORLOCK_KEY_PREFIX");
    }
    let output = finish(sh(&testbed.urls(), &folder, &block("sh", "# deploy"))).await;
    assert_eq!(output.status.code(), Some(0), "{output:?}");
}

#[tokio::test]
async fn a_pipeline_holds_its_lock_from_step_to_step() {
    let (testbed, folder) = (prepared(1).await, tempfile::tempdir().unwrap());
    let urls = testbed.urls();
    let is_held =
        "quorlock show --json --key-prefix deploy: deploy-production | grep -c '\"status\":\"held\"' >> held";
    let script = block("sh", "# deploy");
    for (smoke_test, code) in [(is_held, 0), ("exit 4", 4)] {
        executable(&folder, "deploy.sh", is_held);
        executable(&folder, "smoke-test.sh", smoke_test);
        let output = finish(sh(&urls, &folder, &script)).await;
        let said = text(&output.stdout) + &text(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{said}");
        free(&testbed).await;
    }
    assert_eq!(
        fs::read_to_string(folder.path().join("held")).unwrap(),
        "1\n1\n1\n"
    );
    // Without the lock, no step runs.
    let hold = "exec quorlock run --key-prefix deploy: deploy-production -- sh -c 'echo working; cat'";
    let mut other = working(on_every_node(sh(&urls, &folder, hold))).await;
    let impatient = script.replace("--wait 30m", "--no-wait");
    let output = finish(sh(&urls, &folder, &impatient)).await;
    assert_eq!(output.status.code(), Some(75), "{}", text(&output.stderr));
    assert_eq!(lines(&folder, "held"), 3);
    other.close_input();
    assert_eq!(other.end().await.0, Some(0));
}

/// Starts the pipeline, and waits until its first step runs.
async fn deploying(testbed: &Testbed, folder: &TempDir) -> Running {
    executable(folder, "deploy.sh", WORK);
    executable(folder, "smoke-test.sh", WORK);
    working(sh(&testbed.urls(), folder, &block("sh", "# deploy"))).await
}

#[tokio::test]
async fn a_pipeline_succeeds_without_a_minority() {
    let testbed = prepared(5).await;
    let folder = tempfile::tempdir().unwrap();
    fail_minority(&testbed).await;
    let mut running = deploying(&testbed, &folder).await;
    running.send_line("0").await;
    assert!(running.line().await.contains("valid for another"));
    assert_eq!(running.line().await, "working");
    end_work(running, 0).await;
}

/// The key also vanishes if a step hangs for longer than the TTL.
#[tokio::test]
async fn a_lease_that_is_lost_in_any_step_fails_the_pipeline() {
    let testbed = prepared(1).await;
    for is_last_step in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let mut running = deploying(&testbed, &folder).await;
        if is_last_step {
            running.send_line("0").await;
            assert!(running.line().await.contains("valid for another"));
            assert_eq!(running.line().await, "working");
        }
        on_all(&testbed, &["DEL", "deploy:deploy-production"]).await;
        running.send_line("0").await;
        assert!(!running.rest().await.contains("working"));
        exits(running, 79).await;
    }
}

#[tokio::test]
async fn a_cancelled_pipeline_releases_after_its_step() {
    let testbed = prepared(1).await;
    let folder = tempfile::tempdir().unwrap();
    let mut running = deploying(&testbed, &folder).await;
    running.signal(Signal::TERM);
    running.send_line("0").await;
    assert!(!running.rest().await.contains("working"));
    exits(running, 143).await;
    free(&testbed).await;
}
