//! `run` does not wait for a node that is slow to connect, and sends little.

use std::time::{Duration, Instant};

use common::{calls, info};
use futures_util::future::join_all;
use quorlock::testbed::{Data, TestNode, Testbed};
use tokio::process::Command;

use crate::behind_proxies;
use crate::support::{AWAIT_ALL_NODES, Running, ends, eventually, finish, text, with};

/// The shortest time between two heartbeats, with the default guard window.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(1_250);
/// An upper bound for what a holder sends in such an interval: a heartbeat, and at times a renewal, a subscription or a ping.
const BYTES_PER_INTERVAL: u64 = 1_000;
/// How long a lock is held before its holder subscribes to requests to stop.
const SUBSCRIBE_DELAY: Duration = Duration::from_secs(1);

/// Returns `run` with its default grace.
fn run(testbed: &Testbed, arguments: &[&str]) -> Command {
    let mut command = with(&testbed.urls(), &[&["run"], arguments].concat());
    command.env_remove("QUORLOCK_CONNECT_GRACE");
    command
}

/// Returns nodes that have all been used once.
async fn used_testbed(nodes: usize) -> Testbed {
    let testbed = behind_proxies(nodes).await;
    ends(&testbed.urls(), &format!("run {AWAIT_ALL_NODES} job -- true"), 0).await;
    testbed
}

#[tokio::test]
async fn late_node_gets_key_before_first_renewal() {
    let testbed = used_testbed(3).await;
    let late = &testbed.nodes()[2];
    late.stop().unwrap();
    let arguments = [
        "--ttl",
        "1h",
        "--no-restart-guard",
        "--connect-grace",
        "3ms",
        "--connect-timeout",
        "10m",
        "job",
        "--",
        "sh",
        "-c",
        "echo held; cat",
    ];
    let mut running = Running::start(run(&testbed, &arguments));
    assert_eq!(running.line().await, "held");
    late.resume().unwrap();
    eventually("the late node has the key", async || {
        common::tell(late, &["EXISTS", "quorlock:job"]).await.as_int() == Some(1)
    })
    .await;
    running.close_input();
    assert_eq!(running.end().await.0, Some(0));
}

/// What a server has received so far.
struct Received {
    bytes: u64,
    scripts: u64,
    probes: u64,
    /// The calls of probes and heartbeats.
    calls: u64,
}

async fn received(node: &TestNode) -> Received {
    Received {
        bytes: info(node, "total_net_input_bytes").await.parse().unwrap(),
        scripts: calls(node, "script|load").await,
        probes: common::probes(node).await,
        calls: common::heartbeats(node).await,
    }
}

/// There is one node, because each further node that connects late starts another heartbeat. A run on a slow machine lasts long
/// enough for timers to expire, so the limits follow from the run's duration.
#[tokio::test]
async fn cached_script_is_not_resent() {
    let testbed = used_testbed(1).await;
    let node = &testbed.nodes()[0];
    let before = received(node).await;
    let started = Instant::now();
    ends(&testbed.urls(), "run --connect-timeout=1m job -- true", 0).await;
    let took = started.elapsed();
    let after = received(node).await;
    assert_eq!(after.scripts, before.scripts);
    assert_eq!(after.probes - before.probes, 1);

    let intervals = u64::try_from(took.as_millis() / HEARTBEAT_INTERVAL.as_millis()).unwrap();
    // The connection for requests to stop begins with `INFO`, and so counts as a call.
    let subscribers = u64::from(took >= SUBSCRIBE_DELAY);
    let calls = after.calls - before.calls;
    assert!(
        (3..=3 + intervals + subscribers).contains(&calls),
        "one probe, a first heartbeat of two calls, and later heartbeats of one: {calls} calls in {took:?}"
    );
    // Reading the counts sends bytes, too.
    let of_reading = received(node).await.bytes - after.bytes;
    let sent = after.bytes - before.bytes - of_reading;
    assert!(
        sent < 3_000 + intervals * BYTES_PER_INTERVAL,
        "{sent} bytes in {took:?}"
    );
}

#[tokio::test]
async fn awaited_slow_node_decides_outcome() {
    let testbed = used_testbed(3).await;
    let [stale, emptied, slow] = testbed.nodes() else {
        unreachable!()
    };
    let patient = Vec::from_iter(AWAIT_ALL_NODES.split(' '));
    let once = [&patient[..], &["--once-for", "today", "job", "--", "echo", "ran"]].concat();
    let first = finish(run(&testbed, &once)).await;
    assert_eq!(text(&first.stdout), "ran\n", "{}", text(&first.stderr));
    for node in testbed.nodes() {
        eventually("the node has the mark", async || {
            let count = "return #redis.call('KEYS', '*#done')";
            common::tell(node, &["EVAL", count, "0"]).await.as_int() > Some(0)
        })
        .await;
    }
    let drop_marks = "for _, key in ipairs(redis.call('KEYS', '*#done')) do redis.call('DEL', key) end";
    for node in [stale, emptied] {
        common::tell(node, &["EVAL", drop_marks, "0"]).await;
    }
    slow.proxy().unwrap().delay(Duration::from_millis(3));
    let second = finish(run(&testbed, &once)).await;
    let ended = (second.status.code(), text(&second.stdout));
    assert_eq!(ended, (Some(0), String::new()), "{}", text(&second.stderr));

    common::tell(stale, &["SET", "quorlock:other", "somebody"]).await;
    let hasty = [&patient[..], &["--no-wait", "other", "--", "true"]].concat();
    let output = finish(run(&testbed, &hasty)).await;
    assert!(output.status.success(), "{}", text(&output.stderr));
}

#[tokio::test]
async fn slow_node_replaces_guarded_node_in_quorum() {
    let lines = [
        "run --guard-wait=1m job -- true",
        "run --guard-wait=0s job -- true",
        "run --no-wait job -- true",
        "acquire --wait=1ms job",
        "wait --no-wait job",
    ];
    join_all(lines.map(assert_slow_node_replaces_guarded_node)).await;
}

/// The connect timeout is far longer than the test's patience.
#[tokio::test]
async fn slow_node_is_not_awaited_beside_a_guarded_majority() {
    let testbed = used_testbed(3).await;
    for node in &testbed.nodes()[..2] {
        node.restart(Data::Keep).await.unwrap();
    }
    testbed.nodes()[2].stop().unwrap();
    let times = ["--no-wait", "--guard-window=1h", "--connect-timeout=10m"];
    let output = finish(run(&testbed, &[&times[..], &["job", "--", "true"]].concat())).await;
    let said = text(&output.stderr);
    assert!(
        output.status.code() == Some(69) && said.contains("restart guard"),
        "{said}"
    );
    let hung = testbed.nodes()[2].addr();
    assert!(said.contains(&format!("Not connected: {hung}")), "{said}");
}

async fn assert_slow_node_replaces_guarded_node(line: &str) {
    let testbed = Testbed::builder().nodes(3).start().await.unwrap();
    let init = finish(with(&testbed.urls(), &["init", "--yes"])).await;
    assert!(init.status.success(), "{}", text(&init.stderr));
    let [emptied, _, slow] = testbed.nodes() else {
        unreachable!()
    };
    let guarded = |line: &str| {
        let line = line.replacen(' ', " --guard-window=1h --connect-timeout=1m ", 1);
        let mut command = with(&testbed.urls(), &Vec::from_iter(line.split(' ')));
        command.env_remove("QUORLOCK_CONNECT_GRACE");
        command
    };
    let first = finish(guarded("run --connect-grace=1m first -- true")).await;
    assert!(first.status.success(), "{}", text(&first.stderr));
    common::tell(emptied, &["FLUSHALL"]).await;
    slow.stop().unwrap();
    let running = finish(guarded(line));
    let late = async {
        eventually("the client has connected without the slow node", async || {
            common::tell(emptied, &["EXISTS", "quorlock:#node"])
                .await
                .as_int()
                == Some(1)
        })
        .await;
        // The node must stay silent beyond the connect grace, whose end the tool does not report.
        tokio::time::sleep(Duration::from_millis(600)).await;
        slow.resume().unwrap();
    };
    let (output, ()) = tokio::join!(running, late);
    let said = text(&output.stderr);
    assert!(
        output.status.success() && !said.contains("restart guard"),
        "{line}: {said}"
    );
}
