//! A snapshot brings back a short stored window, while a lease of the present window is valid (M8).

use std::time::Duration;

use common::{PATIENCE, all_up, eventually, tell};
use quorlock::Redlock;
use quorlock::testbed::{Data, Testbed};

const SHORT: Duration = Duration::from_secs(6);
const DEFAULT: Duration = Duration::from_secs(30);

/// Returns the whole length of the restart guard that this client applies to its only node.
async fn guard_of(redlock: &Redlock) -> Duration {
    let left_out = || redlock.nodes().remove(0).left_out;
    eventually("the guard is known", async || {
        matches!(left_out(), Some(quorlock::node::Fault::Restarted { .. }))
    })
    .await;
    match left_out() {
        Some(quorlock::node::Fault::Restarted { ago, remaining, .. }) => ago + remaining,
        other => panic!("{other:?}"),
    }
}

/// The way back from a window of 6 s in `docs/one-server.md`.
#[tokio::test]
async fn own_window_outlasts_the_short_window_of_an_old_snapshot() {
    let testbed = Testbed::builder().nodes(1).arg("appendonly", "no");
    let testbed = testbed.start().await.unwrap();
    let node = &testbed.nodes()[0];
    let builder = || common::builder().urls(testbed.urls()).connect_timeout(PATIENCE);
    let operator = builder().observe().connect().await.unwrap();
    all_up(&operator).await;
    operator.force_guard_window(SHORT).await.unwrap();
    tell(node, &["SAVE"]).await;
    operator.set_guard_window(DEFAULT).await.unwrap();
    drop(operator);
    node.kill().await.unwrap();
    node.restart(Data::Keep).await.unwrap();

    let prepared = builder().guard_window(DEFAULT).connect().await.unwrap();
    assert_eq!(prepared.guard_window(), Some(SHORT));
    assert!(guard_of(&prepared).await > DEFAULT);
}
