//! Keeps a lease from its caller while less than a third of its validity is left, as after a stall of the runtime (A5).
//!
//! The caller's work may block the runtime before the watchdog has run, and the rescue needs time to connect (L10).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::AcquireCall;
use crate::error::AcquireError;
use crate::lock::failure::{AttemptFailure, FailureKind};
use crate::lock::lease::Lease;
use crate::lock::lease::shared::SharedLease;
use crate::sys::join::join_all;
use crate::sys::timer::{sleep_until, timeout};

impl AcquireCall {
    /// Renews a new lease that has missed a renewal, and returns it if it is still held. Otherwise counts a failed
    /// attempt, and returns `None` when the next attempt is due, or the error if the call gives up.
    pub(super) async fn renew_or_back_off(&mut self, lease: Lease) -> Result<Option<Lease>, AcquireError> {
        lease.unused_during(self.renew_overdue(&[lease.shared()])).await;
        if lease.is_held() {
            return Ok(Some(lease));
        }
        let failure = AttemptFailure::after(FailureKind::TooLate, lease.votes().clone());
        lease.mark_unused();
        drop(lease);
        let retry_at = self.record_failure(failure)?;
        sleep_until(&self.context.runtime, retry_at).await;
        Ok(None)
    }

    /// Renews those of the `leases` that have missed a renewal. The caller must then check that they are still held.
    pub(super) async fn renew_overdue(&self, leases: &[&Arc<SharedLease>]) {
        while leases.iter().any(|lease| lease.has_missed_renewal()) {
            let limit = self
                .retry
                .deadline
                .whole_extra_time(self.round_trip(Duration::ZERO));
            let renewals = join_all(Vec::from_iter(leases.iter().map(|lease| lease.catch_up())));
            let began = Instant::now();
            // Boxed, so that this rare case does not make every call's future larger.
            Box::pin(timeout(&self.context.runtime, limit, renewals)).await;
            // Unless the runtime has stalled again, the nodes have had their time.
            if began.elapsed() < 2 * limit {
                return;
            }
        }
    }
}
