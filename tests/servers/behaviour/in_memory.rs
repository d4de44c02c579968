//! Lets the tests' own commands reach a mock's nodes, as they reach a server by its URL.

use std::collections::BTreeMap;
use std::sync::Mutex;

use quorlock::mock::server::Resp;
use quorlock::mock::{Mock, NodeSwitch};
use redis::{FromRedisValue, RedisResult, Value};

static NODES: Mutex<BTreeMap<String, NodeSwitch>> = Mutex::new(BTreeMap::new());

/// Returns a URL for each of the mock's nodes.
pub(super) fn urls(mock: &Mock) -> Vec<String> {
    let named = mock.nodes().map(|node| (common::unique("mock"), node));
    NODES.lock().unwrap().extend(named.clone());
    named.map(|(url, _)| url).into()
}

/// As `common::ask`.
pub(crate) async fn ask<T: FromRedisValue>(url: &str, words: &[&[u8]]) -> RedisResult<T> {
    let node = NODES.lock().unwrap().get(url).cloned();
    match node {
        Some(node) => Ok(T::from_redis_value(value(node.command(words)))?),
        None => common::ask(url, words).await,
    }
}

fn value(answer: Resp) -> Value {
    match answer {
        Resp::Nil => Value::Nil,
        Resp::Status(_) => Value::Okay,
        Resp::Integer(number) => Value::Int(number),
        Resp::Bulk(bytes) => Value::BulkString(bytes.to_vec()),
        Resp::Array(items) => Value::Array(items.into_iter().map(value).collect()),
        Resp::Error(error) => panic!("{error}"),
    }
}
