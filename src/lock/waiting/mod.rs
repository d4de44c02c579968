//! Waiting for a lock, a shared lock or a permit, in the order of arrival (`docs/design/waiting.md`).
//!
//! The nodes order the clients, and this directory orders each client's tasks. Start with `queue/mod.rs`.
//!
//! A wrong order cannot give a lock two holders, but one safety rule lives here (P10 in `docs/design/parking.md`). The local queue keeps
//! a parked attempt's claim. Either the attempt takes that claim for its lease, or the queue drops the claim, which deletes its keys:
//! never both. `parked.rs` and `driver.rs` move the claim under the queue's mutex. `queue/mod.rs` and `queue/parking.rs` decide when.
//!
//! | entry | job |
//! |---|---|
//! | `ticket.rs` | a waiting task's access to its local queue |
//! | `holder.rs` | a holder's access to its local queue |
//! | `parked.rs` | a parked attempt's access to its local queue |
//! | `registry.rs` | finds the local queue for a lock or for a wake-up |
//! | `id.rs` | which calls share a local queue |
//! | `driver.rs` | a local queue's mutex and timer, and its requests |
//! | `inbox.rs` | the channel in which the nodes wake this client |
//! | `contention.rs` | how often this client's locks are contended |
//! | `queue/` | the state machine, which decides which task asks the nodes, and when |
//! | `retry.rs` | the backoff and the time limit of one acquire |

mod contention;
mod driver;
mod holder;
mod id;
mod inbox;
mod parked;
mod queue;
mod registry;
mod retry;
mod ticket;

pub(crate) use id::QueueId;
pub(crate) use queue::{AttemptPlan, NodeMessage, RefusedAttempt, TICK};
pub(crate) use registry::LocalQueues;
pub(crate) use retry::{EarlyExit, Retry, outage_limit};
pub(crate) use ticket::{HoldersSeen, Ticket};
