//! The errors of lock operations: one type for each operation, so that a caller matches only the cases that can occur.
//!
//! An error that the nodes cause includes each node's answer.
//!
//! * `connect.rs`: connecting to the nodes.
//! * `acquire.rs`: acquiring a lock.
//! * `lease.rs`: extending, attaching, losing and releasing a lease.
//! * `run.rs`: running work under a lock.
//! * `wait.rs`: waiting for a release.

mod acquire;
mod connect;
mod lease;
mod run;
mod wait;

pub use acquire::AcquireError;
pub use connect::ConnectError;
pub use lease::{AttachError, ExtendError, LossReason, Lost, ReleaseOutcome};
pub(crate) use lease::{Progress, Stall};
pub use run::{PeriodError, RunError};
pub use wait::WaitError;
