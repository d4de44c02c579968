//! An in-memory server that runs the real Lua scripts on a [`Keyspace`]. Both the mock and the simulated tests use it.
//!
//! Not part of the public interface.

use std::sync::Arc;
use std::thread::LocalKey;
use std::time::{Duration, UNIX_EPOCH};

pub use super::keyspace::{Effects, Keyspace, Resp, Snapshot, Trouble};
pub use super::lua::Runner;
use crate::node::inspection::{Note, StoredQueue};
use crate::node::{Fault, KeyState, MarkPage};
use crate::redis::admin::{inspection, marks, notes, queues};
use crate::redis::scripts::{DELETE_MARK, INSPECT, LIST_MARKS, NOTE, READ_QUEUES};
use crate::testing::simulation::lock_script::{self, Exchange, Incarnation, Plain, Replies, Value};

thread_local! {
    // A Lua state is not `Send`. The scripts keep no state between calls, so each thread can have its own copy.
    static LOCKING: mlua::Result<Runner> = Runner::new(lock_script::text());
    static INSPECTING: mlua::Result<Runner> = Runner::new(INSPECT.text());
    static READING_QUEUES: mlua::Result<Runner> = Runner::new(READ_QUEUES.text());
    static NOTING: mlua::Result<Runner> = Runner::new(NOTE.text());
    static LISTING_MARKS: mlua::Result<Runner> = Runner::new(LIST_MARKS.text());
    static DELETING_MARK: mlua::Result<Runner> = Runner::new(DELETE_MARK.text());
}

/// Runs the lock script once for a batch of requests. If the server's [incarnation](crate::docs::design::glossary) is not `incarnation`,
/// the script executes only deletions.
pub fn run(
    keyspace: &mut Keyspace,
    incarnation: &Incarnation,
    exchanges: &[Exchange],
) -> Result<Replies, Fault> {
    let (keys, args) = lock_script::arguments(incarnation, exchanges);
    lock_script::read(call(&LOCKING, keyspace, &keys, &args)?, incarnation, exchanges)
}

/// Executes a request as a connection has it executed: as plain commands if that is possible, and otherwise in the lock script.
pub fn serve(
    keyspace: &mut Keyspace,
    incarnation: &Incarnation,
    exchange: &Exchange,
) -> Result<Replies, Fault> {
    let now = keyspace.now;
    match lock_script::try_plain(incarnation, exchange, now, |command| {
        value(keyspace.execute(&command))
    })? {
        Plain::Granted(reply, time) => Ok((vec![Ok(reply)], time)),
        Plain::Script(exchanges) => {
            let (mut replies, time) = run(keyspace, incarnation, &exchanges)?;
            Ok((replies.split_off(exchanges.len() - 1), time))
        }
    }
}

/// Reads the state of locks.
pub fn inspect(keyspace: &mut Keyspace, keys: &[Arc<str>]) -> Result<Vec<KeyState>, Fault> {
    let names: Vec<_> = keys.iter().map(|key| key.as_bytes().to_vec()).collect();
    let now = UNIX_EPOCH + Duration::from_micros(u64::try_from(keyspace.now).unwrap_or(0));
    // The lock script's table follows the prefix of its record, whatever the locks' prefix is.
    let record = lock_script::record_key();
    let prefix = record.trim_end_matches(crate::options::RECORD_SUFFIX);
    let args = inspection::arguments(prefix, keys);
    let args: Vec<_> = args.into_iter().map(String::into_bytes).collect();
    inspection::states(prefix, keys, call(&INSPECTING, keyspace, &names, &args)?, now)
}

/// Reads the queues of locks.
pub(super) fn read_queues(keyspace: &mut Keyspace, keys: &[Arc<str>]) -> Result<Vec<StoredQueue>, Fault> {
    let keys: Vec<_> = keys.iter().map(|key| queues::key(key).into_bytes()).collect();
    call(&READING_QUEUES, keyspace, &keys, &[]).map(queues::decode)
}

/// Stores or removes a note on the lock with this key.
pub(super) fn store_note(keyspace: &mut Keyspace, key: &str, note: &Note) -> Result<(), Fault> {
    let (keys, args) = notes::call(key, note);
    let keys = keys.map(String::into_bytes);
    let args = args.map(String::into_bytes);
    call(&NOTING, keyspace, &keys, &args).map(drop)
}

/// Lists the completion marks under the lock with this key.
pub(super) fn list_marks(keyspace: &mut Keyspace, key: &str) -> Result<MarkPage, Fault> {
    let args = marks::list_arguments("", 0).map(String::into_bytes);
    marks::page(key, call(&LISTING_MARKS, keyspace, &[key.into()], &args)?)
}

/// Deletes a completion mark. The key prefix is empty: it is only needed to find the backup copies that protect against eviction,
/// and a mock never evicts.
pub(super) fn delete_mark(keyspace: &mut Keyspace, key: &str, name: &str) -> Result<bool, Fault> {
    let keys = marks::delete_keys("", key, name).map(String::into_bytes);
    marks::was_deleted(&call(&DELETING_MARK, keyspace, &keys, &[])?)
}

fn call(
    script: &'static LocalKey<mlua::Result<Runner>>,
    keyspace: &mut Keyspace,
    keys: &[Vec<u8>],
    args: &[Vec<u8>],
) -> Result<Value, Fault> {
    let (keys, args) = (keys.iter().map(Vec::as_slice), args.iter().map(Vec::as_slice));
    let answer = script.try_with(|runner| match runner {
        Ok(runner) => runner.run(keyspace, keys, args),
        Err(error) => Resp::Error(format!("ERR {error}").into()),
    });
    // A lease may be dropped while its thread's locals are being destroyed. The client's cleanup task then retries the deletion.
    let answer = answer.unwrap_or(Resp::Error("ERR the thread is ending".into()));
    value(answer).into_result()
}

/// Converts a reply to the value that a real connection would decode.
pub fn value(answer: Resp) -> Value {
    match answer {
        Resp::Nil => Value::Nil,
        Resp::Integer(number) => Value::Integer(number),
        Resp::Status(text) => Value::Text(text.as_bytes().into()),
        Resp::Error(error) => Value::Error(error.into()),
        Resp::Bulk(bytes) => Value::Text(bytes[..].into()),
        Resp::Array(items) => Value::List(items.into_iter().map(value).collect()),
    }
}
