//! The size of the registrations follows the number of lists, not that of past clients (M4).

use common::tell;
use quorlock::testbed::{TestNode, Testbed};

use super::{pipeline, remains};
use crate::support::{AWAIT_ALL_NODES, ends, holder, json};
use crate::{one_node, testbed};

async fn integer(node: &TestNode, command: &str) -> i64 {
    tell(node, &[command, "quorlock:#views"]).await.as_int().unwrap()
}

#[tokio::test]
async fn finished_pipelines_share_one_registration() {
    let testbed = one_node().await;
    let node = &testbed.nodes()[0];
    pipeline(&testbed.urls()).await;
    let at_first = integer(node, "STRLEN").await;
    for _ in 0..10 {
        pipeline(&testbed.urls()).await;
    }
    let at_last = integer(node, "STRLEN").await;
    assert!(
        at_last <= at_first * 6 / 5,
        "{at_first} bytes, and then {at_last}"
    );
    assert!(integer(node, "PTTL").await > 540_000);
}

async fn bloated_with_one_node_down() -> Testbed {
    let testbed = testbed().await;
    let urls = testbed.urls();
    ends(&urls, &format!("run {AWAIT_ALL_NODES} first -- true"), 0).await;
    remains::keep_registrations(testbed.nodes()).await;
    for node in testbed.nodes() {
        remains::ended_clients(node, 17_000).await;
    }
    testbed.nodes()[2].kill().await.unwrap();
    testbed
}

/// Asserts that the running nodes have few registrations, which last as long as before.
async fn assert_merged(testbed: &Testbed) {
    for node in &testbed.nodes()[..2] {
        assert!(integer(node, "STRLEN").await < 2_000);
        assert!(integer(node, "PTTL").await > 22 * 3_600_000);
    }
}

#[tokio::test]
async fn bloated_nodes_recover_with_one_node_down() {
    let testbed = bloated_with_one_node_down().await;
    let urls = testbed.urls();

    let mut holder = holder(&urls, "job").await;
    ends(&urls, "run other -- true", 0).await;
    assert_merged(&testbed).await;
    holder.close_input();
    assert_eq!(holder.end().await.0, Some(0));
}

#[tokio::test]
async fn an_observer_merges_bloated_registrations() {
    let testbed = bloated_with_one_node_down().await;
    let urls = testbed.urls();
    ends(&urls, "window --connect-timeout=1m", 0).await;
    assert_merged(&testbed).await;
}

#[tokio::test]
async fn an_observer_reads_bloated_registrations_that_it_cannot_merge() {
    for obstacle in [
        ["CONFIG", "SET", "maxmemory", "1"],
        ["ACL", "SETUSER", "default", "-set"],
    ] {
        let testbed = one_node().await;
        let (urls, node) = (testbed.urls(), &testbed.nodes()[0]);
        ends(&urls, "window --force 30s", 0).await;
        ends(&urls, "run job -- true", 0).await;
        remains::ended_clients(node, 200).await;
        let before = integer(node, "STRLEN").await;
        tell(node, &obstacle).await;
        // Only a heartbeat reads the stored window.
        assert_eq!(
            json(&urls, &["window"]).await["window_ms"],
            30_000,
            "{obstacle:?}"
        );
        assert_eq!(integer(node, "STRLEN").await, before, "{obstacle:?}");
    }
}

#[tokio::test]
async fn a_forced_window_forgets_ended_clients() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    ends(&urls, "run job -- true", 0).await;
    remains::ended_clients(&testbed.nodes()[0], 3).await;
    ends(&urls, "run job -- true", 0).await;
    assert!(ends(&urls, "members", 0).await.contains("step on ci"));
    ends(&urls, "window --force 30s", 0).await;
    let said = ends(&urls, "members", 0).await;
    assert!(!said.contains("step on ci"), "{said}");
}

/// Registers so many running owners with a window of a day that the node merges any owner with a shorter window.
async fn add_large_fleet(node: &TestNode) {
    let script = r"local list = redis.call('GET', 'quorlock:#views'):match('%d+ %d+ %d+ %d+ %S+ ([^\n]+)')
        local lines, now = {}, redis.call('TIME')[1] * 1000
        for i = 1, 200 do
          lines[i] = ('%.0f %.0f 60000 %.0f -&own=a7%08x %s'):format(now, now, now + 86400000, i, list)
        end
        redis.call('SET', 'quorlock:#views', table.concat(lines, '\n'))";
    remains::eval(node, script, &[]).await;
}

#[tokio::test]
async fn a_merged_owner_stays_listed_only_if_its_lock_remains() {
    let testbed = one_node().await;
    let (urls, node) = (testbed.urls(), &testbed.nodes()[0]);
    ends(&urls, "run --ttl=5m --guard-window=5m first -- true", 0).await;
    for (name, subcommand, rest, is_listed) in [
        ("job-a", "run", "a -- true", false),
        ("job-b", "run", "--min-hold=1ms b -- sleep 0.01", false),
        ("job-c", "run", "--min-hold=30m c -- true", true),
        ("job-d", "acquire", "d", true),
    ] {
        add_large_fleet(node).await;
        ends(
            &urls,
            &format!("{subcommand} --ttl=1h --guard-window=1h --name={name} {rest}"),
            0,
        )
        .await;
        let output = json(&urls, &["members"]).await.to_string();
        assert_eq!(output.contains(name), is_listed, "{name}: {output}");
    }
}

#[tokio::test]
async fn a_minimum_hold_leaves_no_long_registration() {
    let testbed = one_node().await;
    let urls = testbed.urls();
    ends(
        &urls,
        "run --ttl=1h --guard-window=1h --min-hold=1m --name=job-a a -- true",
        0,
    )
    .await;
    assert!(integer(&testbed.nodes()[0], "PTTL").await <= 60_000);
    let output = json(&urls, &["members"]).await.to_string();
    assert!(!output.contains("job-a"), "{output}");
}
