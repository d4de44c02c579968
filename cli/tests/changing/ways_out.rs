//! Stuck sets get back to locks by the command that an error names, and keep their marks.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorlock::Period;
use quorlock::testbed::{Data, TestNode, Testbed};

use super::{addresses, builder, fail, succeed};

const YEAR: Duration = Duration::from_secs(365 * 86_400);
const MARK: &str = "quorlock:job#done";

fn this_year() -> Period {
    Period::containing(SystemTime::now(), YEAR).unwrap()
}

/// Stores the mark of this year without an expiry, as an old format has it.
async fn mark(node: &TestNode) {
    let end = this_year().end().duration_since(UNIX_EPOCH).unwrap();
    let text = format!("{}:{}", end.as_millis(), YEAR.as_millis());
    node.command(&["SET", MARK, &text]).await.unwrap();
}

async fn assert_locks_and_mark(urls: &[String]) {
    let set = succeed(urls, &[]).await["set"].take();
    assert!(
        set["members"] == addresses(urls) && set["target"].is_null(),
        "{set}"
    );
    let redlock = builder(urls)
        .guard_window(Duration::from_secs(2))
        .connect()
        .await
        .unwrap();
    let job = redlock.lock("job").acquire().await.unwrap();
    assert!(job.is_done(this_year()).await.unwrap());
}

/// Returns three old and three new nodes, half way through a change. The first two have since lost their data.
async fn stuck(options: &[&str]) -> Testbed {
    let testbed = Testbed::start(6).await.unwrap();
    let urls = testbed.urls();
    let new = urls[3..].join(",");
    succeed(
        &urls[..3],
        &[&["change", "--to", &new, "--no-finish", "--yes"], options].concat(),
    )
    .await;
    for node in &testbed.nodes()[..2] {
        node.restart(Data::Wipe).await.unwrap();
    }
    testbed
}

#[tokio::test]
async fn force_undoes_change_with_lost_new_nodes() {
    let testbed = stuck(&[]).await;
    let old = &testbed.urls()[..3];
    mark(&testbed.nodes()[5]).await;
    for node in &testbed.nodes()[3..5] {
        node.kill().await.unwrap();
    }
    let back = old.join(",");
    for (step, code) in [
        (&["undo"][..], 69),
        (&["finish", "--force"], 69),
        (&["change", "--to", &back], 75),
    ] {
        let arguments = [step, &["--yes", "--connect-timeout", "2s"]].concat();
        fail(old, &arguments, code, "`quorlock members undo --force`").await;
    }
    assert_eq!(
        succeed(old, &["undo", "--force", "--yes"]).await["outcome"],
        "undone"
    );
    assert_locks_and_mark(old).await;
}

#[tokio::test]
async fn force_replaces_change_without_any_quorum() {
    let testbed = stuck(&["--pin"]).await;
    let urls = testbed.urls();
    mark(&testbed.nodes()[5]).await;
    for server in [0, 1] {
        testbed.nodes()[server].kill().await.unwrap();
        testbed.nodes()[server + 3].restart(Data::Wipe).await.unwrap();
    }
    let undo = ["undo", "--connect-timeout", "2s"];
    fail(&urls[..3], &undo, 69, "`quorlock members change --force").await;
    succeed(
        &urls[..3],
        &["change", "--force", "--to", &urls[2..5].join(","), "--yes"],
    )
    .await;
    assert_locks_and_mark(&urls[2..5]).await;
}

#[tokio::test]
async fn moved_mark_gains_missing_expiry() {
    let testbed = Testbed::start(3).await.unwrap();
    let (urls, nodes) = (testbed.urls(), testbed.nodes());
    mark(&nodes[0]).await;
    nodes[2]
        .command(&["CONFIG", "SET", "maxmemory-policy", "volatile-lru"])
        .await
        .unwrap();
    succeed(&urls[..1], &["change", "--to", &urls[1..].join(","), "--yes"]).await;
    let life = async |node: &TestNode| node.command(&["TTL", MARK]).await.unwrap().as_int().unwrap();
    let year = YEAR.as_secs() as i64;
    for node in &nodes[1..] {
        assert!((year - 60..=2 * year).contains(&life(node).await));
    }
}
