//! Keeps a lease from its caller while its renewal is overdue, as after a stall of the runtime (A5).
//!
//! The caller's work may block the runtime before the watchdog has run, and the rescue needs time to connect (L10).

use std::borrow::Borrow;
use std::time::Duration;

use super::AcquireCall;
use crate::lock::lease::Lease;
use crate::sys::join::join_all;
use crate::sys::timer::timeout;

impl AcquireCall {
    /// If a renewal is overdue, starts the watchdogs of all `leases`, and waits for the renewals. The caller must
    /// then check that the leases are still held. Only for a request that wants a watchdog.
    pub(super) async fn await_overdue_renewals(&self, leases: &[impl Borrow<Lease>]) {
        if !leases
            .iter()
            .any(|lease| lease.borrow().shared().has_missed_renewal())
        {
            return;
        }
        let mut renewals = Vec::new();
        for lease in leases {
            let lease: &Lease = lease.borrow();
            lease.start_watchdog();
            renewals.push(lease.shared().caught_up());
        }
        let limit = self
            .retry
            .deadline
            .whole_extra_time(self.round_trip(Duration::ZERO));
        // Boxed, so that this rare case does not make every call's future larger.
        Box::pin(timeout(&self.context.runtime, limit, join_all(renewals))).await;
    }
}
