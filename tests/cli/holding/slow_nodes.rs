//! Jobs on nodes that are slow or down.

use std::time::Duration;

use common::server::{slow_disk, tampered};
use common::tell;
use quorlock::simulation::OwnerToken;
use quorlock::testbed::Testbed;

use crate::support::ports::reserve;
use crate::support::{AWAIT_ALL_NODES, ends, holder, spread};

#[tokio::test]
async fn a_lasting_split_vote_is_an_error_even_if_conflicts_are_not() {
    let testbed = Testbed::builder().nodes(2).start().await.unwrap();
    let (closed, mut urls) = (reserve(), testbed.urls());
    urls.push(format!("redis://{}", closed.addr));
    let run = "run --no-restart-guard --ttl 10s -E 0 job -- true";
    for value in [OwnerToken::random().value(), "another library's".into()] {
        let set = ["SET", "quorlock:job", &value, "PX", "600000"];
        tell(&testbed.nodes()[0], &set).await;
        let said = ends(&urls, run, 69).await;
        assert!(
            said.contains("may be free") && said.contains("try again"),
            "{said}"
        );
    }
    tell(&testbed.nodes()[1], &["SET", "quorlock:job", "another library's"]).await;
    ends(&urls, run, 0).await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn a_disk_that_is_slower_than_a_second_stops_no_job() {
    let testbed = Testbed::builder()
        .nodes(1)
        .server(tampered())
        .start()
        .await
        .unwrap();
    let urls = testbed.urls();
    let mut running = holder(&urls, "job").await;
    slow_disk(&testbed.nodes()[0], Duration::from_millis(1_100));
    let said = ends(&urls, "run --wait 40s --connect-timeout 40s other -- true", 0).await;
    assert!(!said.contains("not confirmed"), "{said}");
    running.close_input();
    let (code, said) = running.end().await;
    assert!(
        code == Some(0) && !said.contains("out of reach"),
        "{code:?}: {said}"
    );
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn a_longer_connect_timeout_lets_status_wait_for_a_slow_write() {
    let testbed = Testbed::builder()
        .nodes(1)
        .server(tampered())
        .start()
        .await
        .unwrap();
    let urls = testbed.urls();
    ends(&urls, "status", 0).await;
    slow_disk(&testbed.nodes()[0], Duration::from_millis(2_200));
    ends(&urls, "status --connect-timeout 1m", 0).await;
}

#[tokio::test]
async fn acquire_sets_its_key_on_distant_nodes() {
    let testbed = common::set_up("the nodes connect within the tool's second", async || {
        let testbed = crate::behind_proxies(5).await;
        let urls = testbed.urls();
        ends(&urls, &format!("run {AWAIT_ALL_NODES} first -- true"), 0).await;
        for node in &testbed.nodes()[3..] {
            node.proxy().unwrap().delay(Duration::from_millis(40));
        }
        let output = ends(&urls, "acquire -vv --ttl 5m job", 0).await;
        (!output.contains("locking without the nodes that are still connecting")).then_some(testbed)
    })
    .await;
    spread(&testbed, "job").await;
}

#[tokio::test]
async fn acquire_locks_without_a_hung_node() {
    let testbed = crate::testbed().await;
    let urls = testbed.urls();
    ends(&urls, &format!("run {AWAIT_ALL_NODES} first -- true"), 0).await;
    testbed.nodes()[2].stop().unwrap();
    // The connect timeout outlasts the test's patience, so only the tool's own limit can end the wait.
    let output = ends(&urls, "acquire -vv --no-wait --connect-timeout 5m job", 0).await;
    assert!(
        output.contains("locking without the nodes that are still connecting"),
        "{output}"
    );
}
