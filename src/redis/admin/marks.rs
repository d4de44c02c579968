//! Lists and deletes a lock's completion marks on one node.
//!
//! A completion mark is a key which records that a scheduled job has run, or how often it was attempted. An operator
//! deletes a mark to let the job run again (L7).

use std::time::Duration;

use super::inspection::{parse_mark, parse_page};
use crate::node::{Fault, MarkPage, MarkState};
use crate::options::{DONE_SUFFIX, literal};
use crate::redis::connection::pipeline::Pipeline;
use crate::redis::scripts::marks::backup_key;
use crate::redis::scripts::{DELETE_MARK, LIST_MARKS};
use crate::redis::wire::fault;
use crate::redis::wire::resp::Value;
use crate::schedule::mark_name;
use crate::schedule::occurrence::Progress;

/// Returns one page of the completion marks under the lock with this `key`, starting at the `SCAN` cursor `from`.
pub(crate) async fn list(pipeline: &Pipeline, prefix: &str, key: &str, from: u64) -> Result<MarkPage, Fault> {
    pipeline.check_readable()?;
    let reply = pipeline
        .run_script(&LIST_MARKS, &[key.to_owned()], &list_arguments(prefix, from))
        .await;
    page(key, reply.map_err(fault::of_scan)?)
}

/// Returns the arguments of `list_marks.lua`.
pub(crate) fn list_arguments(prefix: &str, from: u64) -> [String; 2] {
    [from.to_string(), format!("{}*#*", literal(prefix))]
}

/// Decodes the answer of `list_marks.lua` for the lock with this key.
pub(crate) fn page(key: &str, answer: Value) -> Result<MarkPage, Fault> {
    let (found, next) = parse_page(&answer).ok_or_else(malformed_reply)?;
    let marks = found
        .as_chunks()
        .0
        .iter()
        .filter_map(|entries| parse_state(key, entries));
    Ok(MarkPage {
        marks: marks.collect(),
        next,
    })
}

/// Parses the name, value and `PTTL` of a completion mark. `None` for a key that has the same format but records no run, such as
/// the key in which a host stores its time zone (L8).
fn parse_state(lock_key: &str, entries: &[Value; 3]) -> Option<MarkState> {
    let infix = entries[0].as_str()?.strip_prefix(lock_key)?;
    let name = mark_name::from_infix(infix.strip_suffix(DONE_SUFFIX)?)?;
    let mark = parse_mark(entries[1].as_str()?)?;
    let (occurrence, progress) = mark_name::describe(name, mark)?;
    Some(MarkState {
        name: name.into(),
        occurrence: occurrence.into(),
        monday: mark_name::monday(name, mark),
        attempts: match progress {
            Progress::Attempts(attempts) => Some(attempts),
            Progress::Done => None,
        },
        remaining: u64::try_from(entries[2].as_i64()?)
            .ok()
            .map(Duration::from_millis),
    })
}

/// Deletes a completion mark, so that the job may run again. Returns whether the lock with this `key` had a mark called `name`.
pub(crate) async fn delete(pipeline: &Pipeline, prefix: &str, key: &str, name: &str) -> Result<bool, Fault> {
    let reply = pipeline
        .run_script(&DELETE_MARK, &delete_keys(prefix, key, name), &[])
        .await;
    was_deleted(&reply?)
}

/// Returns the keys for `delete_mark.lua`: the completion mark and its backup.
pub(crate) fn delete_keys(prefix: &str, key: &str, name: &str) -> [String; 2] {
    let mark_key = format!("{key}{}{DONE_SUFFIX}", mark_name::to_infix(name));
    let backup = backup_key(prefix, &mark_key);
    [mark_key, backup]
}

/// Decodes the answer of `delete_mark.lua`.
pub(crate) fn was_deleted(answer: &Value) -> Result<bool, Fault> {
    Ok(answer.as_i64().ok_or_else(malformed_reply)? > 0)
}

fn malformed_reply() -> Fault {
    Fault::protocol("a malformed reply about completion marks")
}
