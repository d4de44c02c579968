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
//! Within a tokio task, a call that would block fails with [`ConfigError::InAsyncCode`]. Calls within `spawn_blocking` work.

/// Defines builder methods that forward to the async value in `$field`.
macro_rules! settings {
    ($field:ident: $inner:ident; $($name:ident($($value:ident: $kind:ty)?)),* $(,)?) => {$(
        #[doc = concat!("See [`crate::", stringify!($inner), "::", stringify!($name), "`].")]
        pub fn $name(mut self $(, $value: $kind)?) -> Self {
            self.$field = self.$field.$name($($value)?);
            self
        }
    )*};
}

mod driver;
mod election;
mod lease;
mod request;

use std::sync::Arc;
use std::time::Duration;

use crate::client::Several;
use crate::client::builder::RedlockBuilder;
use crate::client::builder::url_list::split_urls;
use crate::client::ready::NotReady;
use crate::client::shutdown::NotDrained;
use crate::error::ConnectError;
use crate::options::ConfigError;
use driver::{Driver, wait};
pub use election::{Election, Leadership};
pub use lease::{Lease, MultiLease};
pub use request::LockRequest;

/// A blocking [`Redlock`](crate::Redlock). Create one per process and clone it freely.
///
/// Its thread ends with the last clone, request and lease. That drop waits up to a second for leftover keys to be deleted.
#[derive(Clone, Debug)]
pub struct Redlock(Arc<Driver>);

/// # Connecting without async
impl RedlockBuilder {
    /// Connects as [`connect`](Self::connect) does, for a program without async.
    ///
    /// # Errors
    /// As `connect`. [`ConnectError::NoThread`] if the thread cannot be spawned; [`ConfigError::InAsyncCode`] within a task.
    pub fn connect_blocking(self) -> Result<Redlock, ConnectError> {
        Driver::new(wait(self.for_blocking_client().connect())?).map(Redlock)
    }

    /// Returns a client at once, as [`connect_lazy`](Self::connect_lazy) does, for a program without async that must
    /// start while Redis is down.
    ///
    /// # Errors
    /// [`ConnectError::Config`] for an invalid setting or URL; [`ConnectError::NoThread`] if the thread cannot be
    /// spawned.
    pub fn connect_lazy_blocking(self) -> Result<Redlock, ConnectError> {
        Driver::new(self.for_blocking_client().connect_lazy()).map(Redlock)
    }
}

/// # Connecting
impl Redlock {
    /// Connects to the nodes at `urls`, with the safe defaults. For other settings, use [`RedlockBuilder::connect_blocking`].
    ///
    /// # Errors
    /// As `connect_blocking`.
    pub fn connect<U: AsRef<str>>(urls: impl IntoIterator<Item = U>) -> Result<Redlock, ConnectError> {
        crate::Redlock::builder().urls(urls).connect_blocking()
    }

    /// Connects to one URL, or to a list of URLs in one text: see [`crate::Redlock::connect_url`].
    ///
    /// # Errors
    /// As [`connect`](Self::connect).
    pub fn connect_url(urls: &str) -> Result<Redlock, ConnectError> {
        Redlock::connect(split_urls(urls)?)
    }

    /// Connects with the settings in the CLI's environment variables: see [`RedlockBuilder::from_env`].
    ///
    /// # Errors
    /// As [`connect`](Self::connect).
    pub fn connect_from_env() -> Result<Redlock, ConnectError> {
        RedlockBuilder::from_env().connect_blocking()
    }

    /// Waits until a quorum of nodes grants locks: see [`crate::Redlock::ready`].
    ///
    /// # Errors
    /// As there, and [`NotReady::InAsyncCode`].
    pub fn ready(&self) -> Result<(), NotReady> {
        wait(self.0.redlock.ready()).unwrap_or(Err(NotReady::InAsyncCode))
    }
}

/// # Taking locks
impl Redlock {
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

    /// Returns a request to lock all of `resources`, or none: see [`crate::Redlock::lock_all`].
    #[track_caller]
    pub fn lock_all(&self, resources: impl IntoIterator<Item: AsRef<str>>) -> LockRequest<Several> {
        self.request(self.0.redlock.lock_all(resources))
    }

    fn request<R>(&self, request: crate::LockRequest<R>) -> LockRequest<R> {
        LockRequest::new(request, self.0.clone())
    }
}

/// # Electing a leader
impl Redlock {
    /// Returns the election of this name: see [`crate::Redlock::election`].
    #[track_caller]
    pub fn election(&self, name: impl AsRef<str>) -> Election {
        Election::new(self.0.redlock.election(name), self.0.clone())
    }
}

/// # Shutting down
impl Redlock {
    /// Refuses new locks, ends the waits of other threads, and waits for `limit` at most until leftover keys are gone: see
    /// [`crate::Redlock::shutdown_within`].
    ///
    /// # Errors
    /// [`ConfigError::InAsyncCode`] within a task. Nothing is shut down then.
    pub fn shutdown_within(&self, limit: Duration) -> Result<bool, ConfigError> {
        wait(self.0.redlock.shutdown_within(limit))
    }

    /// Shuts down, asks the holders on other threads to stop, and waits for their releases: see [`crate::Redlock::drain`].
    ///
    /// # Errors
    /// The outer error is that of [`shutdown_within`](Self::shutdown_within). The inner one names the leases that remain at the limit.
    pub fn drain(&self, limit: Duration) -> Result<Result<(), NotDrained>, ConfigError> {
        wait(self.0.redlock.drain(limit))
    }
}

/// # Other calls
impl Redlock {
    /// Returns the async client behind this one, for the calls that have no blocking form. They work on any executor, while this
    /// value lives.
    pub fn as_async(&self) -> &crate::Redlock {
        &self.0.redlock
    }
}
