//! Helps stores to check fencing tokens: `gate.rs` for data in the process, `sql.rs` for a database.

pub(crate) mod gate;
pub(crate) mod sql;
