//! The lock algorithm: acquiring, holding and releasing a lock on a quorum of nodes.
//!
//! This directory reaches the nodes only through `src/request/`, and knows nothing of Redis. Start at `run_attempt` in
//! `acquire/attempt.rs`, which is one Redlock attempt. Each entry imports only entries further down.
//!
//! | entry | job |
//! |---|---|
//! | `acquire/` | turns a request into a lease: attempts, retries, multi-locks and permits |
//! | `lease/` | a held lock: its deadline, renewal and release |
//! | `waiting/` | queues the tasks of all processes in the order of their arrival |
//! | `hold.rs` | releases a lease's claim, and hands the lock to the next local waiter |
//! | `inspect/` | reads and breaks locks without taking them |
//! | `subscription.rs` | one channel on all nodes |
//! | `deadline.rs` | when an acquire must answer |
//! | `failure.rs` | why an attempt failed |
//! | `holders.rs` | looks up which client holds a lock |
//! | `rivals.rs` | which owners have stayed through a call's split votes |
//! | `reads.rs` | admits a read, and repeats one that a freeze of the process has spoilt |

pub(crate) mod acquire;
pub(crate) mod deadline;
mod failure;
mod hold;
pub(crate) mod holders;
pub(crate) mod inspect;
pub(crate) mod lease;
mod reads;
mod rivals;
mod subscription;
pub(crate) mod waiting;
