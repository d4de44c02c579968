//! Reads the queues of locks on one node (H4). `docs/design/encodings.md` has their format.

use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::try_join_all;

use super::bulk::{CHUNK, count_existing};
use crate::node::inspection::{StoredQueue, StoredWaiter, WaiterKind};
use crate::node::{ClientId, Entry, Fault};
use crate::options::QUEUE_SUFFIX;
use crate::redis::connection::pipeline::Pipeline;
use crate::redis::scripts::{READ_QUEUES, names};
use crate::redis::wire::resp::Value;

/// The length of an entry without its leading blank.
const ENTRY_BYTES: usize = names::WIDTH_ENTRY - 1;

/// Returns the key of a lock's queue.
pub(crate) fn key(lock: &str) -> String {
    format!("{lock}{QUEUE_SUFFIX}")
}

/// Reads the queues that have these keys.
pub(crate) async fn read(pipeline: &Pipeline, keys: &[String]) -> Result<Vec<StoredQueue>, Fault> {
    pipeline.check_readable()?;
    if keys.len() > CHUNK && count_existing(pipeline, keys).await == Some(0) {
        return Ok(vec![StoredQueue::default(); keys.len()]);
    }
    let calls = Vec::from_iter(
        keys.chunks(CHUNK)
            .map(|keys| pipeline.run_script(&READ_QUEUES, keys, &[])),
    );
    let replies = try_join_all(calls).await?;
    Ok(replies.into_iter().flat_map(decode).collect())
}

/// Decodes the reply of `read_queues.lua`, and leaves out malformed entries.
pub(crate) fn decode(answer: Value) -> Vec<StoredQueue> {
    let Value::List(queues) = answer else {
        return Vec::new();
    };
    let texts = queues.iter().map(|queue| queue.as_str().unwrap_or_default());
    texts
        .map(|text| text.split(' ').filter_map(parse_entry).collect())
        .collect()
}

fn parse_entry(entry: &str) -> Option<StoredWaiter> {
    if entry.len() != ENTRY_BYTES || !entry.is_ascii() {
        return None;
    }
    let arrival = entry[16..32].parse().ok()?;
    Some(StoredWaiter {
        client: ClientId::at_end_of(&entry[..10])?,
        number: u32::from_str_radix(&entry[10..16], 16).ok()?,
        arrival: UNIX_EPOCH + Duration::from_micros(arrival),
        has_head_start: Entry::has_head_start(arrival),
        kind: match entry.as_bytes()[32] {
            names::KIND_WRITER => WaiterKind::Writer,
            names::KIND_READER => WaiterKind::Reader,
            names::KIND_PERMIT => WaiterKind::Permit,
            _ => return None,
        },
    })
}
