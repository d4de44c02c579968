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
        error.starts_with("\"job\" was not locked") && error.contains(&format!("{addresses}: not connected")),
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
async fn a_refused_login_is_not_called_an_outage() {
    let testbed = Testbed::start(3).await.unwrap();
    let (log, _guard) = Log::start();
    let connect = async |urls: &[String]| {
        Redlock::builder()
            .urls(urls)
            .connect_timeout(PATIENCE)
            .connect()
            .await
    };
    let mut urls = testbed.urls();
    urls[0] = urls[0].replace("//", "//nobody:wrong@");
    let _redlock = connect(&urls).await.unwrap();
    let is_logged = async || log.lines("WARN", "node refused the login") == 1;
    eventually("the refusal is logged", is_logged).await;

    urls[1] = urls[1].replace("//", "//nobody:wrong@");
    let error = connect(&urls).await.unwrap_err().to_string();
    let [first, second] = [0, 1].map(|number| testbed.nodes()[number].addr());
    assert_eq!(
        error,
        format!(
            "the nodes refused the login: {first}, {second}: authentication failed (WRONGPASS). Check the user \
             name and the password"
        )
    );
    assert_eq!(log.lines("WARN", "out of reach"), 0, "{}", log.text());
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
        log.lines("WARN", "guard: a node grants no locks for another") > 0,
        "{}",
        log.text()
    );
}
