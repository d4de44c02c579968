//! Takes a lock, and runs a command while it is held: what `run`, `lead`, `hold` and `acquire` share.
//!
//! `acquire.rs` waits for the lock, after `ready.rs` has waited for the nodes. `nested.rs` refuses a command that would wait
//! for itself. `supervise.rs` ends the command before the lease ends. `release.rs` releases the lock.

pub(crate) mod acquire;
pub(crate) mod nested;
mod nested_permits;
mod reading;
pub(crate) mod ready;
pub(crate) mod release;
pub(crate) mod supervise;
