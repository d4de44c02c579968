//! The error of waiting for a lock's release.

use std::sync::Arc;

use super::acquire::by_holder;
use crate::node::votes::after_verdict;
use crate::node::{Fault, Holder};
use crate::options::ConfigError;

/// The holder of a lock is not known to be gone. Returned by [`wait_for_release`](crate::LockRequest::wait_for_release).
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WaitError {
    /// A setting or the resource's name is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The time is up, and the holder still has the lock.
    #[error("{resource:?} is still held{}", by_holder(.holder))]
    #[non_exhaustive]
    Held {
        /// The lock's name.
        resource: Arc<str>,
        /// The holder, or one of several. `None` for another library's lock. [`identify`](crate::Redlock::identify) adds its description.
        holder: Option<Holder>,
    },
    /// Too few nodes gave a usable answer, because of an outage or the [restart guard](crate::RedlockBuilder::restart_guard).
    #[error(
        "{resource:?} may be held or free, because too few nodes gave a usable answer{}",
        after_verdict(.faults.iter().map(|(node, fault)| (&**node, fault)))
    )]
    #[non_exhaustive]
    NoQuorum {
        /// The lock's name.
        resource: Arc<str>,
        /// The nodes without a usable answer, each with its fault.
        faults: Vec<(Arc<str>, Fault)>,
    },
    /// The client was [shut down](crate::Redlock::shutdown_within), or the runtime that it was connected on has ended.
    #[error("this Redlock was shut down, or its tokio runtime has ended: connect a new one")]
    ShutDown,
    /// This client gets more calls than it can pass to its nodes, and the time ran out before the lock could be read.
    #[error(
        "{resource:?} may be held or free, because this client is overloaded; try again later, or make fewer calls at a time"
    )]
    #[non_exhaustive]
    Overloaded {
        /// The lock's name.
        resource: Arc<str>,
    },
}

impl WaitError {
    /// Returns whether the error is [`WaitError::Held`], as opposed to an outage.
    pub fn is_held(&self) -> bool {
        matches!(self, WaitError::Held { .. })
    }
}
