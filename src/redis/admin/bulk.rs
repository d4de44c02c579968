//! Reads many locks at once, for a listing (H4).
//!
//! `inspect.lua` runs eight commands for each lock. Most locks have only their own key or a completion
//! mark, and need only one or two.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::try_join_all;

use super::counters::cell_value;
use super::inspection::{self, other_keys, with_mark};
use crate::node::{Counter, Fault, KeyState, KeyValue, OwnerToken};
use crate::options::DONE_SUFFIX;
use crate::redis::connection::pipeline::Pipeline;
use crate::redis::scripts::READ_OWNERS;
use crate::redis::scripts::table::{Cell, table_key};
use crate::redis::wire::resp::{self, Value};
use crate::sys::host::wall_time;

/// How many locks one call of a script reads in full. Their groups or queues fit into one reply.
pub(super) const CHUNK: usize = 16;
/// `read_owners.lua` returns a flat list with this many entries for each lock.
const ENTRIES_PER_LOCK: usize = 3;

/// Reads the state of each key.
pub(crate) async fn inspect(
    pipeline: &Pipeline,
    prefix: &str,
    keys: &[Arc<str>],
) -> Result<Vec<KeyState>, Fault> {
    pipeline.check_readable()?;
    let mut simple = Vec::new();
    if keys.len() > CHUNK {
        // Errors are ignored, because the Redis user may lack the ACL permissions for this faster read. The inspection script below then
        // reads the same keys, and reports any error that has another cause.
        simple = read_owners(pipeline, prefix, keys).await.unwrap_or_default();
    }
    simple.resize(keys.len().div_ceil(CHUNK), None);
    let chunks = keys.chunks(CHUNK).zip(simple).map(|(keys, states)| async move {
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

/// Returns the states of each chunk whose locks have nothing but an owner token, a cell and a completion mark.
async fn read_owners(
    pipeline: &Pipeline,
    prefix: &str,
    keys: &[Arc<str>],
) -> Option<Vec<Option<Vec<KeyState>>>> {
    let marks = keys.iter().map(|key| [key, DONE_SUFFIX].concat());
    let names = Vec::from_iter(keys.iter().map(ToString::to_string).chain(marks));
    let mut commands = vec![
        resp::command(&["GET", &table_key(prefix)]),
        READ_OWNERS.by_text(&names, &[]),
    ];
    for chunk in keys.chunks(CHUNK) {
        let others = chunk.iter().flat_map(|key| other_keys(prefix, key));
        commands.push(resp::command(&Vec::from_iter(
            ["EXISTS".to_owned()].into_iter().chain(others),
        )));
    }
    let replies = pipeline.ask(&pipeline.link()?, &commands).await.ok()?;
    let (table, entries, counts) = match &replies[..] {
        [Value::Text(table), Value::List(entries), counts @ ..] => (&table[..], entries, counts),
        [Value::Nil, Value::List(entries), counts @ ..] => (&[][..], entries, counts),
        _ => return None,
    };
    let (locks, _) = entries.as_chunks::<ENTRIES_PER_LOCK>();
    if locks.len() != keys.len() {
        return None;
    }
    let now = wall_time();
    let chunks = keys.chunks(CHUNK).zip(locks.chunks(CHUNK)).zip(counts);
    let states = chunks.map(|((keys, locks), existing)| {
        // `EXISTS` has counted the marks, too. Any further key, or a mark that the script has left out, needs
        // `inspect.lua`.
        let marks = locks.iter().filter(|[.., mark]| *mark != Value::Nil).count();
        if existing.as_i64()?.try_into() != Ok(marks) {
            return None;
        }
        let cells = keys.iter().map(|key| cell_value(table, Cell::of(prefix, key)));
        let states = locks.iter().zip(cells);
        states.map(|(lock, cell)| simple_state(lock, cell, now)).collect()
    });
    Some(states.collect())
}

fn simple_state(lock: &[Value; ENTRIES_PER_LOCK], cell: u64, now: SystemTime) -> Option<KeyState> {
    let [remaining, owner, mark] = lock;
    let (value, remaining) = match remaining.as_i64()? {
        -2 => (KeyValue::Free, None),
        millis => (
            KeyValue::Owner(OwnerToken::from_value(owner.as_str()?)?),
            Some(Duration::from_millis(millis.try_into().ok()?)),
        ),
    };
    let state = KeyState::new(value, remaining, Counter::larger_of(None, Some(cell)));
    Some(with_mark(state, mark.as_str().unwrap_or_default(), now))
}
