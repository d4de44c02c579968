//! The samples of `quorlock lead`.

use std::fs;
use std::process::Stdio;

use quorlock::testbed::Testbed;
use rustix::process::{Pid, Signal, kill_process_group};

use super::{
    GUIDE, WORK, block, block_in, break_lock, end_work, executable, fail_minority, lines, on_every_node, sh,
    vacant, working,
};
use crate::one_node;
use crate::support::{Group, Running, eventually, with};

#[tokio::test]
async fn the_second_host_leads_when_the_first_is_stopped() {
    let (testbed, folder) = (one_node().await, tempfile::tempdir().unwrap());
    executable(&folder, "scheduler", "echo $HOST >> leaders; exec sleep 1000");
    let script = block("sh", "# leader");
    let host = |number: usize| {
        let mut command = sh(&testbed.urls(), &folder, &script);
        command.env("HOST", number.to_string());
        let child = command.process_group(0).stdin(Stdio::null()).spawn().unwrap();
        let group = Pid::from_raw(child.id().unwrap().try_into().unwrap()).unwrap();
        (child, Group(group))
    };
    let mut hosts = [host(0), host(1)];
    let leaders = || fs::read_to_string(folder.path().join("leaders")).unwrap_or_default();
    eventually("one host leads", || async { lines(&folder, "leaders") == 1 }).await;
    let first: usize = leaders().trim().parse().unwrap();
    let second = 1 - first;
    // TERM goes to all of a host: its loop, too.
    for number in [first, second] {
        let (child, group) = &mut hosts[number];
        kill_process_group(group.0, Signal::TERM).unwrap();
        child.wait().await.unwrap();
        eventually("the second host leads", || async {
            leaders() == format!("{first}\n{second}\n")
        })
        .await;
    }
    vacant(&testbed, "scheduler").await;
}

#[tokio::test]
async fn service_releases_lock_on_sigterm() {
    let (testbed, folder) = (one_node().await, tempfile::tempdir().unwrap());
    executable(
        &folder,
        "scheduler",
        "trap 'exit 143' TERM; echo up; while :; do sleep 0.1; done",
    );
    let unit = block("ini", "scheduler.service");
    let start = unit
        .lines()
        .find_map(|line| line.strip_prefix("ExecStart="))
        .unwrap();
    let in_pod = include_str!("../../../deploy/kubernetes/leader.yaml");
    let in_pod = in_pod
        .lines()
        .find_map(|line| line.trim().strip_prefix("command: ["))
        .unwrap();
    assert_eq!(
        in_pod
            .trim_end_matches(']')
            .replace(", ", " ")
            .replace(" --listen \"0.0.0.0:9655\"", ""),
        start.trim_start_matches("/usr/local/bin/"),
        "the pod runs another command than the service"
    );
    let program = folder.path().join("scheduler");
    let command = start.replace("/opt/scheduler", program.to_str().unwrap());
    let arguments: Vec<&str> = command.split(' ').skip(1).collect();
    let mut running = Running::start(with(&testbed.urls(), &arguments));
    assert_eq!(running.line().await, "up");
    running.signal(Signal::TERM);
    let (code, said) = running.end().await;
    assert_eq!(code, Some(143), "{said}");
    vacant(&testbed, "scheduler").await;
}

/// Returns the commands of the guide and of the unit.
fn commands() -> [String; 2] {
    [
        block_in(GUIDE, "sh", "quorlock lead"),
        block("ini", "scheduler.service"),
    ]
    .map(|sample| {
        let (_, arguments) = sample
            .lines()
            .find_map(|line| line.split_once("quorlock lead "))
            .unwrap();
        format!("exec quorlock lead {}", arguments.replace("/opt/", "./"))
    })
}

#[tokio::test]
async fn leaders_take_turns_after_a_minority_fails() {
    let folder = tempfile::tempdir().unwrap();
    executable(&folder, "scheduler", WORK);
    for script in commands() {
        let testbed = Testbed::start(5).await.unwrap();
        let host = || sh(&testbed.urls(), &folder, &script);
        let first = working(on_every_node(host())).await;
        fail_minority(&testbed).await;
        end_work(first, 0).await;
        end_work(working(host()).await, 0).await;
    }
}

#[tokio::test]
async fn a_leader_outlives_its_lease_but_not_its_service() {
    let folder = tempfile::tempdir().unwrap();
    executable(&folder, "scheduler", WORK);
    for script in commands() {
        let testbed = one_node().await;
        let mut running = working(sh(&testbed.urls(), &folder, &script)).await;
        break_lock(&testbed.urls(), "scheduler").await;
        assert_eq!(running.line().await, "working");
        end_work(running, 4).await;
    }
}

#[tokio::test]
async fn the_loop_restarts_a_failed_service() {
    let testbed = one_node().await;
    let folder = tempfile::tempdir().unwrap();
    executable(&folder, "scheduler", WORK);
    let mut host = sh(&testbed.urls(), &folder, &block("sh", "# leader"));
    host.process_group(0);
    let mut running = Running::start(host);
    let _host = Group(Pid::from_raw(running.child.id().unwrap().try_into().unwrap()).unwrap());
    assert_eq!(running.line().await, "working");
    running.send_line("4").await;
    assert_eq!(running.line().await, "working");
}
