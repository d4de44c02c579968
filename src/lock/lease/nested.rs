//! Nested leases: when a [`Scope`](crate::Scope) acquires a resource that it already holds, the new `Lease` becomes one more owner of
//! the same lock. The last owner releases it (S1, S2).

use std::sync::Arc;

use super::Lease;
use super::renew::lengthen;
use super::shared::SharedLease;
use crate::error::ExtendError;
use crate::options::LockSettings;
use crate::sys::clock::Moment;

impl SharedLease {
    /// Extends the keys for a re-entrant request for a lock that is already held. Sends nothing unless the request has a longer TTL
    /// or a minimum hold (S2).
    pub(crate) async fn lengthen_for_nested(
        self: &Arc<Self>,
        wanted: &LockSettings,
    ) -> Result<(), ExtendError> {
        let is_longer = wanted.lease_ttl > self.lease_ttl() || wanted.key_ttl > self.key_ttl();
        if !is_longer && wanted.min_hold.is_zero() {
            return Ok(());
        }
        lengthen(self, wanted).await
    }
}

impl Lease {
    /// Returns one more owner of the lock, or `None` if its last owner has left.
    pub(crate) fn nested(shared: Arc<SharedLease>) -> Option<Lease> {
        if !shared.lock().add_owner() {
            return None;
        }
        Some(Lease::owner_of(shared))
    }

    /// Applies a request's minimum hold, counted from `t0`, and starts the watchdog if the request wants one. The keys' TTL must
    /// already cover the minimum hold.
    pub(crate) fn apply_request(&self, wanted: &LockSettings, t0: Moment) {
        let lease = self.shared();
        if !wanted.min_hold.is_zero() {
            lease.keep_for(wanted.min_hold + t0.since(lease.started));
        }
        if wanted.requested_ttl.is_some() {
            lease.change_settings(|own| own.requested_ttl = own.requested_ttl.max(wanted.requested_ttl));
        }
        if wanted.watchdog {
            self.start_watchdog();
        }
    }
}
