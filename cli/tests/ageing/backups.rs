//! The backups of completion marks cost each mark the same, and do not outlive their marks (L7).

use common::tell;

use super::remains::{self, WEEK_MS};
use super::{bytes_written, handle_events, logging, number};
use crate::support::{Running, ends, eventually, tool, with};

#[tokio::test]
async fn a_mark_writes_the_same_beside_many() {
    let testbed = logging(1, "volatile-lru").await;
    let node = &testbed.nodes()[0];
    let redlock = common::connect(&testbed).await;
    let at_first = bytes_written(node, handle_events(&redlock, 200)).await;
    remains::events(node, "webhooks", 20_000, WEEK_MS).await;
    let at_last = bytes_written(node, handle_events(&redlock, 200)).await;
    assert!(
        at_last <= at_first * 6 / 5,
        "{at_first} bytes, and then {at_last}"
    );
}

#[tokio::test]
async fn the_right_to_append_is_optional() {
    let testbed = logging(1, "volatile-lru").await;
    let node = &testbed.nodes()[0];
    remains::events(node, "webhooks", 10_000, WEEK_MS).await;
    tell(node, &["ACL", "SETUSER", "default", "-append"]).await;
    let job = "run -q --once-for=new webhooks -- echo ran";
    assert!(ends(&testbed.urls(), job, 0).await.contains("ran\n"));
    remains::evict_marks(node).await;
    assert!(!ends(&testbed.urls(), job, 0).await.contains("ran\n"));
    let (_, said) = tool(&testbed.urls(), "doctor").await;
    assert!(said.contains("[cannot_append]"), "{said}");
}

#[tokio::test]
async fn a_change_writes_each_mark_once() {
    const MARKS: u64 = 10_000;
    let testbed = logging(2, "volatile-lru").await;
    let (urls, nodes) = (testbed.urls(), testbed.nodes());
    ends(&urls[..1], "window --force 2s", 0).await;
    remains::events(&nodes[0], "webhooks", MARKS as usize, WEEK_MS).await;
    let change = format!("members change --yes --add {}", urls[1]);
    let on_old_node = bytes_written(&nodes[0], ends(&urls[..1], &change, 0)).await;
    assert!(on_old_node < 3 * MARKS, "{on_old_node}");
    let on_new_node = number(&nodes[1], "aof_current_size").await;
    assert!((200 * MARKS..350 * MARKS).contains(&on_new_node), "{on_new_node}");
}

#[tokio::test]
async fn a_new_client_sweeps_a_full_server() {
    let check = async |policy: &str, appendonly: &str| {
        let testbed = logging(1, "volatile-lru").await;
        let (urls, node) = (testbed.urls(), &testbed.nodes()[0]);
        ends(&urls, "window --force 3s", 0).await;
        remains::events(node, "kept", 5_000, WEEK_MS).await;
        remains::evict_marks(node).await;
        remains::events(node, "expired", 40_000, -1).await;
        tell(node, &["CONFIG", "SET", "appendonly", appendonly]).await;
        let limit = (number(node, "used_memory").await - 1_000_000).to_string();
        tell(node, &["CONFIG", "SET", "maxmemory-policy", policy]).await;
        tell(node, &["CONFIG", "SET", "maxmemory", &limit]).await;
        let is_full = async || node.command(&["SET", "page", "x"]).await.unwrap().is_error();
        assert!(is_full().await);

        let _client = Running::start(with(&urls, &["lead", "service", "--", "cat"]));
        eventually("the application can write", async || !is_full().await).await;
        // This stops at the first copy. Counting all copies in each poll would keep the server from its heartbeats.
        let find_expired = "for _, key in ipairs(redis.call('KEYS', '*#marks:*')) do
            if redis.call('GET', key):find(':expired#', 1, true) then return 1 end end return 0";
        eventually(
            &format!("{policy}, appendonly {appendonly}: no expired copy is left"),
            async || remains::eval(node, find_expired, &[]).await.unwrap() == 0,
        )
        .await;
        let count_kept = "local count = 0 for _, key in ipairs(redis.call('KEYS', '*#marks:*')) do
            count = count + select(2, redis.call('GET', key):gsub(':kept#', '')) end return count";
        assert_eq!(remains::eval(node, count_kept, &[]).await.unwrap(), 5_000);
    };
    // An operator may have followed the doctor's advice in the meantime. A new durability, like a restart, needs a new record.
    tokio::join!(
        check("volatile-lru", "yes"),
        check("noeviction", "yes"),
        check("volatile-lru", "no")
    );
}
