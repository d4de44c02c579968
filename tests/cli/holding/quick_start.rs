//! `run` does not wait for a node that is slow to connect, and sends little.

use std::time::Duration;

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
    let testbed = Testbed::builder().nodes(3).proxies(true).start().await.unwrap();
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

/// The node is 30 ms slower to connect: too slow for the short grace, and well within the long one.
#[tokio::test]
async fn a_slow_node_is_waited_for_where_it_decides() {
    let testbed = used_testbed().await;
    let [stale, emptied, slow] = testbed.nodes() else {
        unreachable!()
    };
    let once = ["--once-for", "today", "job", "--", "echo", "ran"];
    let first = finish(run(&testbed, &once)).await;
    assert_eq!(text(&first.stdout), "ran\n", "{}", text(&first.stderr));
    slow.proxy().unwrap().delay(Duration::from_millis(3));
    // On a busy machine, it may miss the long grace, too. With the short one, it misses each time.
    eventually("its mark is seen", async || {
        let drop_marks = "for _, key in ipairs(redis.call('KEYS', '*#done')) do redis.call('DEL', key) end";
        for node in [stale, emptied] {
            common::tell(node, &["EVAL", drop_marks, "0"]).await;
        }
        let output = finish(run(&testbed, &once)).await;
        output.status.success() && output.stdout.is_empty()
    })
    .await;
    common::tell(stale, &["SET", "quorlock:other", "somebody"]).await;
    eventually("its vote is counted", async || {
        finish(run(&testbed, &["--no-wait", "other", "--", "true"]))
            .await
            .status
            .success()
    })
    .await;
}

#[tokio::test]
async fn a_slow_node_stands_in_for_one_in_the_restart_guard() {
    let testbed = Testbed::builder().nodes(3).start().await.unwrap();
    let init = finish(with(&testbed.urls(), &["init", "--yes"])).await;
    assert!(init.status.success(), "{}", text(&init.stderr));
    let [emptied, _, slow] = testbed.nodes() else {
        unreachable!()
    };
    let guarded = |arguments: &[&str]| {
        run(
            &testbed,
            &[&["--guard-window", "1h", "--connect-timeout", "1m"], arguments].concat(),
        )
    };
    let first = finish(guarded(&["job", "--", "true"])).await;
    assert!(first.status.success(), "{}", text(&first.stderr));
    common::tell(emptied, &["FLUSHALL"]).await;
    slow.stop().unwrap();
    let running = finish(guarded(&["--guard-wait", "1m", "job", "--", "true"]));
    let late = async {
        eventually("the client has connected without the slow node", async || {
            common::tell(emptied, &["EXISTS", "quorlock:#views"])
                .await
                .as_int()
                == Some(1)
        })
        .await;
        tokio::time::sleep(Duration::from_millis(300)).await;
        slow.resume().unwrap();
    };
    let (output, ()) = tokio::join!(running, late);
    let said = text(&output.stderr);
    assert!(
        output.status.success() && !said.contains("restart guard"),
        "{said}"
    );
}
