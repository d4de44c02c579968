//! Helpers for the stores that check fencing tokens.
//!
//! A fencing token is a number that increases with each exclusive lease on a resource. A store that rejects a write with a lower
//! token than it has already seen is safe from a holder that was paused past the end of its lease.
//!
//! * `gate.rs`: the check itself, for data that a process keeps in memory or in a file.
//! * `sql.rs`: conversions that let a database store and compare tokens.

pub(crate) mod gate;
pub(crate) mod sql;
