//! What the person on call reads.

use std::time::Duration;

use common::log::Log;
use common::{PATIENCE, eventually};
use quorlock::Redlock;
use quorlock::node::Fault;
use quorlock::testbed::{Data, Testbed};

#[tokio::test]
async fn outage_is_one_warning_and_its_end_one_info() {
    let testbed = Testbed::start(3).await.unwrap();
    let (log, _guard) = Log::start();
    let builder = Redlock::builder().urls(testbed.urls()).connect_timeout(PATIENCE);
    let redlock = builder
        .guard_window(Duration::from_secs(6))
        .connect()
        .await
        .unwrap();
    let logged =
        async |level, words, count| eventually(words, async || log.lines(level, words) >= count).await;
    redlock.ready().await.unwrap();

    testbed.nodes()[0].kill().await.unwrap();
    logged("WARN", "node out of reach", 1).await;
    testbed.nodes()[1].kill().await.unwrap();
    logged("WARN", "no locks are granted", 1).await;
    let error = redlock.lock("job").try_acquire().await.unwrap_err().to_string();
    let addresses = [0, 1]
        .map(|number| testbed.nodes()[number].addr().to_string())
        .join(", ");
    assert!(
        error.starts_with(&format!("{addresses}: not connected")),
        "{error}"
    );
    assert_eq!(error.matches("not connected").count(), 1, "{error}");

    testbed.nodes()[0].restart(Data::Keep).await.unwrap();
    logged("WARN", "(restart guard)", 1).await;
    let refusal = redlock.lock("job").try_acquire().await.unwrap_err();
    let not_ready = redlock.ready_within(Duration::ZERO).await.unwrap_err();
    logged("INFO", "locks are granted again", 1).await;
    let all = format!("{refusal}\n{not_ready}\n{}", log.text());
    assert!(
        !all.contains("restart_guard=off") && !all.contains("quorlock init"),
        "{all}"
    );
    for (level, words, count) in [
        ("WARN", "node out of reach", 2),
        ("WARN", "no locks are granted", 1),
        ("INFO", "node in reach again", 1),
        ("INFO", "the restart guard has ended", 1),
        ("INFO", "locks are granted again", 1),
    ] {
        assert_eq!(log.lines(level, words), count, "{words}: {all}");
    }
}

#[tokio::test]
async fn restart_guard_is_explained_briefly() {
    let testbed = Testbed::start(3).await.unwrap();
    for node in testbed.nodes() {
        node.restart(Data::Wipe).await.unwrap();
    }
    let (log, _guard) = Log::start();
    let builder = Redlock::builder().urls(testbed.urls()).connect_timeout(PATIENCE);
    let redlock = builder
        .guard_window(Duration::from_secs(300))
        .connect()
        .await
        .unwrap();
    let has_warned = async || log.lines("WARN", "(restart guard)") > 0;
    eventually("the guard is logged", has_warned).await;
    let is_guarded = async || {
        redlock
            .nodes()
            .iter()
            .all(|node| matches!(node.left_out, Some(Fault::Restarted { .. })))
    };
    eventually("all nodes are in their guard", is_guarded).await;
    let error = redlock.lock("job").try_acquire().await.unwrap_err();
    let text = error.to_string();
    assert_eq!(error.kind(), "no_quorum");
    assert!(
        text.starts_with("\"job\" was not locked") && text.len() < 300,
        "{text}"
    );
    assert!(
        log.lines("WARN", "guard: a node was started") > 0,
        "{}",
        log.text()
    );
}
