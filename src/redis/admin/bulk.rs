//! Reads many locks at once, for a listing (H4).
//!
//! `inspect.lua` runs eight commands for each lock. Most locks have only their own key, and need only two.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;

use super::counters::cell_value;
use super::inspection::{self, other_keys};
use crate::node::{Counter, Fault, KeyState, KeyValue, OwnerToken};
use crate::redis::connection::pipeline::Pipeline;
use crate::redis::scripts::table::{Cell, table_key};
use crate::redis::wire::resp::{self, Value};

/// How many locks one call of a script reads in full. Their groups or queues fit into one reply.
pub(super) const CHUNK: usize = 16;

/// Returns the first 37 bytes of each key's value, and the key's remaining TTL in milliseconds. An owner token has 36 bytes, so the extra
/// byte shows whether the value is longer than a token.
const OWNERS: &str = "\
    local answer = {} \
    for i, key in ipairs(KEYS) do answer[2 * i - 1], answer[2 * i] = redis.pcall('GETRANGE', key, '0', '36'), redis.call('PTTL', key) end \
    return answer";

/// Reads the state of each key.
pub(crate) async fn inspect(
    pipeline: &Pipeline,
    prefix: &str,
    keys: &[Arc<str>],
) -> Result<Vec<KeyState>, Fault> {
    pipeline.check_readable()?;
    let mut plain = Vec::new();
    if keys.len() > CHUNK {
        // Errors are ignored, because the Redis user may lack the ACL permissions for this faster read. The inspection script below then
        // reads the same keys, and reports any error that has another cause.
        plain = read_plain(pipeline, prefix, keys).await.unwrap_or_default();
    }
    plain.resize(keys.len().div_ceil(CHUNK), None);
    let chunks = keys.chunks(CHUNK).zip(plain).map(|(keys, states)| async move {
        match states {
            Some(states) => Ok(states),
            None => inspection::inspect(pipeline, prefix, keys).await,
        }
    });
    Ok(try_join_all(Vec::from_iter(chunks))
        .await?
        .into_iter()
        .flatten()
        .collect())
}

/// Returns how many of the keys exist. `None` if the node does not tell.
pub(crate) async fn count_existing(pipeline: &Pipeline, keys: &[impl AsRef<str>]) -> Option<usize> {
    let words = Vec::from_iter(["EXISTS"].into_iter().chain(keys.iter().map(AsRef::as_ref)));
    pipeline
        .ask_one(resp::command(&words))
        .await
        .ok()?
        .as_i64()?
        .try_into()
        .ok()
}

/// Returns the states of each chunk whose locks have nothing but an owner token and a cell.
async fn read_plain(
    pipeline: &Pipeline,
    prefix: &str,
    keys: &[Arc<str>],
) -> Option<Vec<Option<Vec<KeyState>>>> {
    let names = Vec::from_iter(keys.iter().map(ToString::to_string));
    let mut commands = vec![
        resp::command(&["GET", &table_key(prefix)]),
        resp::eval(OWNERS, &names, &[]),
    ];
    for chunk in keys.chunks(CHUNK) {
        let others = chunk.iter().flat_map(|key| other_keys(prefix, key));
        commands.push(resp::command(&Vec::from_iter(
            ["EXISTS".to_owned()].into_iter().chain(others),
        )));
    }
    let replies = pipeline.ask(&pipeline.link()?, &commands).await.ok()?;
    let (table, owners, counts) = match &replies[..] {
        [Value::Text(table), Value::List(owners), counts @ ..] => (&table[..], owners, counts),
        [Value::Nil, Value::List(owners), counts @ ..] => (&[][..], owners, counts),
        _ => return None,
    };
    let chunks = keys.chunks(CHUNK).zip(owners.chunks(2 * CHUNK)).zip(counts);
    let states = chunks.map(|((keys, owners), others)| {
        if *others != Value::Integer(0) || owners.len() != 2 * keys.len() {
            return None;
        }
        let cells = keys.iter().map(|key| cell_value(table, Cell::of(prefix, key)));
        owners
            .chunks(2)
            .zip(cells)
            .map(|(owner, cell)| plain_state(&owner[0], &owner[1], cell))
            .collect()
    });
    Some(states.collect())
}

fn plain_state(owner: &Value, remaining: &Value, cell: u64) -> Option<KeyState> {
    let (value, remaining) = match remaining.as_i64()? {
        -2 => (KeyValue::Free, None),
        millis => (
            KeyValue::Owner(OwnerToken::from_value(owner.as_str()?)?),
            Some(Duration::from_millis(millis.try_into().ok()?)),
        ),
    };
    Some(KeyState::new(
        value,
        remaining,
        Counter::larger_of(None, Some(cell)),
    ))
}
