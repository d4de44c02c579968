//! Waiting for a lock, a shared lock or a permit, in the order of arrival (`docs/design/waiting.md`).
//!
//! Nothing here sets or deletes a key, and no lock depends on this folder to be safe. Start with `queue/mod.rs`.
//!
//! | entry | job |
//! |---|---|
//! | `ticket.rs` | a waiting task's access to its queue |
//! | `holder.rs` | a holder's access to its queue |
//! | `registry.rs` | finds the queue for a lock |
//! | `driver.rs` | a queue's mutex, timer and subscriptions |
//! | `queue/` | the state machine, which decides who asks the nodes, and when |
//! | `retry.rs` | the back-off and the time limit of one acquire |

mod driver;
mod holder;
mod queue;
mod registry;
mod retry;
mod ticket;

pub(crate) use queue::Attempt;
pub(crate) use registry::{QueueId, Queues};
pub(crate) use retry::{Retry, outage_limit};
pub(crate) use ticket::Ticket;
