//! The guards of a blocking client's locks.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use super::driver::{Driver, wait};
use crate::error::{ExtendError, Lost, ReleaseOutcome};
use crate::lock::lease::LeaseHandle;
use crate::lock::lease::multi::MultiLeaseHandle;
use crate::options::ConfigError;

/// A blocking [`Lease`](crate::Lease). Dropping it releases the lock, and waits for a quorum's answer. In async code, the release goes
/// on in the background.
///
/// Its token, its deadline and its other facts are on [`LeaseHandle`], to which it dereferences.
#[derive(Debug)]
#[must_use = "dropping a lease releases the lock"]
pub struct Lease {
    /// `None` once it is released.
    lease: Option<crate::Lease>,
    handle: LeaseHandle,
    _driver: Arc<Driver>,
}

impl Lease {
    pub(super) fn new(lease: crate::Lease, driver: Arc<Driver>) -> Lease {
        Lease {
            handle: lease.handle(),
            lease: Some(lease),
            _driver: driver,
        }
    }

    /// Returns why the lease is lost. `None` while it is held.
    pub fn lost(&self) -> Option<Lost> {
        self.handle.loss_if_ended()
    }

    /// Keeps the lock for a full TTL from now: see [`LeaseHandle::extend`]. Not needed with the watchdog.
    ///
    /// # Errors
    /// As there, and [`ExtendError::InAsyncCode`].
    pub fn extend(&self) -> Result<Duration, ExtendError> {
        wait(self.handle.extend()).unwrap_or(Err(ExtendError::InAsyncCode))
    }

    /// Releases the lock, and returns the outcome: see [`crate::Lease::release`].
    ///
    /// # Errors
    /// [`ConfigError::InAsyncCode`] within a task. The lock is then released in the background.
    pub fn release(mut self) -> Result<ReleaseOutcome, ConfigError> {
        self.end()
    }

    fn end(&mut self) -> Result<ReleaseOutcome, ConfigError> {
        let lease = self.lease.take();
        lease.map_or(Ok(ReleaseOutcome::AlreadyGone), |lease| {
            wait(async { lease.release().await })
        })
    }
}

impl Deref for Lease {
    type Target = LeaseHandle;

    fn deref(&self) -> &LeaseHandle {
        &self.handle
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        // The release logs its outcome.
        let _ = self.end();
    }
}

/// A blocking [`MultiLease`](crate::MultiLease). Dropping it releases the locks, as dropping a [`Lease`] does. It dereferences to
/// [`MultiLeaseHandle`].
#[derive(Debug)]
#[must_use = "dropping a lease releases the locks"]
pub struct MultiLease {
    /// `None` once it is released.
    lease: Option<crate::MultiLease>,
    handle: MultiLeaseHandle,
    _driver: Arc<Driver>,
}

impl MultiLease {
    pub(super) fn new(lease: crate::MultiLease, driver: Arc<Driver>) -> MultiLease {
        MultiLease {
            handle: lease.handle(),
            lease: Some(lease),
            _driver: driver,
        }
    }

    /// Returns why one of the locks is lost. `None` while all are held.
    pub fn lost(&self) -> Option<Lost> {
        self.leases().iter().find_map(LeaseHandle::loss_if_ended)
    }

    /// Keeps all locks for a full TTL from now: see [`MultiLeaseHandle::extend`]. Not needed with the watchdog.
    ///
    /// # Errors
    /// As there, and [`ExtendError::InAsyncCode`].
    pub fn extend(&self) -> Result<Duration, ExtendError> {
        wait(self.handle.extend()).unwrap_or(Err(ExtendError::InAsyncCode))
    }

    /// Releases all locks, and returns the worst outcome: see [`crate::MultiLease::release`].
    ///
    /// # Errors
    /// [`ConfigError::InAsyncCode`] within a task. The locks are then released in the background.
    pub fn release(mut self) -> Result<ReleaseOutcome, ConfigError> {
        self.end()
    }

    fn end(&mut self) -> Result<ReleaseOutcome, ConfigError> {
        match self.lease.take() {
            Some(lease) => wait(lease.release()),
            None => Ok(ReleaseOutcome::AlreadyGone),
        }
    }
}

impl Deref for MultiLease {
    type Target = MultiLeaseHandle;

    fn deref(&self) -> &MultiLeaseHandle {
        &self.handle
    }
}

impl Drop for MultiLease {
    fn drop(&mut self) {
        let _ = self.end();
    }
}
