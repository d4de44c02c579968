//! What other clients and operators have stored: lists of nodes, and the guard window.

use common::eventually;
use quorlock::testbed::Testbed;

use super::{assert_advises, assert_healthy, assert_locks, between, one_server, refusal, send, tool};

const SHORT: &str = "--ttl 2s --guard-window 2s";

async fn succeeds(urls: &[String], line: &str) {
    let (code, said) = tool(urls, line).await;
    assert_eq!(code, 0, "{line}: {said}");
}

#[tokio::test]
async fn other_name_and_list_end_with_their_clients() {
    let testbed = crate::testbed().await;
    let urls = testbed.urls();
    let alias = [urls[0].replace("127.0.0.1", "localhost")];
    let mut clients = Vec::new();
    for url in [&urls[0], &alias[0]] {
        let window = std::time::Duration::from_secs(2);
        let builder = quorlock::Redlock::builder()
            .urls([url])
            .ttl(window)
            .guard_window(window);
        clients.push(builder.connect().await.unwrap());
    }
    assert_advises(&alias, "several_names", "the same names").await;
    refusal(
        &urls,
        "--connect-timeout 2s",
        "Stop all clients of one of the lists",
    )
    .await;
    drop(clients);
    eventually("the registrations have expired", async || {
        common::tell(&testbed.nodes()[0], &["KEYS", "*#client"])
            .await
            .as_array()
            .unwrap()
            .is_empty()
    })
    .await;
    succeeds(&urls, &format!("run {SHORT} job -- true")).await;
    assert_healthy(&urls, SHORT).await;
}

#[tokio::test]
async fn outdated_client_follows_or_gets_the_new_list() {
    let testbed = Testbed::start(2).await.unwrap();
    let urls = testbed.urls();
    let builder = quorlock::Redlock::builder().urls(&urls[..1]).follow_changes(true);
    let mut proposer = builder
        .guard_window(std::time::Duration::from_secs(1))
        .proposer()
        .unwrap();
    let new = quorlock::NodeConfig::from_url(&urls[1]).unwrap();
    let plan = proposer.plan([new.name().clone()]).await.unwrap();
    proposer.carry_out(&plan).await.unwrap();
    refusal(&urls[..1], "--connect-timeout 2s", "--follow-changes").await;
    succeeds(&urls[..1], &format!("run {SHORT} --follow-changes job -- true")).await;
    assert_locks(&urls[1..], SHORT).await;
}

#[tokio::test]
async fn ttl_beyond_the_window_is_shortened_or_allowed() {
    let (_testbed, urls) = one_server().await;
    succeeds(&urls, "window 2s").await;
    refusal(&urls, "--ttl 3s", "quorlock window").await;
    assert_locks(&urls, "--ttl 2s").await;
    succeeds(&urls, "window 3s").await;
    succeeds(&urls, "run --ttl 3s job -- true").await;
}

#[tokio::test]
async fn forced_window_ends_a_mistaken_wait() {
    let testbed = crate::testbed().await;
    let urls = testbed.urls();
    succeeds(&urls, "acquire --ttl 1h mistake").await;
    send(&testbed.nodes()[0], "FLUSHALL").await;
    let (_, said) = tool(&urls, "status").await;
    succeeds(&urls, between(&said, "that long, run `quorlock ", "`")).await;
    let (_, said) = tool(&urls, "status").await;
    assert!(!said.contains("--force") && !said.contains("59m"), "{said}");
    assert_locks(&urls, "").await;
}
