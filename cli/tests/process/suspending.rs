//! Ctrl-Z suspends the command as well, and the shell learns by which signal.

use std::fmt::Display;
use std::path::Path;

use quorlock::testbed::Testbed;
use rustix::process::{Pid, Signal, kill_process};

use crate::one_node;
use crate::support::terminal::Terminal;
use crate::support::{Running, eventually, finish, free, holder, marked, numbers, path_with_tool, with};

const SUSPEND: &str = "\x1a";
/// What `-v` says once the tool is ready for Ctrl-Z. The command may run earlier.
const STARTED: &str = "started the command";

/// Starts a shell in which `$Q` runs a command under a lock.
async fn shell(testbed: &Testbed, options: &str) -> Terminal {
    let run = format!("quorlock run {options} r --");
    let mut terminal = Terminal::start(&["bash", "--norc", "--noprofile", "-i"], |command| {
        command
            .env("QUORLOCK_NODES", testbed.urls().join(","))
            .env("HISTFILE", "/dev/null")
            .env("PS1", "> ")
            .env("PATH", path_with_tool())
            .env("Q", run);
    });
    terminal.shows("> ").await;
    terminal
}

/// The command first writes its pid to a file.
fn job(folder: &Path, then: &str) -> String {
    format!("sh -c 'echo $$ >> {}/pids; {then}'", folder.display())
}

fn is_suspended(folder: &Path) -> bool {
    numbers(&folder.join("pids")).pop().is_some_and(is_stopped)
}

fn is_stopped(pid: impl Display) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    status.contains("State:\tT")
}

async fn suspend(terminal: &mut Terminal, folder: &Path, status: &str) {
    terminal.press(SUSPEND);
    terminal.shows("Stopped").await;
    eventually("the command is suspended", || async { is_suspended(folder) }).await;
    terminal.press("echo \"status:\" $?\n");
    terminal.shows(&format!("status: {status}")).await;
}

async fn end(mut terminal: Terminal) {
    terminal.press("exit 0\n");
    assert!(terminal.end().await.0.success());
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn a_command_is_suspended_and_resumed() {
    let testbed = one_node().await;
    let folder = testbed.folder();
    // For a pipeline, bash always shows 128.
    for (pipe, status) in [("", "148"), (": | ", "128")] {
        let mut terminal = shell(&testbed, "-v").await;
        let input = testbed.folder().join("input");
        let _ = std::fs::remove_file(&input);
        let wait = format!("mkfifo {0}; exec cat {0}", input.display());
        terminal.press(&format!("{pipe}$Q {}\n", job(folder, &wait)));
        terminal.shows(STARTED).await;
        eventually("the pipe exists", || async { input.exists() }).await;
        suspend(&mut terminal, folder, status).await;
        terminal.press("fg\n");
        eventually("the command goes on", || async { !is_suspended(folder) }).await;
        tokio::fs::write(&input, "after that\n").await.unwrap();
        terminal.shows("after that").await;
        end(terminal).await;
        free(&testbed).await;
    }
}

/// Otherwise the command would run on without renewals, and before the reaper knows of it.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn a_command_that_is_being_started_is_suspended() {
    let testbed = one_node().await;
    let folder = testbed.folder();
    // The search through this PATH makes the start take a few tenths of a second.
    std::os::unix::fs::symlink("./".repeat(2_000), folder.join("s")).unwrap();
    // Linux follows 40 links at most, and may count each twice if a mount changes meanwhile.
    let path = format!("{}:", "s/".repeat(15)).repeat(1_000) + &std::env::var("PATH").unwrap();
    let (_running, command) = common::set_up("TSTP comes during the start", async || {
        let name = format!("r{}", fastrand::u64(..));
        let mut run = with(&testbed.urls(), &["--json", "run", &name, "--", "sleep", "600"]);
        run.current_dir(folder)
            .env("PATH", &path)
            .env("MARK", &name)
            .process_group(0);
        let mut running = Running::start(run);
        running.event("acquired").await;
        let tool = running.child.id().unwrap().to_string();
        let child = || {
            marked(&format!("MARK={name}"))
                .into_iter()
                .find(|pid| *pid != tool)
        };
        eventually("the start has begun", || async { child().is_some() }).await;
        running.signal(Signal::TSTP);
        let command = child()?;
        let program = |pid: &str| std::fs::read_link(format!("/proc/{pid}/exe")).ok();
        (program(&command) == program(&tool)).then_some((running, command))
    })
    .await;
    eventually("the command is suspended", || async { is_stopped(&command) }).await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn a_run_that_waits_is_suspended_and_resumed() {
    let testbed = one_node().await;
    let mut holder = holder(&testbed.urls(), "r").await;
    let mut terminal = shell(&testbed, "--wait forever").await;
    terminal.press("$Q echo hel\"\"d\n");
    terminal.shows("waiting: r is held").await;
    terminal.press(SUSPEND);
    terminal.shows("Stopped").await;
    terminal.press("echo \"status:\" $?\n");
    terminal.shows("status: 148").await;
    holder.close_input();
    assert_eq!(holder.end().await, (Some(0), String::new()));
    terminal.press("fg\n");
    terminal.shows("held").await;
    end(terminal).await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn overlong_suspension_is_reported() {
    let testbed = one_node().await;
    let folder = testbed.folder();
    let mut terminal = shell(&testbed, "--ttl 3s -v").await;
    terminal.press(&format!("$Q {}\n", job(folder, "exec sleep 600")));
    terminal.shows(STARTED).await;
    terminal.press(SUSPEND);
    terminal.shows("Stopped").await;
    let other = ["run", "--wait", "forever", "r", "--", "true"];
    assert_eq!(finish(with(&testbed.urls(), &other)).await.status.code(), Some(0));
    terminal.press("fg\n");
    terminal.shows("quorlock did not run for").await;
    terminal.press("echo \"status:\" $?\n");
    terminal.shows("status: 79").await;
    terminal.press("exit 0\n");
    let (_, shown) = terminal.end().await;
    // The reaper has done its work.
    assert!(!shown.contains("the reaper process exited"), "{shown}");
}

#[tokio::test]
async fn stop_by_another_process_is_reported() {
    let testbed = one_node().await;
    let script = "echo $$; read -r _; exit 7";
    for signal in [Signal::STOP, Signal::TSTP] {
        let mut running = Running::start(with(&testbed.urls(), &["run", "r", "--", "sh", "-c", script]));
        let command = Pid::from_raw(running.line().await.parse().unwrap()).unwrap();
        kill_process(command, signal).unwrap();
        let said = running.said().await;
        assert!(said.contains("the command was stopped by"), "{said}");
        kill_process(command, Signal::CONT).unwrap();
        running.close_input();
        assert_eq!(running.end().await, (Some(7), String::new()));
        free(&testbed).await;
    }
}

/// The lease outlives the suspension. Then no node answers any more.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn loss_is_not_blamed_on_earlier_suspension() {
    let testbed = one_node().await;
    let folder = testbed.folder();
    // A loop that runs 1.5 s late counts as paused.
    let mut terminal = shell(&testbed, "--ttl 12s --kill-after 1s -vv").await;
    terminal.press(&format!("$Q {}\n", job(folder, "exec sleep 600")));
    terminal.shows(STARTED).await;
    terminal.press(SUSPEND);
    terminal.shows("Stopped").await;
    tokio::time::sleep(std::time::Duration::from_millis(3_500)).await;
    terminal.press("fg\n");
    terminal.shows("renewed r").await;
    for node in testbed.nodes() {
        node.stop().unwrap();
    }
    terminal.shows("the lease could not be renewed").await;
    for node in testbed.nodes() {
        node.resume().unwrap();
    }
    terminal.press("echo \"status:\" $?\n");
    terminal.shows("status: 79").await;
    end(terminal).await;
}
