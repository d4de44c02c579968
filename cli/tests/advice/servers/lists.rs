//! What other clients and operators have stored: lists of nodes, and the guard window.

use common::eventually;
use quorlock::testbed::Testbed;

use super::{
    advice, assert_advises, assert_healthy_after_guard, assert_locks, assert_locks_briefly, between,
    one_server, refusal, send, tool,
};
use crate::support::ends;

const SHORT: &str = "--ttl 2s --guard-window 2s";

async fn succeeds(urls: &[String], line: &str) {
    ends(urls, line, 0).await;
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
            .connect_timeout(common::PATIENCE)
            .ttl(window)
            .guard_window(window);
        clients.push(builder.connect().await.unwrap());
    }
    assert_advises(&alias, "several_names", "the same names").await;
    // The refused client may register on the nodes that answer first, so its window is short, too.
    refusal(
        &urls,
        &format!("--connect-timeout 2s {SHORT}"),
        "Stop all clients of one of the lists",
    )
    .await;
    drop(clients);
    super::wait_until_registrations_expire(&testbed).await;
    succeeds(&urls, &format!("run {SHORT} job -- true")).await;
    assert_healthy_after_guard(&urls, SHORT).await;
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
    assert_locks_briefly(&urls[1..], SHORT).await;
}

#[tokio::test]
async fn ttl_beyond_the_window_is_shortened_or_allowed() {
    let (_testbed, urls) = one_server().await;
    succeeds(&urls, "window 2s").await;
    let (code, said) = tool(&urls, "acquire --ttl 3s job").await;
    assert!(code == 2 && said.contains("quorlock window 3s"), "{said}");
    let (code, said) = tool(&urls, "run --ttl 3s job -- true").await;
    assert!(code == 0 && said.contains("is shortened"), "{said}");
    assert_locks_briefly(&urls, "--ttl 2s").await;
    succeeds(&urls, "window 3s").await;
    succeeds(&urls, "run --ttl 3s job -- true").await;
}

#[tokio::test]
async fn forced_window_ends_a_mistaken_wait() {
    let testbed = crate::testbed().await;
    let urls = testbed.urls();
    succeeds(&urls, "acquire --ttl 1h --guard-window 1h mistake").await;
    send(&testbed.nodes()[0], "FLUSHALL").await;
    let advised = advice(&urls, "", "replaced").await;
    succeeds(&urls, between(&advised, "that long, run `quorlock ", "`")).await;
    let (_, said) = tool(&urls, "doctor").await;
    assert!(!said.contains("--force") && !said.contains("59m"), "{said}");
    assert_locks(&urls, "").await;
}

#[tokio::test]
async fn unfinished_change_is_finished_or_undone() {
    let follow = async |action: &str, remaining: usize| {
        let testbed = Testbed::start(2).await.unwrap();
        let urls = testbed.urls();
        let (old, new) = urls.split_at(1);
        let options = "--yes --guard-window 2s";
        succeeds(
            old,
            &format!("members change {options} --no-finish --to {}", new[0]),
        )
        .await;
        let advised = advice(old, &format!("{SHORT} --follow-changes"), "unfinished_change").await;
        assert!(advised.contains(action), "{advised}");
        refusal(
            new,
            &format!("{SHORT} --connect-timeout 2s"),
            "Wait until that change is finished",
        )
        .await;
        succeeds(old, &format!("{action} {options} --follow-changes")).await;
        let urls = &urls[remaining..=remaining];
        succeeds(urls, &format!("run {SHORT} job -- true")).await;
        assert_healthy_after_guard(urls, SHORT).await;
    };
    tokio::join!(follow("members undo", 0), follow("members finish", 1));
}

#[tokio::test]
async fn clients_of_two_lists_agree_on_one() {
    let testbed = Testbed::start(2).await.unwrap();
    let urls = testbed.urls();
    let window = std::time::Duration::from_secs(2);
    let client = async |urls: &[String]| {
        let builder = quorlock::Redlock::builder()
            .urls(urls)
            .connect_timeout(common::PATIENCE)
            .ttl(window);
        builder.guard_window(window).connect().await.unwrap()
    };
    let shows = async |words| tool(&urls, "members").await.1.contains(words);
    let (_first, second) = (client(&urls[..1]).await, client(&urls[1..]).await);
    assert!(shows("Let all clients use the same list").await);
    drop(second);
    // Saves asking the tool again and again before the registration can have expired.
    let expiry = tokio::time::sleep(window);
    let _second = client(&urls[..1]).await;
    expiry.await;
    eventually("one list remains", async || {
        shows("one list of nodes is in use").await
    })
    .await;
    assert_healthy_after_guard(&urls[..1], SHORT).await;
}
