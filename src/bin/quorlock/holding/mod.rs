//! Takes a lock, and runs a command while it is held: what `run`, `lead`, `hold` and `acquire` share.
//!
//! `acquire.rs` waits for the lock, after `ready.rs` has waited for the nodes. `nested.rs` refuses a command that would wait
//! for itself. `supervise.rs` ends the command before the lease ends, at the times of `times.rs`. `ending.rs` decides what
//! follows the command's end, and `leftovers.rs` waits for its other processes. `release.rs` releases the lock.

pub(crate) mod acquire;
pub(crate) mod ending;
mod leftovers;
pub(crate) mod nested;
mod nested_permits;
mod reading;
pub(crate) mod ready;
pub(crate) mod release;
pub(crate) mod supervise;
pub(crate) mod times;
