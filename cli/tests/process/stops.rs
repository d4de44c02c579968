//! A service under `lead` gets one stop signal, whoever else the sender addresses. These are a few cells of
//! the trial `stops`.

use std::fs;
use std::time::Duration;

use common::tell;
use futures_util::future::join_all;
use quorlock::testbed::Testbed;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::time::sleep;

use super::start_scripts::{Leader, SERVE, START};
use crate::one_node;
use crate::support::terminal::Terminal;
use crate::support::{WAIT_FOR_A_LINE, alive, eventually};

const DIRECT: &str = r#"exec sh -c "exec $SERVE""#;
/// The trap waits for the server, and does not tell it.
const CLEANUP_TRAP: &str = r#"trap : TERM INT; sh -c "exec $SERVE"; exit"#;
/// Only bash can undo that a background process ignores INT.
const FORWARDING_TRAP: &str = r#"exec bash -c 'trap "kill -TERM \$!; wait" TERM INT; exec 3<&0
    (trap - INT; exec sh -c "exec $SERVE") <&3 & wait'"#;

/// The time in which a second signal would come. On a slow machine a test may miss one, but it does not fail.
const SECOND_SIGNAL_TIME: Duration = Duration::from_millis(600);

/// The tool does not trust that a stop has reached a process which is younger than this.
const STARTING_TIME: Duration = Duration::from_millis(150);
/// The tool doubts that INT or QUIT was a stop if the command goes on for this long.
const LONG_AFTER_AN_INTERRUPT: Duration = Duration::from_millis(5500);

#[derive(Clone, Copy, Debug)]
enum Sender {
    Main,
    Group,
    /// `pkill -f quorlock` finds the reaper, and a `timeout` that passes the signal on to the group.
    GroupAndReaper,
    Everyone,
}

/// Returns a server that prints its pid and each stop signal, and ends with its input.
fn server() -> String {
    format!(
        r#"for signal in TERM INT; do trap "echo $signal" $signal; done; echo $$
        {WAIT_FOR_A_LINE}; echo "worker: 0""#
    )
}

fn children(pid: u32) -> Vec<u32> {
    let threads = fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten()
        .flatten();
    let lists = threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok());
    let pids = Vec::from_iter(lists).join(" ");
    pids.split_whitespace().map(|pid| pid.parse().unwrap()).collect()
}

fn descendants(pid: u32) -> Vec<u32> {
    let with_descendants = |child| [vec![child], descendants(child)].concat();
    children(pid).into_iter().flat_map(with_descendants).collect()
}

fn named(tool: u32, name: &str) -> Vec<u32> {
    let has_name =
        |pid: &u32| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|comm| comm.trim() == name);
    descendants(tool).into_iter().filter(has_name).collect()
}

async fn idle_processes(tool: u32) -> Vec<u32> {
    eventually("the idle processes run", async || named(tool, "cat").len() == 2).await;
    named(tool, "cat")
}

fn is_pending(pid: u32, signal: Signal) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("ShdPnd:\t"));
    mask.is_some_and(|mask| u64::from_str_radix(mask, 16).unwrap() & (1 << (signal.as_raw() - 1)) != 0)
}

fn pid(number: u32) -> Pid {
    Pid::from_raw(number.cast_signed()).unwrap()
}

fn send(pids: &[u32], signal: Signal) {
    for &number in pids {
        let _ = kill_process(pid(number), signal); // the server's `sleep` may have ended
    }
}

/// Starts the server behind `script`. Returns the leader, and the tool's pid.
async fn start(testbed: &Testbed, script: &str) -> (Leader, u32) {
    let leader = Leader::with_server(testbed, &[], script, &server()).await;
    let tool = leader.tool.child.id().unwrap();
    idle_processes(tool).await;
    sleep(STARTING_TIME).await;
    (leader, tool)
}

fn stop(tool: u32, sender: Sender, signal: Signal) {
    let others = match sender {
        Sender::Main | Sender::Group => Vec::new(),
        Sender::GroupAndReaper => named(tool, "lock-guard"),
        Sender::Everyone => descendants(tool),
    };
    // The tool stands still meanwhile, so it makes no difference how long the sender takes.
    send(&[tool], Signal::STOP);
    match sender {
        Sender::Main | Sender::Everyone => send(&[tool], signal),
        Sender::Group | Sender::GroupAndReaper => kill_process_group(pid(tool), signal).unwrap(),
    }
    send(&others, signal);
    send(&[tool], Signal::CONT);
}

#[tokio::test]
async fn the_service_gets_one_signal_from_each_sender() {
    let testbed = one_node().await;
    let cells = [
        (DIRECT, Sender::Everyone, Signal::TERM, "TERM"),
        (START, Sender::Everyone, Signal::TERM, "TERM"),
        (START, Sender::Everyone, Signal::INT, "INT"),
        (DIRECT, Sender::GroupAndReaper, Signal::TERM, "TERM"),
        (CLEANUP_TRAP, Sender::Group, Signal::TERM, "TERM"),
        (CLEANUP_TRAP, Sender::Group, Signal::INT, "INT"),
        (FORWARDING_TRAP, Sender::Main, Signal::INT, "TERM"),
    ];
    let check = async |cell @ (script, sender, signal, expected): (&str, Sender, Signal, &str)| {
        let (mut leader, tool) = start(&testbed, script).await;
        stop(tool, sender, signal);
        assert_eq!(leader.tool.line().await, expected, "{cell:?}");
        sleep(SECOND_SIGNAL_TIME).await;
        leader.tool.close_input();
        assert_eq!(leader.tool.rest().await, "worker: 0\n", "{cell:?}");
    };
    join_all(cells.map(check)).await;
}

#[tokio::test]
async fn a_stop_for_the_tool_alone_is_passed_on_after_one_for_everyone() {
    let testbed = one_node().await;
    let (mut leader, tool) = start(&testbed, DIRECT).await;
    stop(tool, Sender::Everyone, Signal::TERM);
    assert_eq!(leader.tool.line().await, "TERM");
    // Stops are passed on in their order, so the tool has dealt with TERM once INT arrives.
    leader.assert_server_gets(Signal::INT, "INT").await;
    leader.assert_server_gets(Signal::TERM, "TERM").await;
    assert_eq!(leader.finish_work().await, Some(0));
}

/// Many services take a second signal as the order to quit at once.
#[tokio::test]
async fn a_repeated_stop_reaches_the_service_once_each_time() {
    let testbed = one_node().await;
    let check = async |cell @ (script, senders): (&str, [Sender; 3])| {
        let (mut leader, tool) = start(&testbed, script).await;
        for sender in senders {
            let earlier = idle_processes(tool).await;
            stop(tool, sender, Signal::TERM);
            assert_eq!(leader.tool.line().await, "TERM", "{cell:?}");
            sleep(SECOND_SIGNAL_TIME).await;
            eventually("new idle processes run", async || {
                let idle = named(tool, "cat");
                idle.len() == 2 && idle.iter().all(|pid| !earlier.contains(pid))
            })
            .await;
        }
        leader.tool.close_input();
        assert_eq!(leader.tool.rest().await, "worker: 0\n", "{cell:?}");
    };
    let cells = [
        (CLEANUP_TRAP, [Sender::Group; 3]),
        (CLEANUP_TRAP, [Sender::Everyone, Sender::Group, Sender::Everyone]),
        (DIRECT, [Sender::Everyone; 3]),
    ];
    join_all(cells.map(check)).await;
}

/// Starts a command that notes INT and QUIT, and exits with `code` at USR1. Its helper ignores all stops, and
/// finishes its work when the input ends. Sends `signal`, and much later USR1.
async fn end_long_after(testbed: &Testbed, signal: Signal, code: u8) -> Leader {
    let server = format!(
        r#"trap 'echo noted' INT QUIT; trap 'exit {code}' USR1; exec 3<&0
        (trap '' TERM INT QUIT; echo $BASHPID; read -r _; echo "worker: 0") <&3 &
        while :; do sleep 0.02; done"#
    );
    let mut leader = Leader::with_server(testbed, &[], DIRECT, &server).await;
    leader.assert_server_gets(signal, "noted").await;
    sleep(LONG_AFTER_AN_INTERRUPT).await;
    leader.tool.signal(Signal::USR1);
    leader
}

/// A JVM prints its threads at QUIT, and goes on.
#[tokio::test]
async fn a_crash_long_after_an_interrupt_still_kills_the_leftovers() {
    let testbed = one_node().await;
    let check = async |signal| {
        let mut leader = end_long_after(&testbed, signal, 1).await;
        let notice = loop {
            let line = leader.tool.said().await;
            if line.contains("the command has ended") {
                break line;
            }
        };
        assert!(notice.contains("get TERM, and KILL"), "{notice}");
        leader.tool.event("released").await;
        assert_eq!(leader.tool.end().await.0, Some(1));
    };
    join_all([Signal::QUIT, Signal::INT].map(check)).await;
}

/// At QUIT, nginx and unicorn finish their requests, however long that takes.
#[tokio::test]
async fn the_leftovers_of_a_slow_stop_by_an_interrupt_finish_their_work() {
    let testbed = one_node().await;
    let check = async |(signal, code)| {
        let mut leader = end_long_after(&testbed, signal, code).await;
        while !leader.tool.said().await.contains("stays locked") {}
        leader.tool.event("renewed").await;
        assert_eq!(leader.finish_work().await, Some(code.into()));
    };
    join_all([(Signal::QUIT, 0), (Signal::INT, 130)].map(check)).await;
}

#[tokio::test]
async fn a_stop_is_passed_on_without_the_idle_processes() {
    let testbed = one_node().await;
    let (mut leader, tool) = start(&testbed, DIRECT).await;
    send(&idle_processes(tool).await, Signal::KILL);
    stop(tool, Sender::Group, Signal::TERM);
    assert_eq!(leader.tool.line().await, "TERM");
    assert_eq!(leader.finish_work().await, Some(0));
}

#[tokio::test]
async fn the_idle_processes_end_with_their_term_and_with_a_killed_tool() {
    let testbed = one_node().await;
    let (mut leader, tool) = start(&testbed, DIRECT).await;
    let first = idle_processes(tool).await;
    tell(&testbed.nodes()[0], &["DEL", &leader.key]).await;
    leader.tool.event("stopped").await;
    leader.tool.event("started").await;
    eventually("they have ended", async || !first.iter().copied().any(alive)).await;
    let second = idle_processes(tool).await;
    leader.tool.signal(Signal::KILL);
    eventually("they have ended", async || !second.iter().copied().any(alive)).await;
}

/// Runs `script` under a `lead` that is the first process of a terminal, as with `ssh -t` or `docker run -it`.
async fn start_in_terminal(testbed: &Testbed, script: &str) -> Terminal {
    // The tool passes USR1 on only after it has started its helpers.
    let script = format!(
        r#"trap 'is_watched=1' USR1; kill -USR1 $PPID; until [ "$is_watched" ]; do sleep 0.02; done; {script}"#
    );
    let tool = env!("CARGO_BIN_EXE_quorlock");
    let mut terminal = Terminal::start(
        &[tool, "lead", "-q", "web", "--", "bash", "-c", &script],
        |command| {
            command.env("QUORLOCK_NODES", testbed.urls().join(","));
            command.env("SERVER", server().replace("echo $$", "echo ready"));
            command.env("SERVE", SERVE);
        },
    );
    terminal.shows("ready").await;
    sleep(STARTING_TIME).await;
    terminal
}

#[tokio::test]
async fn a_service_that_has_had_ctrl_c_gets_no_term_when_its_script_exits() {
    let testbed = one_node().await;
    let script = r#"trap 'exit 1' INT; exec 3<&0; (trap - INT; exec sh -c "exec $SERVE") <&3 & wait"#;
    let mut terminal = start_in_terminal(&testbed, script).await;
    terminal.press("\x03");
    terminal.shows("INT").await;
    sleep(SECOND_SIGNAL_TIME).await;
    terminal.press("\n");
    let (_, shown) = terminal.end().await;
    assert!(shown.contains("worker: 0") && !shown.contains("TERM"), "{shown}");
}

/// Returns once the script has printed `noted`, and the tool's detector has read the signal too.
async fn press_ctrl_c(terminal: &mut Terminal) {
    terminal.press("\x03");
    terminal.shows("noted").await;
    let processes = descendants(terminal.pid().cast_unsigned());
    eventually("all have read the signal", async || {
        !processes.iter().any(|&pid| is_pending(pid, Signal::INT))
    })
    .await;
}

#[tokio::test]
async fn a_process_that_starts_after_ctrl_c_gets_term_when_its_script_exits() {
    let testbed = one_node().await;
    let script = format!(
        r#"trap 'echo noted' INT; echo ready; {WAIT_FOR_A_LINE}
        (trap - INT; exec sleep 600) & sleep 0.3; exit 1"#
    );
    let mut terminal = start_in_terminal(&testbed, &script).await;
    press_ctrl_c(&mut terminal).await;
    terminal.press("\n");
    assert_eq!(terminal.end().await.0.code(), Some(1));
}

#[tokio::test]
async fn a_crash_long_after_ctrl_c_ends_a_helper_that_has_survived_it() {
    let testbed = one_node().await;
    let script = format!(
        r#"trap 'echo noted' INT; (trap : INT; echo ready; while :; do sleep 0.02; done) &
        {WAIT_FOR_A_LINE}; exit 1"#
    );
    let mut terminal = start_in_terminal(&testbed, &script).await;
    press_ctrl_c(&mut terminal).await;
    sleep(LONG_AFTER_AN_INTERRUPT).await;
    terminal.press("\n");
    assert_eq!(terminal.end().await.0.code(), Some(1));
}

/// An idle process with a parent in another group would let the kernel suspend the tool for ever.
#[tokio::test]
async fn ctrl_z_does_not_suspend_a_leader_that_no_shell_could_resume() {
    let testbed = one_node().await;
    let mut terminal = start_in_terminal(&testbed, "echo ready; read -r _").await;
    idle_processes(terminal.pid().cast_unsigned()).await;
    terminal.press("\x1a\n");
    assert_eq!(terminal.end().await.0.code(), Some(0));
}
