//! Takes a lock, and runs a command while it is held: what `run`, `lead`, `hold` and `acquire` share.
//!
//! | file | job |
//! |---|---|
//! | `ready.rs` | waits until the nodes grant locks |
//! | `acquire.rs` | waits for the lock |
//! | `nested.rs` | refuses a command that would wait for itself |
//! | `nested_permits.rs` | detects jobs that each hold a permit, and wait for each other's |
//! | `reading.rs` | reads a lock's holders, and tells a failed read from a free lock |
//! | `supervise.rs`, `times.rs` | ends the command before the lease ends, and computes when |
//! | `ending.rs` | decides what follows the command's end |
//! | `leftovers.rs` | waits for the command's other processes |
//! | `release.rs` | releases the lock |

pub(crate) mod acquire;
pub(crate) mod ending;
pub(crate) mod leftovers;
pub(crate) mod nested;
mod nested_permits;
mod reading;
pub(crate) mod ready;
pub(crate) mod release;
pub(crate) mod supervise;
pub(crate) mod times;
