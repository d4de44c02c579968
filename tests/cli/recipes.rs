//! The scripts and commands of `docs/reference/tool/recipes.md`, `docs/tool.md` and `docs/production.md`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;
use std::time::UNIX_EPOCH;

use quorlock::testbed::{Data, Testbed};
use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::TempDir;
use tokio::process::Command;

use crate::one_node;
use crate::support::ports::nowhere;
use crate::support::{Group, Running, eventually, finish, free, holder, json, text, with, with_tool_on_path};

const RECIPES: &str = include_str!("../../docs/reference/tool/recipes.md");
const GUIDE: &str = include_str!("../../docs/tool.md");
const PRODUCTION: &str = include_str!("../../docs/production.md");

/// Returns the recipes' block of this language that contains `text`.
pub(crate) fn block(language: &str, text: &str) -> String {
    block_in(RECIPES, language, text)
}

fn block_in(document: &str, language: &str, text: &str) -> String {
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
    command.args(["-c", script]).current_dir(folder);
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

#[tokio::test]
async fn of_three_hosts_one_runs_the_scheduled_job() {
    let (testbed, folder) = (one_node().await, tempfile::tempdir().unwrap());
    let urls = testbed.urls();
    executable(&folder, "report.sh", "echo ran >> runs");
    let config = block_in(GUIDE, "toml", "nodes");
    let (start, _) = config.split_once('[').unwrap();
    fs::write(folder.path().join("config.toml"), format!("{start}{urls:?}\n")).unwrap();
    let line = block_in(GUIDE, "crontab", "nightly-report");
    let (_, command) = line.split_once("* * *").unwrap();
    let command = command
        .replace("/usr/local/bin/quorlock", "quorlock")
        .replace("/opt/report.sh", "./report.sh");
    // A zone that is far from midnight: a run that is skipped in the last minutes of a day warns.
    let hour = UNIX_EPOCH.elapsed().unwrap().as_secs() / 3_600 % 24;
    let zone = if (6..18).contains(&hour) {
        "UTC"
    } else {
        "Etc/GMT+12"
    };
    let host = || {
        let mut host = sh(&[], &folder, &command);
        host.env("QUORLOCK_CONFIG", "config.toml").env("TZ", zone);
        finish(host)
    };
    let hosts = (0..3).map(|_| host());
    for output in futures_util::future::join_all(hosts).await {
        let said = text(&output.stdout) + &text(&output.stderr);
        assert_eq!((output.status.code(), &*said), (Some(0), ""));
    }
    assert_eq!(lines(&folder, "runs"), 1);
}

#[tokio::test]
async fn overlapping_job_skips_silently_but_outage_fails() {
    let (testbed, folder) = (one_node().await, tempfile::tempdir().unwrap());
    let urls = testbed.urls();
    executable(&folder, "sync.sh", "echo ran");
    let line = block("crontab", "sync.sh");
    let (_, command) = line.split_once("/usr/local/bin/").unwrap();
    let command = command.replace("/opt/", "./");
    let _holder = holder(&urls, "sync").await;
    let skipped = finish(sh(&urls, &folder, &command)).await;
    let said = text(&skipped.stdout) + &text(&skipped.stderr);
    assert_eq!((skipped.status.code(), &*said), (Some(0), ""));

    let mut in_outage = sh(&[nowhere()], &folder, &command);
    in_outage.env("QUORLOCK_CONNECT_TIMEOUT", "100ms");
    let failed = finish(in_outage).await;
    assert_eq!(failed.status.code(), Some(69));
    assert!(text(&failed.stderr).contains("no quorum"));
}

/// `free` would also wait for the record of the last term, which outlives the lock.
async fn vacant(testbed: &Testbed) {
    for node in testbed.nodes() {
        eventually("the leader's key is gone", async || {
            common::tell(node, &["EXISTS", "quorlock:scheduler"])
                .await
                .as_int()
                == Some(0)
        })
        .await;
    }
}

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
    vacant(&testbed).await;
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
    let in_pod = block("yaml", "command");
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
    vacant(&testbed).await;
}

#[tokio::test]
async fn a_pipeline_holds_its_lock_from_step_to_step() {
    let (testbed, folder) = (one_node().await, tempfile::tempdir().unwrap());
    let urls = testbed.urls();
    let is_held = "quorlock show --json deploy-production | grep -c '\"status\":\"held\"' >> held";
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
    let mut other = holder(&urls, "deploy-production").await;
    let impatient = script.replace("--wait 30m", "--no-wait");
    let output = finish(sh(&urls, &folder, &impatient)).await;
    assert_eq!(output.status.code(), Some(75), "{}", text(&output.stderr));
    assert_eq!(lines(&folder, "held"), 3);
    other.close_input();
    assert_eq!(other.end().await.0, Some(0));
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
        command.envs(times);
        Running::start(command)
    };
    let mut holder = start("exec quorlock run job -- sh -c 'echo held; cat'");
    assert_eq!(holder.line().await, "held");
    let restart = "restart() { echo \"$1\"; read answer; }\n";
    let script = format!(
        "{restart}{}echo done",
        block_in(PRODUCTION, "sh", "# rolling-restart")
    );
    let mut rolling = start(&script);
    for node in testbed.nodes() {
        assert_eq!(rolling.line().await, node.url());
        node.kill().await.unwrap();
        node.restart(Data::Keep).await.unwrap();
        rolling.send_line("done").await;
    }
    assert_eq!(rolling.line().await, "done");
    holder.close_input();
    let (code, said) = holder.end().await;
    assert_eq!(code, Some(0), "{said}");
}

/// Runs a recipe whose work prints its token, and lasts until the input ends.
async fn a_service_holds_a_lock(interpreter: &str, file: &str, source: &str) {
    let (testbed, folder) = (one_node().await, tempfile::tempdir().unwrap());
    let urls = testbed.urls();
    fs::write(folder.path().join(file), source).unwrap();
    let service = || sh(&urls, &folder, &format!("exec {interpreter} {file}"));
    for end in ["done", "killed", "broken"] {
        let mut running = Running::start(service());
        let token: u64 = running.line().await.parse().unwrap();
        let shown = json(&urls, &["show", "invoices"]).await;
        assert_eq!(
            (&shown["status"], &shown["fencing_token"]),
            (&"held".into(), &token.into())
        );
        let code = match end {
            "done" => {
                let mut refused = service();
                refused.env("QUORLOCK_WAIT", "0s");
                let refused = finish(refused).await;
                assert_eq!((refused.status.code(), &*text(&refused.stdout)), (Some(1), ""));
                running.close_input();
                0
            }
            "killed" => {
                running.signal(Signal::KILL);
                137
            }
            _ => {
                json(
                    &urls,
                    &["break", "--owner", shown["owner"].as_str().unwrap(), "invoices"],
                )
                .await;
                assert_eq!(running.line().await, "lost");
                0
            }
        };
        let (ended, said) = running.end().await;
        assert_eq!(ended, Some(code), "{end}: {said}");
        free(&testbed).await;
    }
}

#[tokio::test]
async fn a_python_service_holds_a_lock_needs_python() {
    let work = "import select
def send_invoices(token, lost):
    print(token, flush=True)
    while not select.select([0], [], [], 0.02)[0]:
        if lost.is_set():
            return print('lost', flush=True)
";
    let source = format!("{work}{}", block("python", "quorlock"));
    a_service_holds_a_lock("python3", "service.py", &source).await;
}

#[tokio::test]
async fn a_node_service_holds_a_lock_needs_node() {
    let work = "function sendInvoices(token, lost) {
  console.log(String(token));
  return new Promise((done) => {
    process.stdin.on('end', done).resume();
    lost.onabort = () => { console.log('lost'); process.stdin.destroy(); done(); };
  }).finally(() => { lost.onabort = null; });
}
";
    let source = format!("{}{work}", block("js", "quorlock"));
    a_service_holds_a_lock("node", "service.mjs", &source).await;
}

/// Runs a recipe whose work starts a worker process, prints "working", and lasts until it gets a line. The worker outlives the work.
async fn workers_do_not_keep_the_lock(interpreter: &str, file: &str, source: &str) {
    let (testbed, folder) = (one_node().await, tempfile::tempdir().unwrap());
    fs::write(folder.path().join(file), source).unwrap();
    for is_killed in [true, false] {
        let mut service = sh(&testbed.urls(), &folder, &format!("exec {interpreter} {file}"));
        service.process_group(0);
        let mut running = Running::start(service);
        let _workers = Group(Pid::from_raw(running.child.id().unwrap().try_into().unwrap()).unwrap());
        assert_eq!(running.line().await, "working");
        if is_killed {
            running.signal(Signal::KILL);
        } else {
            running.send_line("done").await;
            assert_eq!(running.line().await, "released");
        }
        free(&testbed).await;
    }
}

#[tokio::test]
async fn a_python_pool_does_not_keep_the_lock_needs_python() {
    let work = "import concurrent.futures, multiprocessing
pool = concurrent.futures.ProcessPoolExecutor(2, multiprocessing.get_context('fork'))
def send_invoices(token, lost):
    assert list(pool.map(abs, [-1, -2])) == [1, 2]
    print('working', flush=True)
    input()
";
    let after = "print('released', flush=True)\ninput()\n";
    let source = format!("{work}{}{after}", block("python", "quorlock"));
    workers_do_not_keep_the_lock("python3", "service.py", &source).await;
}

#[tokio::test]
async fn a_node_worker_does_not_keep_the_lock_needs_node() {
    let after = "function sendInvoices() {
  spawn('sleep', ['1000'], { stdio: 'inherit' });
  console.log('working');
  return new Promise((done) => process.stdin.once('data', done));
}
console.log('released');
";
    let source = format!("{}{after}", block("js", "quorlock"));
    workers_do_not_keep_the_lock("node", "service.mjs", &source).await;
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
