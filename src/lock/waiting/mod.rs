//! Waiting for a lock: the queue of one process, and what it knows of other processes that wait.
//!
//! Entry points: [`Queues::enter`] returns a `Ticket`; [`FrontWaiter`] decides when the first waiter asks the nodes. For a
//! semaphore, [`PermitWaiter`] does, from the released permits in `offers.rs`.
//! Nothing here sets or deletes a key. No lock depends on this folder to be safe. Rules: W1, W2, W4, B8 to B10.

mod fairness;
mod front;
mod local_holder;
mod offers;
mod permit_front;
mod queue;
mod registry;
mod releases;
mod retry;
mod ticket;

pub(crate) use front::FrontWaiter;
pub(crate) use local_holder::HolderSlot;
pub(crate) use permit_front::PermitWaiter;
pub(crate) use queue::LocalLease;
pub(crate) use registry::{QueueId, Queues};
pub(crate) use retry::{Retry, outage_limit};
pub(crate) use ticket::Ticket;
