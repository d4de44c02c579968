//! A client that connects in the background.

use common::log::Log;
use common::{PATIENCE, eventually, unguarded};
use quorlock::testbed::{Data, Testbed};
use quorlock::{AcquireError, ConnectError, Redlock};
use tokio::time::timeout;

#[tokio::test]
async fn lazy_client_starts_while_redis_is_down() {
    let (log, _guard) = Log::start();
    let testbed = Testbed::start(1).await.unwrap();
    let node = &testbed.nodes()[0];
    node.kill().await.unwrap();
    let builder = unguarded(testbed.urls()).connect_timeout(2 * PATIENCE);
    let redlock = builder.connect_lazy().unwrap();
    let first = timeout(PATIENCE, redlock.lock("job").try_acquire()).await;
    let refusal = first
        .expect("a refused port needs no connect timeout")
        .unwrap_err();
    assert!(matches!(refusal, AcquireError::NoQuorum { .. }), "{refusal}");
    eventually("the log tells of the outage", async || {
        log.text().contains("no locks yet")
    })
    .await;

    node.restart(Data::Keep).await.unwrap();
    assert!(redlock.lock("job").within(PATIENCE).await.unwrap().is_held());
}

#[tokio::test]
async fn first_attempt_waits_for_connections() {
    let testbed = Testbed::start(3).await.unwrap();
    let redlock = unguarded(testbed.urls())
        .connect_timeout(PATIENCE)
        .connect_lazy()
        .unwrap();
    assert!(redlock.lock("job").try_acquire().await.unwrap().is_held());
}

#[tokio::test]
async fn a_wrong_url_is_an_error_at_once() {
    let refusal = Redlock::builder().url("localhost").connect_lazy().unwrap_err();
    assert!(matches!(refusal, ConnectError::Config(_)), "{refusal}");
}
