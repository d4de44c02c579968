//! Runs each complete program of the manual in a process of its own, on real servers, through ordinary mishaps.

use std::process::Stdio;
use std::{env, thread};

use common::{PATIENCE, eventually, tell};
use futures_util::future::join_all;
use quorlock::testbed::{Data, TestNode, Testbed};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::process::{Child, ChildStdout, Command};
use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::samples;

const PROGRAM_VARIABLE: &str = "PROGRAM_OF_THE_MANUAL";
const IN_DOUBT: &str = "the charge may be partly or wholly done: ";

/// A program's name in `samples.rs`, its number of nodes, and its lock's key.
type Sample = (&'static str, usize, &'static str);

const README: Sample = ("readme", 5, "quorlock:invoice:42");
const RUSTDOC: Sample = ("rustdoc", 5, "quorlock:invoice:42");
const BLOCKING: Sample = ("blocking", 5, "quorlock:nightly");
const SERVICE: Sample = ("service", 5, "quorlock:invoice:7");
const NIGHTLY: Sample = ("nightly", 5, "quorlock:report");
const SHARDS: Sample = ("shards", 1, "quorlock:shard:0");
const ON_ONE_SERVER: [Sample; 3] = [
    ("first_lock", 1, "quorlock:invoice:42"),
    ("saves_work", 1, "quorlock:refresh-prices"),
    ("protects_data", 1, "quorlock:account:42"),
];

/// Runs `check` for each program. A program's process is this same test, started with a variable.
fn for_each(programs: &[Sample], check: impl AsyncFn(Program)) {
    if let Ok(name) = env::var(PROGRAM_VARIABLE) {
        return samples::run(&name);
    }
    let checks = programs
        .iter()
        .map(async |sample| check(Program::start(*sample).await).await);
    Runtime::new().unwrap().block_on(join_all(checks));
}

struct Program {
    name: &'static str,
    key: &'static str,
    child: Child,
    output: Lines<BufReader<ChildStdout>>,
    /// The request that the service is working on.
    request: Option<TcpStream>,
    testbed: Testbed,
    _temporary_files: TempDir,
}

impl Program {
    fn spawn((name, _, key): Sample, testbed: Testbed, variables: &[(&str, &str)]) -> Program {
        let temporary_files = tempfile::tempdir().unwrap();
        let mut child = Command::new(env::current_exe().unwrap())
            // A test's thread has the name of the test.
            .args(["--nocapture", "--exact", thread::current().name().unwrap()])
            .env_clear()
            .env(PROGRAM_VARIABLE, name)
            .env("TMPDIR", temporary_files.path())
            .env("QUORLOCK_NODES", testbed.urls().join(","))
            .envs(variables.iter().copied())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let output = BufReader::new(child.stdout.take().unwrap()).lines();
        Program {
            name,
            key,
            child,
            output,
            request: None,
            testbed,
            _temporary_files: temporary_files,
        }
    }

    /// Returns once the work has begun, and all nodes have its key.
    async fn start(sample @ (name, nodes, _): Sample) -> Program {
        let mut program = Program::spawn(sample, Testbed::start(nodes).await.unwrap(), &[]);
        if name == SERVICE.0 {
            let mut request = TcpStream::connect(program.said("listening on ").await)
                .await
                .unwrap();
            let text = "POST /invoices/7/charge HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n";
            request.write_all(text.as_bytes()).await.unwrap();
            program.request = Some(request);
        }
        program.said("the work has begun").await;
        eventually("all nodes have the key", async || {
            program.keys(program.testbed.nodes()).await == nodes
        })
        .await;
        program
    }

    /// Waits for a line with this text, and returns the rest of that line.
    async fn said(&mut self, text: &str) -> String {
        while let Some(line) = timeout(PATIENCE, self.output.next_line()).await.unwrap().unwrap() {
            if let Some((_, rest)) = line.split_once(text) {
                return rest.to_owned();
            }
        }
        panic!("{text:?} was not said: {:?}", self.end().await)
    }

    /// Counts the nodes that have the lock's key, with an expiry.
    async fn keys(&self, nodes: &[TestNode]) -> usize {
        let command = ["PTTL", self.key];
        let times = join_all(nodes.iter().map(|node| tell(node, &command))).await;
        times.iter().filter(|time| time.as_int() > Some(0)).count()
    }

    async fn let_work(&mut self, how: &str) {
        let input = self.child.stdin.as_mut().unwrap();
        input.write_all(format!("{how}\n").as_bytes()).await.unwrap();
    }

    fn terminate(&self) {
        let pid = Pid::from_raw(self.child.id().unwrap().try_into().unwrap());
        kill_process(pid.unwrap(), Signal::TERM).unwrap();
    }

    async fn lose_lease(&self) {
        for node in self.testbed.nodes() {
            tell(node, &["SET", self.key, "rival"]).await;
        }
    }

    /// Returns the service's reply, which is empty if the service has closed the connection.
    async fn reply(&mut self) -> String {
        let mut reply = String::new();
        let mut request = self.request.take().unwrap();
        timeout(PATIENCE, request.read_to_string(&mut reply))
            .await
            .unwrap()
            .unwrap();
        reply
    }

    /// Waits for the program's end. Fails with its standard error.
    async fn end(&mut self) -> Result<(), String> {
        let mut errors = format!("{}: ", self.name);
        let reading = self.child.stderr.as_mut().unwrap().read_to_string(&mut errors);
        timeout(PATIENCE, reading).await.unwrap().unwrap();
        self.child
            .wait()
            .await
            .unwrap()
            .success()
            .then_some(())
            .ok_or(errors)
    }

    /// Lets the work finish. The program must succeed, and free its lock on all nodes but the first `faulty` ones.
    async fn assert_succeeds(mut self, faulty: usize) {
        self.let_work("finish").await;
        if self.request.is_some() {
            assert!(self.reply().await.starts_with("HTTP/1.1 200"));
            self.terminate();
        }
        self.end().await.unwrap();
        assert_eq!(
            self.keys(&self.testbed.nodes()[faulty..]).await,
            0,
            "{}",
            self.name
        );
    }
}

#[test]
fn the_programs_for_one_server_succeed() {
    for_each(&ON_ONE_SERVER, async |program| program.assert_succeeds(0).await);
}

#[test]
fn a_dead_minority_fails_no_program() {
    for_each(&[README, RUSTDOC, BLOCKING, SERVICE], async |program| {
        for node in &program.testbed.nodes()[..2] {
            node.kill().await.unwrap();
        }
        program.assert_succeeds(2).await;
    });
}

#[test]
fn a_hung_minority_fails_no_program() {
    for_each(&[README, RUSTDOC, BLOCKING, SERVICE], async |program| {
        program.testbed.nodes()[..2]
            .iter()
            .for_each(|node| node.stop().unwrap());
        program.assert_succeeds(2).await;
    });
}

/// The work of the other programs cannot fail.
#[test]
fn failed_work_fails_its_program_and_frees_the_lock() {
    for_each(&[README], async |mut program| {
        program.let_work("fail").await;
        assert!(program.end().await.unwrap_err().contains("the work has failed"));
        assert!(program.keys(program.testbed.nodes()).await <= 2);
    });
}

#[test]
fn a_lost_lease_fails_its_program() {
    for_each(
        &[[README, RUSTDOC, BLOCKING], ON_ONE_SERVER].concat(),
        async |mut program| {
            program.lose_lease().await;
            // Nothing can cancel a thread.
            if program.name == BLOCKING.0 {
                program.let_work("finish").await;
            }
            let error = program.end().await.unwrap_err();
            assert!(error.to_lowercase().contains("lost"), "{error}");
            assert!(
                !error.contains("Lost {"),
                "a structure instead of a message: {error}"
            );
        },
    );
}

#[test]
fn a_hung_program_that_is_terminated_fails_and_its_keys_expire() {
    for_each(
        &[[README, RUSTDOC, BLOCKING], ON_ONE_SERVER].concat(),
        async |mut program| {
            program.terminate();
            program.end().await.unwrap_err();
            let nodes = program.testbed.nodes();
            assert_eq!(program.keys(nodes).await, nodes.len());
        },
    );
}

/// HAProxy's health check sends OPTIONS by default.
#[test]
fn the_service_is_ready_for_each_method_of_a_health_check() {
    for_each(&[SERVICE], async |service| {
        let address = service.request.as_ref().unwrap().peer_addr().unwrap().to_string();
        for method in ["GET", "HEAD", "OPTIONS"] {
            let (status, _) = common::http::ask(&address, method, "/ready").await.unwrap();
            assert_eq!(status, 200, "{method}");
        }
    });
}

#[test]
fn the_service_reports_a_lost_lease() {
    for_each(&[SERVICE], async |mut service| {
        service.lose_lease().await;
        assert!(service.reply().await.starts_with("HTTP/1.1 500"));
    });
}

#[test]
fn the_service_logs_a_loss_after_a_hang_up() {
    for_each(&[SERVICE], async |mut service| {
        service.request.as_mut().unwrap().shutdown().await.unwrap();
        assert_eq!(service.reply().await, "");
        service.lose_lease().await;
        assert!(service.said(IN_DOUBT).await.contains("lost"));
    });
}

#[test]
fn the_service_logs_a_panic_after_a_hang_up() {
    for_each(&[SERVICE], async |mut service| {
        service.request.as_mut().unwrap().shutdown().await.unwrap();
        assert_eq!(service.reply().await, "");
        service.let_work("panic").await;
        assert!(service.said(IN_DOUBT).await.contains("panicked"));
    });
}

#[test]
fn the_service_finishes_its_charge_after_a_signal() {
    for_each(&[SERVICE], async |mut service| {
        service.terminate();
        service.said("shutting down").await;
        service.let_work("finish").await;
        assert!(service.reply().await.starts_with("HTTP/1.1 200"));
        service.end().await.unwrap();
    });
}

#[test]
fn the_shards_start_in_an_outage_and_report_a_guard_and_a_lost_term() {
    if let Ok(name) = env::var(PROGRAM_VARIABLE) {
        return samples::run(&name);
    }
    Runtime::new().unwrap().block_on(async {
        let testbed = Testbed::start(1).await.unwrap();
        testbed.nodes()[0].kill().await.unwrap();
        let mut program = Program::spawn(SHARDS, testbed, &[("QUORLOCK_GUARD_WINDOW", "6s")]);
        program.said("still trying in the background").await;

        program.testbed.nodes()[0].restart(Data::Wipe).await.unwrap();
        program.said("restart guard").await;
        program.said("leading shard").await;

        program.testbed.nodes()[0].kill().await.unwrap();
        program.said("lease lost").await;
        program.testbed.nodes()[0].restart(Data::Wipe).await.unwrap();
        program.said("leading shard").await;

        program.terminate();
        program.said("resigned from shard").await;
        program.end().await.unwrap();
        assert_eq!(program.keys(program.testbed.nodes()).await, 0);
    });
}

#[test]
fn the_guide_shows_the_shutdown_of_the_example_service() {
    let example = include_str!("../../examples/service.rs");
    let (_, rest) = example.split_once("info!(\"shutting down").unwrap();
    let lines = rest.lines().skip(1).take_while(|line| *line != "    Ok(())");
    let lines = Vec::from_iter(lines.map(|line| line.strip_prefix("    ").unwrap()));
    let block = format!("```rust,ignore\n{}\n```", lines.join("\n"));
    assert!(include_str!("../../docs/library.md").contains(&block));
}

#[test]
fn a_blocking_job_outlives_a_panic_and_keeps_its_lock_until_it_stops_after_a_signal() {
    for_each(&[NIGHTLY], async |mut job| {
        job.let_work("panic").await;
        job.said("panicked").await;
        job.said("the work has begun").await;
        job.terminate();
        tokio::time::sleep(common::MOMENT).await;
        assert!(job.keys(job.testbed.nodes()).await >= 3);
        job.let_work("finish").await;
        job.end().await.unwrap();
        assert!(job.keys(job.testbed.nodes()).await <= 2);
    });
}

#[test]
fn the_service_finishes_the_work_of_a_client_that_hangs_up() {
    for_each(&[SERVICE], async |mut service| {
        service.request.as_mut().unwrap().shutdown().await.unwrap();
        assert_eq!(service.reply().await, "");
        service.let_work("finish").await;
        service.said("the work has finished").await;
        service.terminate();
        service.end().await.unwrap();
    });
}

#[test]
fn a_panic_in_the_work_fails_its_program() {
    for_each(
        &[[README, RUSTDOC, BLOCKING], ON_ONE_SERVER].concat(),
        async |mut program| {
            program.let_work("panic").await;
            assert!(program.end().await.unwrap_err().contains("the work has panicked"));
        },
    );
}

#[test]
fn the_service_outlives_a_panic_and_frees_the_lock() {
    for_each(&[SERVICE], async |mut service| {
        service.let_work("panic").await;
        assert!(service.reply().await.starts_with("HTTP/1.1 500"));
        assert!(service.said(IN_DOUBT).await.contains("panicked"));
        service.terminate();
        service.end().await.unwrap();
        assert!(service.keys(service.testbed.nodes()).await <= 2);
    });
}
