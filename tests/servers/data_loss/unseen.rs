//! Data goes back behind a connection that stays open, so no client can see the loss. Tokens follow the clock (F1).

use std::time::Duration;

use quorlock::LockRequest;
use quorlock::testbed::Testbed;
use tokio::time::sleep;

use crate::data_loss::{grant, lease, masters, settled};
use common::{connect, tell};

/// The time between the last grant that is lost and the next. It must exceed the error of both proposed times: half a round trip
/// each, which is milliseconds on a busy machine.
const APART: Duration = Duration::from_millis(500);

#[tokio::test]
async fn plain_tokens_rise_after_live_snapshot_rollback() {
    check_live_snapshot_rollback(|request| request).await;
}

#[tokio::test]
async fn scripted_tokens_rise_after_live_snapshot_rollback() {
    check_live_snapshot_rollback(|request| request.counter_retention(Duration::from_secs(3_600))).await;
}

/// A virtual machine that is reverted with its RAM: the server's process is the same.
async fn check_live_snapshot_rollback(choose_route: fn(LockRequest) -> LockRequest) {
    let testbed = common::with_debug_command(|| Testbed::builder().nodes(3).arg("appendonly", "no")).await;
    let redlock = connect(&testbed).await;
    settled(&redlock, &testbed).await;
    let request = choose_route(redlock.lock("job"));
    let mut tokens = vec![grant(&request).await];
    for node in testbed.nodes() {
        assert_eq!(tell(node, &["SAVE"]).await.as_str(), Some("OK"));
    }
    for _ in 0..3 {
        tokens.push(grant(&request).await);
    }
    for node in testbed.nodes() {
        assert_eq!(
            tell(node, &["DEBUG", "RELOAD", "NOSAVE"]).await.as_str(),
            Some("OK")
        );
    }
    sleep(APART).await;
    tokens.push(grant(&request).await);
    assert!(tokens.is_sorted_by(|one, next| one < next), "{tokens:?}");
}

/// A proxy keeps its clients' connections over a fail-over, and shows one `run_id`. Database 1 stands for the promoted replica,
/// which lacks the last lock only.
#[tokio::test]
async fn hidden_fail_over_keeps_tokens_ordered() {
    const REPLICATE: &str =
        "for _, key in ipairs(redis.call('KEYS', '*')) do redis.call('COPY', key, key, 'DB', 1) end";
    let testbed = masters(1).await;
    let node = &testbed.nodes()[0];
    let (one, other) = (connect(&testbed).await, connect(&testbed).await);
    grant(&one.lock("job")).await;
    tell(node, &["EVAL", REPLICATE, "0"]).await;
    let (first, before) = lease(&one.lock("job").watchdog(false)).await;
    tell(node, &["SWAPDB", "0", "1"]).await;
    sleep(APART).await;
    let (second, after) = lease(&other.lock("job").watchdog(false)).await;
    assert!(first.is_held() && second.is_held());
    assert!(before < after, "{before}, then {after}");
}
