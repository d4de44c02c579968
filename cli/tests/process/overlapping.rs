//! No process of a command runs beside the next holder's: after a signal, a loss or a break.

use quorlock::testbed::Testbed;
use rustix::process::{Pid, Signal, kill_process};

use super::interrupts::sleeps;
use super::reports::LOCK_ENDED;
use crate::one_node;
use crate::support::{Running, alive, eventually, finish, free, holder, json, program, text, with};

const TOOL: &str = env!("CARGO_BIN_EXE_quorlock");

/// A worker that prints its pid, and after TERM works on until its input ends. The script's input is descriptor 3.
const SLOW: &str = r#"sh -c 'trap "echo stopping; trap \"\" TERM; read -r _ <&3; exit" TERM; echo $$; while :; do sleep 0.02; done'"#;
/// A worker that prints its pid, and that only KILL ends.
const DEAF: &str = r#"sh -c 'trap "" TERM; echo $$; exec sleep 600'"#;

/// Starts a script under the lock `r`. Returns the pid that it prints first.
async fn start(testbed: &Testbed, options: &[&str], script: &str) -> (Running, u32) {
    let script = format!("exec 2>/dev/null 3<&0; {script}; echo done");
    let arguments = [options, &["--json", "r", "--", "sh", "-c", &script]].concat();
    let mut running = Running::start(with(&testbed.urls(), &arguments));
    let pid = running.line().await.parse().unwrap();
    (running, pid)
}

async fn owner(testbed: &Testbed) -> String {
    let shown = json(&testbed.urls(), &["show", "r"]).await;
    assert_eq!(shown["status"], "held");
    shown["owner"].as_str().unwrap().to_owned()
}

fn kill(pid: u64) {
    kill_process(Pid::from_raw(pid.try_into().unwrap()).unwrap(), Signal::KILL).unwrap();
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn lock_is_held_after_signal_until_workers_exit() {
    let testbed = one_node().await;
    for (tool, before, signal, code) in [
        (&["run"][..], "", Some(Signal::TERM), 143),
        (&["run", "--signal", "command"], "", Some(Signal::TERM), 143),
        (&["run"], "setsid", Some(Signal::TERM), 143),
        (
            &["run", "--signal", "command"],
            "ulimit -c 0;",
            Some(Signal::ABORT),
            134,
        ),
        (&["run"], "", None, 137),
    ] {
        let options = [tool, &["--kill-after", "10ms"]].concat();
        let (mut running, worker) = start(&testbed, &options, &format!("{before} {SLOW}")).await;
        let command = running.event("started").await["pid"].as_u64().unwrap();
        match signal {
            Some(signal) => running.signal(signal),
            None => kill(command),
        }
        assert_eq!(running.line().await, "stopping", "{tool:?} {before}");
        while !running.said().await.contains("stays locked") {}
        owner(&testbed).await;
        running.close_input();
        assert_eq!(running.event("released").await["outcome"], "released");
        assert!(!alive(worker));
        assert_eq!(running.end().await.0, Some(code));
    }
}

/// Returns the code with which this machine's `timeout` exits after ALRM, without quorlock. GNU and uutils differ.
async fn code_of_timeout(flags: &str) -> i32 {
    let script = format!("exec timeout {flags} 1h sh -c 'echo ready; exec sleep 600'");
    let mut command = program("sh", &[]);
    command.args(["-c", &script]);
    let mut running = Running::start(command);
    assert_eq!(running.line().await, "ready");
    expire(running.child.id().unwrap().try_into().unwrap()).await;
    running.end().await.0.unwrap()
}

/// Tells `timeout` that the time is over. Its command may run before it is ready for the signal.
async fn expire(pid: i32) {
    eventually("`timeout` waits", async || sleeps(pid)).await;
    kill_process(Pid::from_raw(pid).unwrap(), Signal::ALARM).unwrap();
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn lock_is_held_after_timeout_until_workers_exit() {
    let testbed = one_node().await;
    for flags in ["", "--preserve-status", "--foreground -s KILL"] {
        let code = code_of_timeout(flags).await;
        let script = format!(r#"exec timeout {flags} 1h sh -c '"$@"; true' sh {SLOW}"#);
        let (mut running, worker) = start(&testbed, &["run", "--kill-after", "10ms"], &script).await;
        let command = running.event("started").await["pid"].as_u64().unwrap();
        expire(command.try_into().unwrap()).await;
        assert_eq!(running.line().await, "stopping", "{flags}");
        while !running.said().await.contains("stays locked") {}
        owner(&testbed).await;
        running.close_input();
        assert_eq!(running.event("released").await["outcome"], "released");
        assert!(!alive(worker));
        assert_eq!(running.end().await.0, Some(code));
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn orphaned_worker_receives_signal() {
    let testbed = one_node().await;
    let inner = r#"sh -c 'trap "sleep 0.5; exit" TERM; setsid sh -c "echo \$\$; exec sleep 600" & wait'"#;
    let (running, worker) = start(&testbed, &["run"], inner).await;
    running.signal(Signal::TERM);
    assert_eq!(running.end().await.0, Some(143));
    assert!(!alive(worker));
}

#[tokio::test]
async fn background_process_may_queue_for_parent_lock() {
    let testbed = one_node().await;
    let script = format!("'{TOOL}' run --wait 1m r -- echo next & read -r _; true");
    let mut running = Running::start(with(&testbed.urls(), &["run", "r", "--", "sh", "-c", &script]));
    while !running
        .said()
        .await
        .contains("held by the quorlock that runs this command")
    {}
    running.close_input();
    assert_eq!(running.line().await, "next");
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn a_command_that_ends_by_itself_may_leave_a_daemon() {
    let testbed = one_node().await;
    let (running, daemon) = start(&testbed, &["run"], "setsid sleep 600 >&- & echo $!").await;
    assert_eq!(running.end().await.0, Some(0));
    assert!(alive(daemon));
    kill(daemon.into());
}

/// Ways to leave the command's process group.
fn escapes() -> [String; 3] {
    [
        format!("timeout 1h {DEAF}"),
        format!("'{TOOL}' run inner -- {DEAF}"),
        format!("(env -i setsid {DEAF} &); read -r _"),
    ]
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn a_loss_ends_descendants_in_other_groups() {
    for script in escapes() {
        let testbed = one_node().await;
        let (mut running, worker) = start(&testbed, &["run", "--kill-after", "100ms"], &script).await;
        let owner = owner(&testbed).await;
        json(&testbed.urls(), &["break", "--now", "--owner", &owner, "r"]).await;
        running.event("stopped").await;
        assert!(!alive(worker), "{script}");
        assert_eq!(running.end().await.0, Some(79));
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn the_reaper_ends_descendants_in_other_groups() {
    let [timeout, _, daemon] = escapes();
    for (script, signal) in [(timeout, Signal::KILL), (daemon, Signal::STOP)] {
        let testbed = one_node().await;
        let options = ["run", "--ttl", "6s", "--kill-after", "100ms"];
        let (mut running, worker) = start(&testbed, &options, &script).await;
        running.event("started").await;
        running.signal(signal);
        eventually("the worker is gone", || async { !alive(worker) }).await;
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn break_lets_responsive_holder_stop_first() {
    for tool in [&["run"][..], &["run", "--min-hold", "30s"], &["lead"]] {
        let testbed = one_node().await;
        let options = [tool, &["--kill-after", "14s"]].concat();
        let (mut running, worker) = start(&testbed, &options, SLOW).await;
        let first = owner(&testbed).await;
        let arguments = ["break", "--patience", "1h", "--owner", &first, "r"];
        let mut breaking = Running::start(with(&testbed.urls(), &arguments));
        assert_eq!(running.line().await, "stopping");
        assert_eq!(running.event("lost").await["reason"], "gone");
        assert_eq!(owner(&testbed).await, first);
        running.close_input();
        assert_eq!(breaking.line().await, format!("r: {LOCK_ENDED}"));
        assert!(!alive(worker));
        assert_eq!(breaking.end().await.0, Some(0));
        assert_ne!(json(&testbed.urls(), &["show", "r"]).await["owner"], *first);
    }
}

#[tokio::test]
async fn command_requesting_its_own_lock_is_reported() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    for inner in [
        &["run", "--wait", "forever", "r", "--", "true"][..],
        &["run", "--no-wait", "r", "--", "true"],
        &["run", "between", "--", TOOL, "acquire", "--wait", "forever", "r"],
        &["lead", "r", "--", "true"],
    ] {
        let output = finish(with(&urls, &[&["run", "r", "--", TOOL], inner].concat())).await;
        let said = text(&output.stderr);
        assert_eq!(output.status.code(), Some(75), "{said}");
        assert!(said.contains("would wait for itself"), "{said}");
    }
    // The same name under another prefix is another lock, which another client holds.
    let mut other = holder(&urls, "r").await;
    let outer = [
        "run",
        "-q",
        "--no-restart-guard",
        "--key-prefix",
        "outer:",
        "r",
        "--",
        TOOL,
    ];
    let inner = ["run", "--json", "--wait", "forever", "r", "--", "true"];
    let mut nested = Running::start(with(&urls, &[&outer[..], &inner].concat()));
    nested.event("waiting").await;
    other.close_input();
    assert_eq!(nested.end().await.0, Some(0));
}

async fn hold(testbed: &Testbed) -> Running {
    Running::start(with(
        &testbed.urls(),
        &["hold", "--json", "--wait", "forever", "r"],
    ))
}

async fn told(hold: &mut Running) -> serde_json::Value {
    serde_json::from_str(&hold.line().await).unwrap()
}

#[tokio::test]
async fn hold_keeps_the_lock_while_its_input_is_open() {
    let testbed = one_node().await;
    let mut first = hold(&testbed).await;
    let token = told(&mut first).await["fencing_token"].as_u64().unwrap();
    let (mut second, mut leaves) = (hold(&testbed).await, hold(&testbed).await);
    second.event("waiting").await;
    leaves.event("waiting").await;
    leaves.close_input();
    assert_eq!(leaves.end().await.0, Some(2));
    let held_by = owner(&testbed).await;
    first.signal(Signal::TERM);
    while !first.said().await.contains("stays locked") {}
    assert_eq!(owner(&testbed).await, held_by);
    first.close_input();
    assert_eq!(first.end().await.0, Some(0));
    assert!(told(&mut second).await["fencing_token"].as_u64().unwrap() > token);
    second.close_input();
    assert_eq!(second.end().await.0, Some(0));
    free(&testbed).await;
}

#[tokio::test]
async fn hold_reports_break_and_waits_for_program() {
    let testbed = one_node().await;
    let mut hold = hold(&testbed).await;
    told(&mut hold).await;
    let first = owner(&testbed).await;
    let arguments = ["break", "--patience", "1h", "--owner", &first, "r"];
    let breaking = Running::start(with(&testbed.urls(), &arguments));
    assert_eq!(told(&mut hold).await["event"], "lost");
    assert_eq!(owner(&testbed).await, first);
    hold.close_input();
    assert_eq!(hold.end().await.0, Some(79));
    assert_eq!(breaking.end().await.0, Some(0));
    free(&testbed).await;
}

#[tokio::test]
async fn hold_reports_an_outage_and_ends_with_its_lease() {
    let testbed = one_node().await;
    let mut hold = Running::start(with(&testbed.urls(), &["hold", "--json", "--ttl", "6s", "r"]));
    told(&mut hold).await;
    for node in testbed.nodes() {
        node.stop().unwrap();
    }
    assert_eq!(told(&mut hold).await["reason"], "not_renewed");
    assert_eq!(hold.end().await.0, Some(79));
}

#[tokio::test]
async fn a_crash_behind_a_wrapper_frees_the_election_although_a_worker_ignores_term() {
    let testbed = one_node().await;
    let script = "trap '' TERM; sleep 100 >/dev/null 2>&1 & echo $!; exit 137";
    let arguments = ["lead", "-q", "--kill-after=100ms", "r", "--", "sh", "-c", script];
    let (code, said) = crate::support::outcome(&testbed.urls(), &arguments).await;
    let (worker, notice) = said.split_once('\n').unwrap();
    assert!(!alive(worker.parse().unwrap()));
    assert_eq!((code, notice.lines().count()), (137, 1), "{said}");
}

#[tokio::test]
async fn the_notice_of_leftovers_lists_pids_only_where_they_are_known() {
    let testbed = one_node().await;
    let script = format!("{DEAF} & read -r _; exit 124");
    let (mut running, worker) = start(&testbed, &["run", "--kill-after=100ms"], &script).await;
    running.send_line("").await;
    let mut notice = String::new();
    while !notice.contains("stays locked") {
        notice = running.said().await;
    }
    kill(worker.into());
    assert_eq!(notice.contains("pids"), cfg!(target_os = "linux"), "{notice}");
    assert_eq!(running.end().await.0, Some(124));
}
