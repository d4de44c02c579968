//! The queue of one process for one lock, as a state machine without I/O and without a clock.
//!
//! A lock is a semaphore with one permit. A released permit is a *vacancy*, and belongs to the oldest waiter of all processes. Each
//! process announces the age of its oldest waiter, its *head*. Only the head acts: it claims a vacancy, polls, or announces itself.
//! [`Queue::next_step`] says which of these is due next, and all other code only records events.
//!
//! | file | job |
//! |---|---|
//! | `steps.rs` | what the head does next, and the queue's one timeout |
//! | `attempts.rs` | events of this process's waiters: joining, refusals, leaving |
//! | `holding.rs` | events of this process's holders: grants and releases |
//! | `hearing.rs`, `releases.rs` | events from the nodes: subscriptions and statuses; releases |
//! | `announcing.rs`, `relay.rs` | this process's announcements, and the nodes that publish them |
//! | `state.rs` | the fields |
//! | `waiters.rs`, `peers.rs` | who waits in this process, and in the others |
//! | `vacancies.rs`, `polls.rs` | what was released, and when to ask without an announcement |
//! | `subscriptions.rs`, `timing.rs` | which nodes are heard; the delays |

mod announcing;
mod attempts;
mod hearing;
mod holding;
mod peers;
mod polls;
mod relay;
mod releases;
mod state;
mod steps;
mod subscriptions;
mod timing;
mod vacancies;
mod waiters;

pub(super) use polls::Delays;
pub(super) use state::Queue;
pub(crate) use waiters::Attempt;
pub(super) use waiters::Position;

#[cfg(test)]
mod tests;
