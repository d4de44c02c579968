//! Provisional leases: those that a multi-lock holds while it is still acquiring its other resources (C5, C6).
//!
//! A provisional lease has no watchdog, no long keys, and no minimum or maximum hold. It gets them once all resources are held.
//! The lease of a single lock gets its watchdog and its minimum hold when its call returns (A5).

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::renew::renew;
use super::retry::retry_delay;
use super::shared::SharedLease;
use super::{Lease, LeaseHandle};
use crate::options::LockSettings;
use crate::protocol::ttl::is_too_short_for_rescue;
use crate::sys::clock::Moment;
use crate::sys::timer::sleep_until;

impl LeaseHandle {
    /// Renews the lease about as often as a watchdog would, but only while this future is polled. An acquire that is no longer polled
    /// thus lets its locks expire. Cancel safe.
    pub(crate) async fn renew_until_lost(self) {
        let LockSettings {
            lease_ttl, validity, ..
        } = self.shared.settings();
        while self.is_held() {
            self.expiring(validity * 2 / 3).await;
            if self.extend().await.is_err() && self.is_held() {
                sleep_until(self.shared.runtime(), Instant::now() + retry_delay(lease_ttl)).await;
            }
        }
    }
}

impl SharedLease {
    /// Returns whether the lease is held, but has so little time left that a rescue might come too late (A5).
    ///
    /// A renewal that is confirmed within the last third leaves two thirds, so stalls cannot keep a call renewing.
    pub(crate) fn has_missed_renewal(&self) -> bool {
        let state = self.lock_current();
        let remaining = state.remaining(self.now());
        !remaining.is_zero()
            && is_too_short_for_rescue(remaining, state.settings().validity)
            && !state.is_capped()
    }

    /// Makes up for a missed renewal, and retries until one is confirmed or the lease has ended. Cancel safe.
    pub(crate) async fn catch_up(self: &Arc<Self>) {
        while self.has_missed_renewal() && renew(self).await.is_err() && self.is_held() {
            sleep_until(self.runtime(), Instant::now() + retry_delay(self.lease_ttl())).await;
        }
    }
}

impl Lease {
    /// Excludes the lease from the recorded hold times if it is dropped before `wait` has ended.
    pub(crate) async fn unused_during(&self, wait: impl Future<Output = ()>) {
        let held_from = self.shared().change_settings(|own| own.held_from.take());
        wait.await;
        self.shared().change_settings(|own| own.held_from = held_from);
    }

    /// Makes later renewals send `key_ttl`. Returns whether the keys have had a shorter TTL so far.
    pub(crate) fn raise_key_ttl(&self, key_ttl: Duration) -> bool {
        self.shared()
            .change_settings(|own| mem::replace(&mut own.key_ttl, key_ttl) < key_ttl)
    }

    /// Gives one lease of a multi-lock its final settings, once all resources are held. Its minimum and maximum hold count from
    /// `t0`, when the last resource was requested.
    pub(crate) fn finalise(&self, settings: &LockSettings, t0: Moment) {
        let lease = self.shared();
        let head_start = t0.since(lease.started);
        lease.change_settings(|own| {
            own.max_hold = settings
                .max_hold
                .map(|max_hold| max_hold.saturating_add(head_start));
            own.held_from = Some(head_start);
        });
        self.apply_request(settings, t0);
    }

    /// Excludes this lease from the recorded hold times, because no work was done under it.
    pub(crate) fn mark_unused(&self) {
        if self.shared().owners() == 1 {
            self.shared().change_settings(|own| own.held_from = None);
        }
    }
}
