//! The scripts and commands of `docs/reference/tool/recipes.md`, `docs/tool.md` and `docs/production.md`.
//!
//! Each sample comes from its page's text. Only addresses, paths, times and the work are replaced.

mod jobs;
mod languages;
mod leaders;
mod pipeline;
mod restarts;
mod self_locking;

use std::fs;
use std::os::unix::fs::PermissionsExt;

use quorlock::testbed::Testbed;
use tempfile::TempDir;
use tokio::process::Command;

use crate::support::{Running, eventually, json, with_installed_cli, with_tool_on_path};

const RECIPES: &str = include_str!("../../../docs/reference/tool/recipes.md");
const GUIDE: &str = include_str!("../../../docs/tool.md");
const PRODUCTION: &str = include_str!("../../../docs/production.md");

/// Returns the recipes' block of this language that contains `text`.
pub(crate) fn block(language: &str, text: &str) -> String {
    block_in(RECIPES, language, text)
}

pub(crate) fn block_in(document: &str, language: &str, text: &str) -> String {
    let blocks: Vec<&str> = document
        .split(&format!("```{language}\n"))
        .skip(1)
        .filter_map(|rest| rest.split("```").next())
        .filter(|block| block.contains(text))
        .collect();
    assert_eq!(blocks.len(), 1, "blocks of {language} with {text:?}");
    blocks[0].to_owned()
}

/// Runs a script in a folder, with quorlock on its path.
pub(crate) fn sh(urls: &[String], folder: &TempDir, script: &str) -> Command {
    let mut command = with_tool_on_path("sh", urls);
    command
        .args(["-c", &with_installed_cli(script)])
        .current_dir(folder);
    command
}

fn executable(folder: &TempDir, name: &str, script: &str) {
    let file = folder.path().join(name);
    fs::write(&file, format!("#!/bin/sh\n{script}\n")).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).unwrap();
}

fn lines(folder: &TempDir, name: &str) -> usize {
    fs::read_to_string(folder.path().join(name)).map_or(0, |text| text.lines().count())
}

/// Work that lasts until it reads its exit code.
const WORK: &str = "echo working; read code; exit $code";

/// Starts a sample, and waits until its work runs.
async fn working(sample: Command) -> Running {
    let mut running = Running::start(sample);
    assert_eq!(running.line().await, "working");
    running
}

/// Checks a sample's exit code, and returns its standard error.
async fn exits(running: Running, code: i32) -> String {
    let (ended, said) = running.end().await;
    assert_eq!(ended, Some(code), "{said}");
    said
}

/// Lets [`WORK`] exit with `code`, and checks that the sample does the same.
async fn end_work(mut running: Running, code: i32) {
    running.send_line(&code.to_string()).await;
    exits(running, code).await;
}

/// Makes a sample connect to all nodes before it acquires, so that its lock does not depend on the nodes that will fail.
fn on_every_node(mut sample: Command) -> Command {
    sample.envs([
        ("QUORLOCK_CONNECT_GRACE", "1m"),
        ("QUORLOCK_CONNECT_TIMEOUT", "1m"),
    ]);
    sample
}

/// Kills one of five nodes, and lets another hang.
async fn fail_minority(testbed: &Testbed) {
    testbed.nodes()[0].kill().await.unwrap();
    testbed.nodes()[1].stop().unwrap();
}

async fn break_lock(urls: &[String], name: &str) {
    let shown = json(urls, &["show", name]).await;
    json(
        urls,
        &["break", "--owner", shown["owner"].as_str().unwrap(), name],
    )
    .await;
}

/// `free` would also wait for marks and the record of the last term, which outlive the lock.
async fn vacant(testbed: &Testbed, name: &str) {
    let key = format!("quorlock:{name}");
    for node in testbed.nodes() {
        eventually("the lock's key is gone", async || {
            common::tell(node, &["EXISTS", key.as_str()]).await.as_int() == Some(0)
        })
        .await;
    }
}
