//! The recipes for Python and Node.

use std::fs;

use quorlock::testbed::Testbed;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::{block, break_lock, end_work, executable, exits, fail_minority, on_every_node, sh, working};
use crate::one_node;
use crate::support::{Group, Running, finish, free, holder, json, on_all, text};

/// Writes a service's file, and beside it the modules that the recipes import.
fn install(directory: &TempDir, file: &str, source: &str) {
    for (name, text) in [
        ("hold.py", include_str!("../../../examples/hold/hold.py")),
        ("hold.mjs", include_str!("../../../examples/hold/hold.mjs")),
        (file, source),
    ] {
        fs::write(directory.path().join(name), text).unwrap();
    }
}

/// Runs a recipe whose work prints its token, and lasts until the input ends.
async fn a_service_holds_a_lock(interpreter: &str, file: &str, source: &str) {
    let (testbed, folder) = (one_node().await, tempfile::tempdir().unwrap());
    let urls = testbed.urls();
    install(&folder, file, source);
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
                break_lock(&urls, "invoices").await;
                assert_eq!(running.line().await, "lost");
                1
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
    let source = format!("{work}{}", block("python", "from hold"));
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
    let source = format!("{}{work}", block("js", "hold.mjs"));
    a_service_holds_a_lock("node", "service.mjs", &source).await;
}

/// Runs a recipe whose work starts a worker process, prints "working", and lasts until it gets a line. The worker outlives the work.
async fn workers_do_not_keep_the_lock(interpreter: &str, file: &str, source: &str) {
    let (testbed, folder) = (one_node().await, tempfile::tempdir().unwrap());
    install(&folder, file, source);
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
    let source = format!("{work}{}{after}", block("python", "from hold"));
    workers_do_not_keep_the_lock("python3", "service.py", &source).await;
}

#[tokio::test]
async fn a_node_worker_does_not_keep_the_lock_needs_node() {
    let after = "import { spawn } from 'node:child_process';
function sendInvoices() {
  spawn('sleep', ['1000'], { stdio: 'inherit' });
  console.log('working');
  return new Promise((done) => process.stdin.once('data', done));
}
console.log('released');
";
    let source = format!("{}{after}", block("js", "hold.mjs"));
    workers_do_not_keep_the_lock("node", "service.mjs", &source).await;
}

/// Runs a recipe whose work prints "working" and reads a line. Unless that line is "0", the work raises it as an error.
async fn mishaps_reach_the_caller(interpreter: &str, file: &str, source: &str) {
    const LOST: &str = "the lease of invoices was lost";
    const OWN_ERROR: &str = "out of paper";

    let folder = tempfile::tempdir().unwrap();
    install(&folder, file, source);
    let wrapper = format!(
        "echo $$ > hold.pid; exec '{}' \"$@\"",
        env!("CARGO_BIN_EXE_quorlock")
    );
    executable(&folder, "quorlock", &wrapper);
    let script = format!("PATH=\"$PWD:$PATH\"; exec {interpreter} {file}");
    let service = |testbed: &Testbed| sh(&testbed.urls(), &folder, &script);

    let testbed = Testbed::start(5).await.unwrap();
    let running = working(on_every_node(service(&testbed))).await;
    fail_minority(&testbed).await;
    end_work(running, 0).await;

    // The work fails under its lease.
    let testbed = one_node().await;
    let mut running = working(service(&testbed)).await;
    running.send_line(OWN_ERROR).await;
    let said = exits(running, 1).await;
    assert!(said.contains(OWN_ERROR) && !said.contains(LOST), "{said}");
    free(&testbed).await;

    // The caller is cancelled.
    let running = working(service(&testbed)).await;
    running.signal(Signal::TERM);
    exits(running, 143).await;
    free(&testbed).await;

    for (line, raised, not_raised) in [("0", LOST, OWN_ERROR), (OWN_ERROR, OWN_ERROR, LOST)] {
        for is_hold_killed in [true, false] {
            let testbed = one_node().await;
            let mut running = working(service(&testbed)).await;
            let _successor = if is_hold_killed {
                let pid = fs::read_to_string(folder.path().join("hold.pid")).unwrap();
                kill_process(Pid::from_raw(pid.trim().parse().unwrap()).unwrap(), Signal::KILL).unwrap();
                None
            } else {
                // Unless a renewal comes first, only the release finds this loss.
                on_all(&testbed, &["DEL", "quorlock:invoices"]).await;
                Some(holder(&testbed.urls(), "invoices").await)
            };
            running.send_line(line).await;
            let said = exits(running, 1).await;
            let has_error = |message: &str| said.contains(&format!("Error: {message}"));
            assert!(has_error(raised) && !has_error(not_raised), "{said}");
        }
    }
}

#[tokio::test]
async fn mishaps_reach_a_python_caller_needs_python() {
    let work = "def send_invoices(token, lost):
    print('working', flush=True)
    line = input()
    if line != '0':
        raise ValueError(line)
";
    let source = format!("{work}{}", block("python", "from hold"));
    mishaps_reach_the_caller("python3", "service.py", &source).await;
}

#[tokio::test]
async fn mishaps_reach_a_node_caller_needs_node() {
    let work = "async function sendInvoices() {
  console.log('working');
  const line = String(await new Promise((done) => process.stdin.once('data', done))).trim();
  process.stdin.destroy();
  if (line !== '0') throw new Error(line);
}
";
    let source = format!("{}{work}", block("js", "hold.mjs"));
    mishaps_reach_the_caller("node", "service.mjs", &source).await;
}
