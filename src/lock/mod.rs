//! The lock algorithm: acquiring, holding and releasing a lock on a quorum of nodes.
//!
//! This folder reaches the nodes only through the interface in `src/node/`, and knows nothing of Redis. Start with
//! `acquire/attempt.rs`, which is one Redlock attempt. Each entry imports only entries further down.
//!
//! | entry | job |
//! |---|---|
//! | `acquire/` | turns a request into a lease: attempts, retries, multi-locks and permits |
//! | `lease/` | a held lock: its deadline, renewal and release |
//! | `waiting/` | queues the tasks of all processes in the order of their arrival |
//! | `keys/` | tracks the keys that an attempt may have set, and deletes them |
//! | `inspect/` | reads and breaks locks without taking them |
//! | `failure.rs` | why an attempt failed |
//! | `round/` | sends one request to all nodes, and counts the votes |
//! | `holders.rs` | looks up which client holds a lock |
//! | `context/` | the runtime, clock and node set that all of these share |

pub(crate) mod acquire;
pub(crate) mod context;
mod failure;
pub(crate) mod holders;
pub(crate) mod inspect;
pub(crate) mod keys;
pub(crate) mod lease;
pub(crate) mod round;
pub(crate) mod waiting;
