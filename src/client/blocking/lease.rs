//! The blocking client's leases. Each wraps an async lease, and blocks in its destructor until the lock is released.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use super::driver::{Driver, wait};
use crate::error::{ExtendError, Lost, ReleaseOutcome};
use crate::lock::lease::LeaseHandle;
use crate::lock::lease::multi::MultiLeaseHandle;
use crate::options::ConfigError;

/// An async lease of one resource or of several.
trait AsyncLease {
    fn release(self) -> impl Future<Output = ReleaseOutcome> + Send + 'static;
}

impl AsyncLease for crate::Lease {
    async fn release(self) -> ReleaseOutcome {
        crate::Lease::release(self).await
    }
}

impl AsyncLease for crate::MultiLease {
    async fn release(self) -> ReleaseOutcome {
        crate::MultiLease::release(self).await
    }
}

/// Releases an async lease when it is dropped, and keeps the client's background thread running until then.
#[derive(Debug)]
struct ReleaseGuard<L: AsyncLease> {
    /// `None` once it is released.
    lease: Option<L>,
    driver: Arc<Driver>,
}

impl<L: AsyncLease> ReleaseGuard<L> {
    fn new(lease: L, driver: Arc<Driver>) -> Self {
        ReleaseGuard {
            lease: Some(lease),
            driver,
        }
    }

    fn release(&mut self) -> Result<ReleaseOutcome, ConfigError> {
        match self.lease.take() {
            Some(_) if self.driver.has_lost_thread() => Ok(ReleaseOutcome::StillHeld),
            Some(lease) => wait(lease.release()),
            None => Ok(ReleaseOutcome::AlreadyGone),
        }
    }
}

impl<L: AsyncLease> Drop for ReleaseGuard<L> {
    fn drop(&mut self) {
        // The release logs its own outcome.
        if let Some(lease) = self.lease.take()
            && !self.driver.has_lost_thread()
        {
            self.driver.finish(lease.release());
        }
    }
}

/// A blocking [`Lease`](crate::Lease). Dropping it releases the lock, and waits for a quorum's answer. In async code, the release
/// continues in the background.
///
/// Its fencing token, deadline and other properties are on [`LeaseHandle`], to which it dereferences.
#[derive(Debug)]
#[must_use = "dropping a lease releases the lock"]
pub struct Lease {
    handle: LeaseHandle,
    guard: ReleaseGuard<crate::Lease>,
}

impl Lease {
    pub(super) fn new(lease: crate::Lease, driver: Arc<Driver>) -> Lease {
        Lease {
            handle: lease.handle(),
            guard: ReleaseGuard::new(lease, driver),
        }
    }

    /// Returns why the lease is lost. `None` while it is held.
    pub fn lost(&self) -> Option<Lost> {
        self.check().err()
    }

    /// Keeps the lock for a full TTL from now: see [`LeaseHandle::extend`]. Not needed with the
    /// [watchdog](crate::LockRequest::watchdog).
    ///
    /// # Errors
    /// As there, and [`ExtendError::InAsyncCode`].
    #[doc(alias = "renew")]
    pub fn extend(&self) -> Result<Duration, ExtendError> {
        wait(self.handle.extend()).unwrap_or(Err(ExtendError::InAsyncCode))
    }

    /// Keeps the lock for `ttl` from now: see [`LeaseHandle::extend_with_ttl`].
    ///
    /// # Errors
    /// As there, and [`ExtendError::InAsyncCode`].
    pub fn extend_with_ttl(&self, ttl: Duration) -> Result<Duration, ExtendError> {
        wait(self.handle.extend_with_ttl(ttl)).unwrap_or(Err(ExtendError::InAsyncCode))
    }

    /// Releases the lock, and returns the outcome: see [`crate::Lease::release`].
    ///
    /// # Errors
    /// [`ConfigError::InAsyncCode`] within a task. The lock is then released in the background.
    #[doc(alias = "unlock")]
    pub fn release(mut self) -> Result<ReleaseOutcome, ConfigError> {
        self.guard.release()
    }
}

impl Deref for Lease {
    type Target = LeaseHandle;

    fn deref(&self) -> &LeaseHandle {
        &self.handle
    }
}

/// A blocking [`MultiLease`](crate::MultiLease). Dropping it releases the locks, as dropping a [`Lease`] does. It dereferences to
/// [`MultiLeaseHandle`].
#[derive(Debug)]
#[must_use = "dropping a lease releases the locks"]
pub struct MultiLease {
    handle: MultiLeaseHandle,
    guard: ReleaseGuard<crate::MultiLease>,
}

impl MultiLease {
    pub(super) fn new(lease: crate::MultiLease, driver: Arc<Driver>) -> MultiLease {
        MultiLease {
            handle: lease.handle(),
            guard: ReleaseGuard::new(lease, driver),
        }
    }

    /// Returns why one of the locks is lost. `None` while all are held.
    pub fn lost(&self) -> Option<Lost> {
        self.check().err()
    }

    /// Keeps all locks for a full TTL from now: see [`MultiLeaseHandle::extend`]. Not needed with the
    /// [watchdog](crate::LockRequest::watchdog).
    ///
    /// # Errors
    /// As there, and [`ExtendError::InAsyncCode`].
    #[doc(alias = "renew")]
    pub fn extend(&self) -> Result<Duration, ExtendError> {
        wait(self.handle.extend()).unwrap_or(Err(ExtendError::InAsyncCode))
    }

    /// Keeps all locks for `ttl` from now: see [`MultiLeaseHandle::extend_with_ttl`].
    ///
    /// # Errors
    /// As there, and [`ExtendError::InAsyncCode`].
    pub fn extend_with_ttl(&self, ttl: Duration) -> Result<Duration, ExtendError> {
        wait(self.handle.extend_with_ttl(ttl)).unwrap_or(Err(ExtendError::InAsyncCode))
    }

    /// Releases all locks, and returns the worst outcome: see [`crate::MultiLease::release`].
    ///
    /// # Errors
    /// [`ConfigError::InAsyncCode`] within a task. The locks are then released in the background.
    #[doc(alias = "unlock")]
    pub fn release(mut self) -> Result<ReleaseOutcome, ConfigError> {
        self.guard.release()
    }
}

impl Deref for MultiLease {
    type Target = MultiLeaseHandle;

    fn deref(&self) -> &MultiLeaseHandle {
        &self.handle
    }
}
