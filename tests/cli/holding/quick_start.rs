//! `run` does not wait for a node that is slow to connect, and sends little.

use common::{calls, info};
use quorlock::testbed::Testbed;
use tokio::process::Command;

use crate::support::{Running, eventually, finish, text, with};

/// Returns `run` with its default grace.
fn run(testbed: &Testbed, arguments: &[&str]) -> Command {
    let mut command = with(&testbed.urls(), &[&["run"], arguments].concat());
    command.env_remove("QUORLOCK_CONNECT_GRACE");
    command
}

/// Uses the list of nodes once. Its first client waits for all nodes.
async fn used_testbed() -> Testbed {
    let testbed = Testbed::start(3).await.unwrap();
    let output = finish(with(&testbed.urls(), &["run", "job", "--", "true"])).await;
    assert!(output.status.success(), "{}", text(&output.stderr));
    testbed
}

#[tokio::test]
async fn a_node_that_connects_late_gets_the_lock_before_the_first_renewal() {
    let testbed = used_testbed().await;
    let late = &testbed.nodes()[2];
    late.stop().unwrap();
    let arguments = [
        "--ttl",
        "1h",
        "--no-restart-guard",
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

#[tokio::test]
async fn no_script_is_sent_to_a_server_that_knows_it() {
    let testbed = used_testbed().await;
    let node = &testbed.nodes()[0];
    let state = async || {
        let bytes: u64 = info(node, "total_net_input_bytes").await.parse().unwrap();
        (
            bytes,
            calls(node, "script|load").await,
            common::heartbeats(node).await,
        )
    };
    common::set_up("one probe, and one heartbeat of two calls", async || {
        let before = state().await;
        let output = finish(with(&testbed.urls(), &["run", "job", "--", "true"])).await;
        assert!(output.status.success(), "{}", text(&output.stderr));
        let (after, idle) = (state().await, state().await);
        assert_eq!(after.1, before.1);
        // Reading the state sends bytes, too.
        let sent = (after.0 - before.0) - (idle.0 - after.0);
        (after.2 - before.2 == 3).then(|| assert!(sent < 3_000, "{sent} bytes"))
    })
    .await;
}
