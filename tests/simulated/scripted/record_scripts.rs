//! The compare-and-set of a node's incarnation record (`record.lua`, M1) and of its membership record (`swap.lua`, M8).

use super::ageing::Script;
use crate::node_model::{Keyspace, Resp};

const RECORD: &str = include_str!("../../../src/redis/scripts/record.lua");
const SWAP: &str = include_str!("../../../src/redis/scripts/swap.lua");
const KEY: &str = "record";
/// The node's time, in microseconds since 1970.
const NOW: i64 = 1_795_000_000_123_456;

fn node(stored: Option<&str>) -> Keyspace {
    let mut node = Keyspace::default();
    node.now = NOW;
    if let Some(stored) = stored {
        node.execute(&["SET", KEY, stored]);
    }
    node
}

fn run(script: &str, node: &mut Keyspace, arguments: &[&str]) -> Resp {
    Script::new(script).try_run(node, &[KEY], arguments)
}

fn reply_with(record: &str) -> Resp {
    Resp::Array(vec![Resp::Bulk(record.as_bytes().into()), Resp::Integer(NOW)])
}

#[test]
fn record_that_changed_since_the_read_is_not_replaced() {
    for (stored, read) in [(Some("other"), "old"), (Some("other"), ""), (None, "old")] {
        let mut node = node(stored);
        assert_eq!(
            run(RECORD, &mut node, &[read, "new"]),
            reply_with(stored.unwrap_or_default())
        );
        assert_eq!(node.string(KEY), stored);
    }
}

#[test]
fn new_incarnation_begins_at_the_nodes_time() {
    let mut node = node(None);
    let record = format!("head {NOW} tail");
    assert_eq!(
        run(RECORD, &mut node, &["", "head ", " tail"]),
        reply_with(&record)
    );
    assert_eq!(node.string(KEY), Some(&*record));
}

#[test]
fn new_incarnation_keeps_the_consensus_state() {
    let mut node = node(Some("old\nview\npromise"));
    assert_eq!(run(RECORD, &mut node, &["old", "new"]), reply_with("new"));
    assert_eq!(node.string(KEY), Some("new\nview\npromise"));
}

#[test]
fn record_of_another_type_is_kept() {
    let mut node = node(None);
    node.execute(&["RPUSH", KEY, "data"]);
    assert_eq!(
        run(RECORD, &mut node, &["", "new"]),
        Resp::Error("FORMAT record".into())
    );
    assert_eq!(node.execute(&["LLEN", KEY]), Resp::Integer(1));
}

#[test]
fn swap_replaces_the_value_that_was_read() {
    for (stored, read) in [(Some("old"), "old"), (None, "")] {
        let mut node = node(stored);
        assert_eq!(run(SWAP, &mut node, &[read, "new"]), Resp::Integer(1));
        assert_eq!(node.string(KEY), Some("new"));
    }
}

#[test]
fn swap_fails_if_the_value_changed_since_the_read() {
    for (stored, read) in [(Some("other"), "old"), (Some("other"), ""), (None, "old")] {
        let mut node = node(stored);
        assert_eq!(run(SWAP, &mut node, &[read, "new"]), Resp::Integer(0));
        assert_eq!(node.string(KEY), stored);
    }
}
