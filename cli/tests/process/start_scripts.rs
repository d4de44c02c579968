//! `lead` behind a start script that has no `exec` and no trap.

use std::os::unix::process::ExitStatusExt;

use common::{tell, unique};
use futures_util::future::join_all;
use quorlock::testbed::Testbed;
use rustix::process::Signal;

use crate::one_node;
use crate::support::terminal::Terminal;
use crate::support::{Running, alive, with};

/// A prefork server. It prints the signals that it gets, and lets its worker finish. The worker prints its
/// pid, ends with its input, and dies of any signal. USR1 ends the server at once.
const SERVER: &str = r#"exec 3<&0; for signal in TERM INT QUIT HUP; do trap "echo $signal" $signal; done
    trap exit USR1; trap '' ABRT
    (trap - INT QUIT; exec sh -c 'echo $$; exec cat') <&3 & worker=$!
    while kill -0 $worker; do sleep 0.02; done; wait $worker; echo "worker: $?""#;
/// Starts the server under a name that is not a shell's.
pub(super) const SERVE: &str = r#"bash -c 'exec -a server bash -c "$SERVER"'"#;
/// The last command keeps a shell from replacing itself with the server.
pub(super) const START: &str = r#"cd / && sh -c "exec $SERVE"; exit"#;
const START_IN_TWO_SHELLS: &str = r#"cd / && bash -c "$START"; exit"#;

pub(super) struct Leader {
    pub(super) tool: Running,
    pub(super) key: String,
    worker: u32,
}

impl Leader {
    /// Returns once the worker runs. The default of `--kill-after` is 1.5 s, and a renewal comes every 2 s.
    async fn start(testbed: &Testbed, options: &[&str], script: &str) -> Leader {
        Leader::with_server(testbed, options, script, SERVER).await
    }

    pub(super) async fn with_server(
        testbed: &Testbed,
        options: &[&str],
        script: &str,
        server: &str,
    ) -> Leader {
        let name = unique("web");
        let script = format!("ulimit -c 0; exec 2>/dev/null; {script}");
        let mut lead = with(&testbed.urls(), &["lead", "--json", "-v", "--ttl=6s", &name]);
        lead.args(options).args(["--", "sh", "-c", &script]);
        lead.envs([("SERVER", server), ("SERVE", SERVE), ("START", START)]);
        // Outside of the foreground of a terminal in which the tests may run.
        lead.process_group(0);
        let mut tool = Running::start(lead);
        let worker = tool.line().await.parse().unwrap();
        let key = format!("quorlock:{name}");
        Leader { tool, key, worker }
    }

    pub(super) async fn assert_server_gets(&mut self, signal: Signal, name: &str) {
        self.tool.signal(signal);
        assert_eq!(self.tool.line().await, name);
    }

    /// Lets the worker end, and checks that no signal has reached it. Returns the tool's exit code.
    pub(super) async fn finish_work(mut self) -> Option<i32> {
        self.tool.close_input();
        assert_eq!(self.tool.rest().await, "worker: 0\n");
        self.tool.end().await.0
    }
}

#[tokio::test]
async fn an_orderly_stop_takes_as_long_as_the_service_needs() {
    let testbed = one_node().await;
    let cases = [
        (&[][..], START),
        (&[], START_IN_TWO_SHELLS),
        (&[], r#"setsid sh -c "exec $SERVE"; exit"#),
        (
            &[],
            r#"trap 'exit 143' TERM; exec 3<&0; sh -c "exec $SERVE" <&3 & wait"#,
        ),
        (&["--signal=command"], START),
    ];
    let stop = async |(options, script)| {
        let mut leader = Leader::start(&testbed, options, script).await;
        leader.assert_server_gets(Signal::TERM, "TERM").await;
        while !leader.tool.said().await.contains("stays locked") {}
        for _ in 0..2 {
            leader.tool.event("renewed").await;
        }
        assert!(alive(leader.worker), "{options:?} {script}");
        assert_eq!(leader.finish_work().await, Some(143));
    };
    join_all(cases.map(stop)).await;
}

#[tokio::test]
async fn the_service_takes_the_scripts_place_and_then_the_worker_takes_the_services() {
    let testbed = one_node().await;
    let mut leader = Leader::start(&testbed, &[], START).await;
    leader.assert_server_gets(Signal::TERM, "TERM").await;
    for (signal, name) in [(Signal::HUP, "HUP"), (Signal::INT, "INT"), (Signal::TERM, "TERM")] {
        leader.assert_server_gets(signal, name).await;
    }
    assert_eq!(leader.finish_work().await, Some(143));

    let mut leader = Leader::start(&testbed, &[], START).await;
    leader.assert_server_gets(Signal::TERM, "TERM").await;
    leader.tool.signal(Signal::USR1);
    leader.tool.event("released").await;
    assert!(!alive(leader.worker));
}

#[tokio::test]
async fn a_service_in_the_background_of_its_script_gets_term_after_int() {
    let testbed = one_node().await;
    // A shell starts a background process with INT ignored.
    let script = r#"trap 'trap - INT; kill -INT $$' INT; exec 3<&0; sh -c "exec $SERVE" <&3 &
        while :; do sleep 0.02; done"#;
    let mut leader = Leader::start(&testbed, &[], script).await;
    leader.assert_server_gets(Signal::INT, "TERM").await;
    assert_eq!(leader.finish_work().await, Some(130));
}

#[tokio::test]
async fn a_stop_that_hangs_ends_with_kill_after_or_the_watchdog_or_the_lease() {
    let testbed = one_node().await;
    let script = r#"sh -c 'trap "echo TERM" TERM; trap "" ABRT; echo $$; while kill -0 $0; do sleep 0.02; done' $PPID
        exit"#;
    let stopping = async |options| {
        let mut leader = Leader::start(&testbed, options, script).await;
        leader.assert_server_gets(Signal::TERM, "TERM").await;
        leader
    };
    let limited = stopping(&["--kill-after=2s"]).await;
    let aborted = stopping(&[]).await;
    aborted.tool.signal(Signal::ABORT);
    let lost = stopping(&[]).await;
    tell(&testbed.nodes()[0], &["SET", &lost.key, "rival"]).await;
    for (mut leader, event, code) in [
        (limited, "released", 143),
        (aborted, "released", 143),
        (lost, "stopped", 79),
    ] {
        leader.tool.event(event).await;
        assert!(!alive(leader.worker));
        assert_eq!(leader.tool.end().await.0, Some(code));
    }
}

#[tokio::test]
async fn int_and_quit_reach_the_service_but_not_its_worker() {
    let testbed = one_node().await;
    for script in [START, START_IN_TWO_SHELLS, r#"exec sh -c "exec $SERVE""#] {
        for (signal, name) in [(Signal::INT, "INT"), (Signal::QUIT, "QUIT")] {
            let mut leader = Leader::start(&testbed, &[], script).await;
            leader.assert_server_gets(signal, name).await;
            leader.tool.close_input();
            // Some shells die of QUIT, so the server may get TERM as well.
            let rest = leader.tool.rest().await.replace("TERM\n", "");
            assert_eq!(rest, "worker: 0\n", "{name}, {script}");
        }
    }
}

#[tokio::test]
async fn an_explicit_recipient_is_taken_literally() {
    let testbed = one_node().await;
    // Only bash can undo that a background process ignores INT.
    let script = r#"exec bash -c 'trap "echo script" INT; exec 3<&0; (trap - INT; exec sh -c "exec $SERVE") <&3 &
        while kill -0 $!; do sleep 0.02; done'"#;
    let mut leader = Leader::start(&testbed, &["--signal=command"], script).await;
    leader.tool.signal(Signal::INT);
    assert_eq!(leader.tool.line().await, "script");
    assert_eq!(leader.finish_work().await, Some(0));

    for (signal, expected) in [
        (Signal::INT, "INT\nworker: 130\n"),
        (Signal::TERM, "TERM\nworker: 143\n"),
    ] {
        let mut leader = Leader::start(&testbed, &["--signal=group"], START).await;
        leader.tool.signal(signal);
        assert_eq!(leader.tool.rest().await, expected);
    }
}

#[tokio::test]
async fn a_service_stops_behind_an_inner_script_that_traps_term() {
    let testbed = one_node().await;
    let script = r#"sh -c "trap : TERM; $START"; exit"#;
    let mut leader = Leader::start(&testbed, &[], script).await;
    leader.assert_server_gets(Signal::TERM, "TERM").await;
    assert_eq!(leader.finish_work().await, Some(143));

    let mut leader = Leader::start(&testbed, &["--signal=group"], script).await;
    leader.assert_server_gets(Signal::TERM, "TERM").await;
    assert_eq!(leader.tool.end().await.0, Some(143));
}

/// With its input redirected, the command does not get the terminal, so Ctrl-C goes to the tool alone.
#[tokio::test]
async fn ctrl_c_stops_a_script_that_does_not_have_the_terminal() {
    let testbed = one_node().await;
    let line = r#"exec "$0" lead web -- sh -c 'sh -c "echo ready; exec sleep 600"; echo after' </dev/null"#;
    let mut terminal = Terminal::start(&["sh", "-c", line, env!("CARGO_BIN_EXE_quorlock")], |command| {
        command.env("QUORLOCK_NODES", testbed.urls().join(","));
    });
    terminal.shows("ready").await;
    terminal.press("\x03");
    let (status, shown) = terminal.end().await;
    assert_eq!(status.signal(), Some(Signal::INT.as_raw()), "{shown}");
    assert!(!shown.contains("after"), "{shown}");
}
