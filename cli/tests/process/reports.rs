//! A report of how a lock or a command has ended says only what the tool knows.

use common::{tell, unique};
use futures_util::future::join_all;
use quorlock::testbed::Testbed;
use rustix::process::Signal;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::one_node;
use crate::support::{PATIENCE, Running, alive, ends, eventually, json, with};

pub(super) const LOCK_ENDED: &str =
    "broken: the lock ended after the request to stop; check that the holder's job has ended";

/// Scripts that print the pid of the process that ends last.
const ENDS_ON_TERM: &str = "echo $$; exec sleep 600";
const IGNORES_TERM: &str = "trap '' TERM; echo $$; exec sleep 600";
const WORKER_IGNORES_TERM: &str = r#"sh -c 'trap "" TERM; echo $$; exec sleep 600' & wait"#;
const ENDS_WITH_INPUT: &str = "echo $$; read -r _; exit 0";

async fn start_break(urls: &[String]) -> Running {
    let shown = json(urls, &["show", "r"]).await;
    let owner = shown["owner"].as_str().unwrap();
    Running::start(with(urls, &["break", "--patience=1h", "--owner", owner, "r"]))
}

#[tokio::test]
async fn break_takes_no_expiry_for_a_release() {
    let testbed = one_node().await;
    let urls = &testbed.urls();
    let node = &testbed.nodes()[0];
    ends(urls, "acquire --ttl=10m --guard-window 10m r", 0).await;
    let mut channel = TcpStream::connect(node.addr()).await.unwrap();
    channel.write_all(b"SUBSCRIBE quorlock:r#free\r\n").await.unwrap();
    let mut lines = BufReader::new(channel).lines();
    let mut await_line = async |expected: &str| {
        while timeout(PATIENCE, lines.next_line())
            .await
            .unwrap()
            .unwrap()
            .unwrap()
            != expected
        {}
    };
    await_line("subscribe").await;
    let mut breaking = start_break(urls).await;
    // The first message is the request to stop.
    await_line("message").await;
    tell(node, &["PEXPIRE", "quorlock:r", "1"]).await;
    assert_eq!(breaking.line().await, format!("r: {LOCK_ENDED}"));
    assert_eq!(breaking.end().await.0, Some(0));
}

#[tokio::test]
async fn break_takes_no_release_of_hold_for_the_end_of_its_program() {
    let testbed = one_node().await;
    let urls = &testbed.urls();
    // The input stays open, as that of a program that is stuck.
    let mut hold = Running::start(with(urls, &["hold", "--ttl=12s", "r"]));
    hold.line().await;
    let mut breaking = start_break(urls).await;
    assert_eq!(breaking.line().await, format!("r: {LOCK_ENDED}"));
    assert_eq!(breaking.end().await.0, Some(0));
    assert_eq!(hold.end().await.0, Some(79));
}

#[tokio::test]
async fn break_speaks_only_for_the_nodes_that_answered() {
    let testbed = Testbed::start(3).await.unwrap();
    let urls = &testbed.urls();
    let handle = ends(urls, "acquire --ttl=10m --guard-window 10m other", 0).await;
    let owner = &handle[..36];
    for (node, rival) in testbed.nodes().iter().zip(["one", "two", "three"]) {
        tell(node, &["SET", "quorlock:split", rival]).await;
    }
    let output = ends(urls, &format!("break --now --owner {owner} split"), 75).await;
    assert!(output.contains("another owner's key is on"), "{output}");
    testbed.nodes()[2].kill().await.unwrap();
    for options in [&format!("--now --owner {owner}"), "--counter"] {
        let output = ends(urls, &format!("break {options} r"), 0).await;
        assert!(output.contains("no node that answered has"), "{output}");
    }
}

/// Starts `script` under a lock. Returns the tool, the lock's name, and the pid that the script prints.
async fn start(testbed: &Testbed, kill_after: &str, script: &str) -> (Running, String, u32) {
    let name = unique("job");
    let options = ["run", "-v", "--ttl=12s", "--kill-after", kill_after, &name];
    let mut command = with(&testbed.urls(), &options);
    command.args(["--", "sh", "-c", script]);
    let mut running = Running::start(command);
    while !running.said().await.contains("started the command") {}
    let pid = running.line().await.parse().unwrap();
    (running, name, pid)
}

async fn assert_loss_is_reported_as(running: Running, expected: &str) {
    let (code, stderr) = running.end().await;
    assert_eq!(code, Some(79), "{stderr}");
    assert!(stderr.contains(&format!("quorlock: {expected}\n")), "{stderr}");
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn a_frozen_run_names_only_a_signal_that_it_knows() {
    let testbed = one_node().await;
    let cases = [
        (IGNORES_TERM, "the command was killed"),
        (WORKER_IGNORES_TERM, "the command has ended"),
        (ENDS_WITH_INPUT, "the command has ended"),
    ];
    join_all(cases.map(async |(script, expected)| {
        let (mut running, name, pid) = start(&testbed, "100ms", script).await;
        running.signal(Signal::STOP);
        running.close_input();
        ends(&testbed.urls(), &format!("wait --wait=forever {name}"), 0).await;
        eventually("the command has ended", async || !alive(pid)).await;
        running.signal(Signal::CONT);
        assert_loss_is_reported_as(running, expected).await;
    }))
    .await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn a_loss_names_the_signal_that_has_ended_the_command() {
    let testbed = one_node().await;
    let cases = [
        (ENDS_ON_TERM, "5s", "the command has ended on TERM"),
        (IGNORES_TERM, "100ms", "the command was killed"),
        (
            WORKER_IGNORES_TERM,
            "100ms",
            "the command has ended, and any processes that it left got KILL",
        ),
    ];
    join_all(cases.map(async |(script, kill_after, expected)| {
        let (running, name, _) = start(&testbed, kill_after, script).await;
        tell(
            &testbed.nodes()[0],
            &["SET", &format!("quorlock:{name}"), "rival"],
        )
        .await;
        assert_loss_is_reported_as(running, expected).await;
    }))
    .await;
}
