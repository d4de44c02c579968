//! The table of running.md: what becomes of a leftover process and of the lock, for each way in which a command ends.

use std::time::{Duration, Instant};

use common::{tell, unique};
use futures_util::future::join_all;
use quorlock::testbed::Testbed;
use rustix::process::{Pid, Signal, kill_process};

use crate::one_node;
use crate::support::{Running, alive, free, with};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Ending {
    Code(i32),
    /// The command itself is `timeout`.
    CodeOfTimeout(i32),
    Killed,
    ToolGotTerm,
    LeaseLost,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    /// The process gets no signal, and outlasts the lock.
    Continues,
    /// The process ends on TERM before the release.
    Terminated,
    /// The process gets TERM but no KILL, and the release waits.
    KeepsLock,
    /// The process gets KILL, unless it has ended on TERM by then.
    Killed,
}

/// A leftover process: what starts it, and what it does on TERM.
type Leftover = (&'static str, &'static str);

const WORKER: Leftover = ("", "exit");
const WORKER_IN_OWN_GROUP: Leftover = ("timeout 1h", "exit");
const IGNORES_TERM: Leftover = ("", ":");
const DAEMON: Leftover = ("setsid", "exit");
const LEFTOVERS: [Leftover; 4] = [WORKER, WORKER_IN_OWN_GROUP, IGNORES_TERM, DAEMON];

// The fates of the `LEFTOVERS`.
const LEFT_ALONE: [Fate; 4] = [Fate::Continues; 4];
const SESSION_AWAITED: [Fate; 4] = [
    Fate::Terminated,
    Fate::Terminated,
    Fate::KeepsLock,
    Fate::Continues,
];
const ALL_AWAITED: [Fate; 4] = [
    Fate::Terminated,
    Fate::Terminated,
    Fate::KeepsLock,
    Fate::Terminated,
];
const ALL_STOPPED: [Fate; 4] = [Fate::Killed; 4];
const ALL_ENDED: [Fate; 4] = [Fate::Terminated, Fate::Terminated, Fate::Killed, Fate::Terminated];

/// Each ending, with the fates under `run` and under `lead`.
const TABLE: [(Ending, [Fate; 4], [Fate; 4]); 13] = [
    (Ending::Code(0), LEFT_ALONE, ALL_ENDED),
    (Ending::Code(1), SESSION_AWAITED, ALL_ENDED),
    (Ending::Code(124), SESSION_AWAITED, ALL_ENDED),
    (Ending::Code(137), SESSION_AWAITED, ALL_ENDED),
    (Ending::CodeOfTimeout(0), LEFT_ALONE, ALL_ENDED),
    (Ending::CodeOfTimeout(1), SESSION_AWAITED, ALL_ENDED),
    (Ending::CodeOfTimeout(124), ALL_AWAITED, ALL_ENDED),
    (Ending::CodeOfTimeout(130), SESSION_AWAITED, ALL_ENDED),
    (Ending::CodeOfTimeout(137), ALL_AWAITED, ALL_ENDED),
    (Ending::CodeOfTimeout(143), ALL_AWAITED, ALL_ENDED),
    (Ending::Killed, ALL_AWAITED, ALL_ENDED),
    (Ending::ToolGotTerm, ALL_AWAITED, ALL_ENDED),
    (Ending::LeaseLost, ALL_STOPPED, ALL_STOPPED),
];

struct Job<'a> {
    testbed: &'a Testbed,
    tool: Running,
    key: String,
    pids: Vec<u32>,
}

impl<'a> Job<'a> {
    async fn start(testbed: &'a Testbed, subcommand: &str, leftovers: &[Leftover]) -> Job<'a> {
        Job::start_with(testbed, subcommand, "--json -- sh", leftovers).await
    }

    /// Starts a shell that executes the lines of its input, and lets it start the leftovers. `words` follow the lock's name.
    async fn start_with(
        testbed: &'a Testbed,
        subcommand: &str,
        words: &str,
        leftovers: &[Leftover],
    ) -> Job<'a> {
        let name = unique("job");
        // `lead` kills a process that has not handled TERM by then, which takes a while on a busy machine.
        let kill_after = if subcommand == "lead" && leftovers != [IGNORES_TERM] {
            "--kill-after=5s"
        } else {
            "--kill-after=100ms"
        };
        let arguments = [subcommand, "--ttl=12s", kill_after, &name];
        let mut command = with(&testbed.urls(), &arguments);
        command.args(words.split(' ')).env("FOLDER", testbed.folder());
        let mut tool = Running::start(command);
        if words.contains("--json") {
            tool.event("started").await;
        }
        let mut pids = Vec::new();
        for (wrapper, on_term) in leftovers {
            // The loop ends with the testbed, also if the test fails.
            let script = format!(
                r#"trap "echo TERM; {on_term}" TERM; echo $$; while [ -d "$FOLDER" ]; do sleep 0.2; done"#
            );
            tool.send_line(&format!("{wrapper} sh -c '{script}' 2>/dev/null &"))
                .await;
            pids.push(tool.line().await.parse().unwrap());
        }
        let key = format!("quorlock:{name}");
        Job {
            testbed,
            tool,
            key,
            pids,
        }
    }

    async fn cause(&mut self, ending: Ending) {
        match ending {
            Ending::Code(code) | Ending::CodeOfTimeout(code) => {
                self.tool.send_line(&format!("exit {code}")).await
            }
            Ending::Killed => self.tool.send_line("kill -KILL $$").await,
            Ending::ToolGotTerm => self.tool.signal(Signal::TERM),
            Ending::LeaseLost => drop(tell(&self.testbed.nodes()[0], &["SET", &self.key, "rival"]).await),
        }
    }

    async fn assert_lock_is_kept(&mut self) {
        assert_eq!(self.tool.line().await, "TERM");
        while !self.tool.said().await.contains("stays locked") {}
        let keys = tell(&self.testbed.nodes()[0], &["EXISTS", &self.key]).await;
        assert_eq!(keys.as_int(), Some(1));
        assert!(self.pids.iter().copied().all(alive));
    }

    fn kill_first_leftover(&self) {
        kill_process(
            Pid::from_raw(self.pids[0].try_into().unwrap()).unwrap(),
            Signal::KILL,
        )
        .unwrap();
    }
}

async fn assert_cell(testbed: &Testbed, subcommand: &str, ending: Ending, cell: Option<(Leftover, Fate)>) {
    let what = format!("{subcommand}, {ending:?}, {cell:?}");
    let (leftover, fate) = cell.unzip();
    let words = match ending {
        Ending::CodeOfTimeout(_) => "--json -- timeout 1h sh",
        _ => "--json -- sh",
    };
    let mut job = Job::start_with(testbed, subcommand, words, leftover.as_slice()).await;
    job.cause(ending).await;
    if fate == Some(Fate::KeepsLock) {
        job.assert_lock_is_kept().await;
        job.kill_first_leftover();
    }
    let last_event = if ending == Ending::LeaseLost {
        "stopped"
    } else {
        "released"
    };
    job.tool.event(last_event).await;
    let continues = fate == Some(Fate::Continues);
    assert_eq!(job.pids.iter().copied().any(alive), continues, "{what}");
    if continues {
        job.kill_first_leftover();
        assert_eq!(job.tool.rest().await, "", "{what}");
    } else if fate == Some(Fate::Terminated) {
        assert_eq!(job.tool.line().await, "TERM", "{what}");
    }
    let code = match ending {
        Ending::Code(0) | Ending::CodeOfTimeout(0) if subcommand == "lead" && cell.is_some() => 70,
        Ending::Code(code) | Ending::CodeOfTimeout(code) => code,
        Ending::Killed => 137,
        Ending::ToolGotTerm => 143,
        Ending::LeaseLost if subcommand == "run" => 79,
        Ending::LeaseLost => {
            // The candidate leads again once its rival is gone.
            tell(&testbed.nodes()[0], &["DEL", &job.key]).await;
            job.tool.event("started").await;
            return;
        }
    };
    assert_eq!(job.tool.end().await.0, Some(code), "{what}");
}

async fn assert_row(testbed: &Testbed, subcommand: &str, ending: Ending, fates: [Fate; 4]) {
    let cells = LEFTOVERS.into_iter().zip(fates).map(Some).chain([None]);
    join_all(cells.map(|cell| assert_cell(testbed, subcommand, ending, cell))).await;
}

#[tokio::test]
async fn run_follows_the_table() {
    let testbed = one_node().await;
    for (ending, fates, _) in TABLE {
        assert_row(&testbed, "run", ending, fates).await;
    }
}

#[tokio::test]
async fn lead_follows_the_table() {
    let testbed = one_node().await;
    for (ending, _, fates) in TABLE {
        assert_row(&testbed, "lead", ending, fates).await;
    }
}

#[tokio::test]
async fn a_worker_gets_term_although_its_parent_has_become_a_daemon() {
    let testbed = one_node().await;
    let wrapper =
        r#"sh -c 'timeout 1h "$@" & exec setsid sh -c "while [ -d $FOLDER ]; do sleep 0.2; done"' sh"#;
    let mut job = Job::start(&testbed, "run", &[(wrapper, "exit")]).await;
    job.cause(Ending::Code(124)).await;
    assert_eq!(job.tool.line().await, "TERM");
    job.tool.event("released").await;
}

#[tokio::test]
async fn a_loss_during_the_wait_ends_the_daemon_too() {
    let testbed = one_node().await;
    let mut job = Job::start(&testbed, "run", &[IGNORES_TERM, DAEMON]).await;
    job.cause(Ending::Code(124)).await;
    job.assert_lock_is_kept().await;
    job.cause(Ending::LeaseLost).await;
    job.tool.event("stopped").await;
    assert!(!job.pids.iter().copied().any(alive));
}

#[tokio::test]
async fn a_real_timeout_ends_a_worker_in_another_session() {
    let testbed = one_node().await;
    for subcommand in ["run", "lead"] {
        for (arguments, code) in [
            ("1h", 124),
            // As `timeout -k` of uutils, this kills only the child, and exits with a code.
            ("--foreground -s KILL 1h", 137),
            ("--preserve-status 1h", 143),
        ] {
            let words = format!("--json -- /usr/bin/timeout {arguments} sh");
            let mut job = Job::start_with(&testbed, subcommand, &words, &[DAEMON]).await;
            // `timeout` takes ALRM for the end of its time.
            job.tool.send_line("kill -ALRM $PPID").await;
            job.tool.event("released").await;
            assert!(!alive(job.pids[0]), "{subcommand} {words}");
            assert_eq!(job.tool.end().await.0, Some(code), "{subcommand} {words}");
        }
    }
}

#[tokio::test]
async fn processes_that_outlast_a_timeouts_code_are_named_once() {
    let testbed = one_node().await;
    for (words, code, leftover, is_named) in [
        ("-- sh", 124, DAEMON, true),
        ("-- sh", 137, DAEMON, true),
        ("-- sh", 1, DAEMON, false),
        ("-- sh", 124, WORKER, false),
        ("-q -- sh", 124, DAEMON, true),
        ("-q -- sh", 137, DAEMON, false),
        ("-- sh", 0, DAEMON, false),
    ] {
        let mut job = Job::start_with(&testbed, "run", words, &[leftover]).await;
        job.cause(Ending::Code(code)).await;
        let (exit_code, said) = job.tool.end().await;
        assert_eq!(exit_code, Some(code));
        let notices = Vec::from_iter(said.lines().filter(|line| line.contains("without the lock")));
        assert_eq!(notices.len(), usize::from(is_named), "{words}, {code}: {said}");
        for notice in notices {
            assert!(notice.contains(&job.pids[0].to_string()), "{notice}");
            assert!(notice.contains("--max-hold"), "{notice}");
        }
    }
}

#[tokio::test]
async fn a_leader_names_the_processes_that_it_ends() {
    let testbed = one_node().await;
    for (code, leftover, expected) in [(0, DAEMON, 70), (1, WORKER, 1)] {
        let mut job = Job::start_with(&testbed, "lead", "-q -- sh", &[leftover]).await;
        let before_exit = Instant::now();
        job.cause(Ending::Code(code)).await;
        let (exit_code, stderr) = job.tool.end().await;
        // A helper that ends by itself in this time is no service in the background.
        assert!(code != 0 || before_exit.elapsed() >= Duration::from_secs(2));
        assert_eq!(
            (exit_code, stderr.lines().count()),
            (Some(expected), 1),
            "{stderr}"
        );
        assert!(stderr.contains(&job.pids[0].to_string()), "{stderr}");
        assert_eq!(
            stderr.contains("must stay in the foreground, so quorlock exits with 70"),
            code == 0,
            "{stderr}"
        );
    }
}

#[tokio::test]
async fn a_leader_whose_command_exits_with_0_on_term_succeeds_despite_a_leftover() {
    let testbed = one_node().await;
    let mut job = Job::start(&testbed, "lead", &[DAEMON]).await;
    let script = "trap 'exit 0' TERM; echo ready; while :; do sleep 0.02; done";
    job.tool.send_line(script).await;
    assert_eq!(job.tool.line().await, "ready");
    job.cause(Ending::ToolGotTerm).await;
    assert_eq!(job.tool.end().await.0, Some(0));
    assert!(!alive(job.pids[0]));
}

#[tokio::test]
async fn the_notice_of_run_advises_setsid_only_where_it_spares_a_process() {
    let testbed = one_node().await;
    for (ending, advice, wrong_advice) in [
        (Ending::Code(1), "setsid", "--max-hold"),
        (Ending::Killed, "--max-hold", "setsid"),
    ] {
        let mut job = Job::start_with(&testbed, "run", "-q -- sh", &[("nohup", "exit")]).await;
        job.cause(ending).await;
        let (_, stderr) = job.tool.end().await;
        assert!(
            stderr.contains(advice) && !stderr.contains(wrong_advice),
            "{stderr}"
        );
    }
}

#[tokio::test]
async fn a_deployment_script_that_succeeds_leaves_its_service_running() {
    let testbed = one_node().await;
    let mut job = Job::start_with(&testbed, "run", "-- sh", &[("nohup", "exit")]).await;
    job.cause(Ending::Code(0)).await;
    assert_eq!(job.tool.end().await, (Some(0), String::new()));
    assert!(alive(job.pids[0]));
    free(&testbed).await;
}

#[tokio::test]
async fn a_leaders_workers_get_its_signals_only_on_request() {
    let testbed = one_node().await;
    for signal in [Signal::TERM, Signal::HUP] {
        for (words, worker_code) in [
            ("-- bash -c", 0),
            ("--signal group -- bash -c", 128 + signal.as_raw()),
        ] {
            // The service lets its worker finish, which ends with its input.
            let service = r#"exec 4<&0; trap 'echo signalled' TERM HUP; sh -c 'echo $$; exec cat' <&4 & worker=$!
                while kill -0 $worker 2>/dev/null; do sleep 0.02; done; wait $worker; echo "worker: $?""#;
            let mut lead = with(&testbed.urls(), &["lead", "job"]);
            lead.args(words.split(' ')).arg(service);
            let mut lead = Running::start(lead);
            lead.line().await;
            lead.signal(signal);
            assert_eq!(lead.line().await, "signalled");
            lead.close_input();
            assert_eq!(lead.line().await, format!("worker: {worker_code}"), "{words}");
            assert_eq!(lead.end().await.0, Some(0));
        }
    }
}
