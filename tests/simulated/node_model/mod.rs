//! An in-memory server for simulations: the mock's keyspace and Lua runner, plus the operations of a membership change (`change.rs`),
//! acquires without a script (`plain.rs`), and access to the table of counters (`table.rs`).
#![allow(dead_code)]

pub(crate) mod change;
pub(crate) mod plain;
pub(crate) mod table;

pub(crate) use quorlock::mock::server::{Keyspace, Resp, Runner, Snapshot, Trouble, run};
use quorlock::simulation::OwnerToken;

/// Returns the owner in the value of a lock's key. For a shared lock or a semaphore, returns the owners whose entries have not
/// expired at `micros`.
pub(crate) fn owners(value: &str, micros: i64) -> impl Iterator<Item = OwnerToken> {
    value.split(' ').filter_map(move |entry| {
        let (owner, rest) = entry.split_at_checked(36)?;
        let expires = rest
            .rsplit_once(':')
            .and_then(|(_, millis)| millis.parse::<i64>().ok());
        if expires.is_some_and(|expires| expires < micros / 1_000) {
            return None;
        }
        OwnerToken::from_value(owner)
    })
}

/// Returns an owner token from the seeded `fastrand`: a UUID of version 7, with the mark of a client that uses the queue.
pub(crate) fn owner_token() -> u128 {
    fastrand::u128(..) & !(0xfff << 68 | 3 << 62) | 0x7a7 << 68 | 2 << 62
}
