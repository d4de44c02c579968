//! The errors of lock operations: one type for each operation, so that a caller matches only the cases that can occur.
//!
//! An error that the nodes cause includes each node's answer.
//!
//! * `connect.rs`: connecting to the nodes.
//! * `acquire.rs`: acquiring a lock.
//! * `lease.rs`: extending, attaching, losing and releasing a lease.
//! * `run.rs`: running work under a lock.
//! * `wait.rs`: waiting for a release.
//! * `permission.rs`: the ACL rule that cures a permission error.

mod acquire;
mod connect;
mod lease;
mod permission;
mod run;
mod wait;

pub use acquire::AcquireError;
pub use connect::ConnectError;
pub use lease::{AttachError, ExtendError, LossReason, Lost, ReleaseOutcome};
pub(crate) use lease::{Progress, Stall};
pub(crate) use permission::missing_rule;
pub use run::{PeriodError, RunError};
pub use wait::WaitError;
