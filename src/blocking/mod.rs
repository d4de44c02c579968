//! A client for programs without async (feature `blocking`). Connections and renewals run on a thread of its own, so a lease stays held
//! while the caller's thread works.
//!
//! ```no_run
//! # fn rebuild() {}
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let redlock = quorlock::blocking::Redlock::connect(["redis://10.0.0.1", "redis://10.0.0.2", "redis://10.0.0.3"])?;
//! redlock.ready()?;
//! redlock.lock("nightly").run(|_lease| rebuild())?;
//!
//! let guard = redlock.lock("invoice:42").acquire()?;
//! println!("token {:?}", guard.fencing_token());
//! drop(guard); // releases the lock
//! # Ok(()) }
//! ```
//!
//! Within a task of tokio, a call that would block fails with [`ConfigError::InAsyncCode`]. Calls within `spawn_blocking` work.

mod driver;
mod lease;

use std::sync::Arc;
use std::time::Duration;

use crate::error::{AcquireError, ConnectError, RunError};
use crate::lease::LeaseHandle;
use crate::manager::builder::RedlockBuilder;
use crate::manager::ready::NotReady;
#[cfg(doc)]
use crate::options::ConfigError;
use driver::{Driver, wait};
pub use lease::Lease;

/// A blocking [`Redlock`](crate::Redlock). Create one per process and clone it freely.
///
/// Its thread ends with the last clone, request and lease. That drop waits up to a second for leftover keys to be deleted.
#[derive(Clone, Debug)]
pub struct Redlock(Arc<Driver>);

impl RedlockBuilder {
    /// Connects as [`connect`](Self::connect) does, for a program without async.
    ///
    /// # Errors
    /// As `connect`. [`ConnectError::NoThread`] if the system has no room for a thread; [`ConfigError::InAsyncCode`] within a task.
    pub fn connect_blocking(self) -> Result<Redlock, ConnectError> {
        Ok(Redlock(Arc::new(Driver::start(self)?)))
    }
}

impl Redlock {
    /// Connects to the nodes at `urls`, with the safe defaults. For other settings, use [`RedlockBuilder::connect_blocking`].
    ///
    /// # Errors
    /// As `connect_blocking`.
    pub fn connect<U: AsRef<str>>(urls: impl IntoIterator<Item = U>) -> Result<Redlock, ConnectError> {
        crate::Redlock::builder().urls(urls).connect_blocking()
    }

    /// Waits until a quorum of nodes gives locks: see [`crate::Redlock::ready`].
    ///
    /// # Errors
    /// As there, and [`NotReady::InAsyncCode`].
    pub fn ready(&self) -> Result<(), NotReady> {
        wait(self.0.redlock.ready()).unwrap_or(Err(NotReady::InAsyncCode))
    }

    /// Returns a request to lock `resource`: see [`crate::Redlock::lock`].
    #[track_caller]
    pub fn lock(&self, resource: impl AsRef<str>) -> LockRequest {
        self.request(self.0.redlock.lock(resource))
    }

    /// Returns a request for a permit: see [`crate::Redlock::semaphore`].
    #[track_caller]
    pub fn semaphore(&self, name: impl AsRef<str>, permits: usize) -> LockRequest {
        self.request(self.0.redlock.semaphore(name, permits))
    }

    /// Returns the async client behind this one, for the calls that have no blocking form. They work on any executor, while this
    /// value lives.
    pub fn as_async(&self) -> &crate::Redlock {
        &self.0.redlock
    }

    fn request(&self, request: crate::LockRequest) -> LockRequest {
        let driver = self.0.clone();
        LockRequest { request, driver }
    }
}

/// A blocking [`LockRequest`](crate::LockRequest).
#[derive(Clone, Debug)]
#[must_use = "nothing is locked before acquire, try_acquire or run"]
pub struct LockRequest {
    request: crate::LockRequest,
    driver: Arc<Driver>,
}

/// Hands settings on to the async request.
macro_rules! settings {
    ($($name:ident($($value:ident: $kind:ty)?)),* $(,)?) => {$(
        #[doc = concat!("See [`crate::LockRequest::", stringify!($name), "`].")]
        pub fn $name(mut self $(, $value: $kind)?) -> Self {
            self.request = self.request.$name($($value)?);
            self
        }
    )*};
}

impl LockRequest {
    settings![
        shared(),
        ttl(ttl: Duration),
        expected_hold(hold: Duration),
        ttl_from_history(),
        node_budget(budget: Duration),
        within(limit: Duration),
        forever(),
        watchdog(on: bool),
        max_hold(most: Duration),
        min_hold(least: Duration),
        label(label: &'static str),
        fencing(on: bool),
        counter_retention(retention: Duration),
    ];

    /// Acquires the lock. Keeps trying as set by [`within`](Self::within) or [`forever`](Self::forever).
    ///
    /// # Errors
    /// As [`crate::LockRequest::acquire`], and [`ConfigError::InAsyncCode`].
    pub fn acquire(self) -> Result<Lease, AcquireError> {
        Ok(Lease::new(wait(self.request.acquire())??, self.driver))
    }

    /// Acquires the lock in a single attempt.
    ///
    /// # Errors
    /// As [`acquire`](Self::acquire).
    pub fn try_acquire(self) -> Result<Lease, AcquireError> {
        Ok(Lease::new(wait(self.request.try_acquire())??, self.driver))
    }

    /// Runs `work` under the lock, and releases it afterwards, also if `work` panics.
    ///
    /// Nothing can cancel a thread's work. So check [`is_held`](LeaseHandle::is_held) between steps, and let the store check
    /// the fencing token.
    ///
    /// # Errors
    /// [`RunError::Acquire`] if `work` was not started. [`RunError::Lost`] if the lease had ended when `work` returned, or if the
    /// release finds the lock [taken over](LeaseHandle::taken_over).
    pub fn run<T>(self, work: impl FnOnce(&Lease) -> T) -> Result<T, RunError> {
        let lease = self.acquire()?;
        let output = work(&lease);
        let ended = lease.lost();
        let handle = LeaseHandle::clone(&lease);
        drop(lease);
        match ended.or_else(|| handle.taken_over()) {
            Some(lost) => Err(lost.into()),
            None => Ok(output),
        }
    }

    /// Runs work that may fail as [`run`](Self::run) does, and returns one `Result` instead of two.
    ///
    /// # Errors
    /// The work's own error, or a [`RunError`] converted into it.
    pub fn try_run<T, E: From<RunError>>(self, work: impl FnOnce(&Lease) -> Result<T, E>) -> Result<T, E> {
        self.run(work)?
    }
}
