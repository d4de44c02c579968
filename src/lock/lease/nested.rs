//! Several leases of one scope that own one lock (S1, S2).

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use super::renew::renew;
use super::state::LeaseState;
use super::{Lease, LeaseHandle, watchdog};
use crate::error::ExtendError;
use crate::options::LockSettings;
use crate::sys::clock::Moment;

impl LeaseState {
    /// Returns the number of leases that own the lock. It never rises from zero.
    pub(crate) fn owners(&self) -> usize {
        self.owners.load(SeqCst)
    }

    /// Extends the keys for a nested request. Sends nothing unless the request has a longer TTL, or a minimum hold.
    pub(crate) async fn lengthen(self: &Arc<Self>, wanted: &LockSettings) -> Result<(), ExtendError> {
        if wanted.ttl <= self.ttl() && wanted.min_hold.is_zero() {
            return Ok(());
        }
        self.change_settings(|own| {
            own.ttl = own.ttl.max(wanted.ttl);
            own.validity = own.validity.max(wanted.validity);
            own.node_budget = own.node_budget.max(wanted.node_budget);
        });
        renew(self).await.map(drop)
    }
}

impl Lease {
    /// Returns one more owner of a lock. `None` if the last owner has left.
    pub(crate) fn nested(state: Arc<LeaseState>) -> Option<Lease> {
        let one_more = |owners| (owners > 0).then_some(owners + 1);
        state.owners.fetch_update(SeqCst, SeqCst, one_more).ok()?;
        Some(Lease {
            handle: LeaseHandle { state },
            is_owner: true,
        })
    }

    /// Ends this lease's ownership. Returns whether it was the last owner; `false` for each further call.
    pub(super) fn leave(&mut self) -> bool {
        let is_last = std::mem::take(&mut self.is_owner) && self.state().owners.fetch_sub(1, SeqCst) == 1;
        if is_last {
            self.state().record_hold();
        }
        is_last
    }

    /// Starts the watchdog if the request wants one. Applies its minimum hold from `t0`; the keys' TTL must cover that hold.
    pub(crate) fn apply_request(&self, wanted: &LockSettings, t0: Moment) {
        let state = self.state();
        if !wanted.min_hold.is_zero() {
            state.keep_for(wanted.min_hold + t0.since(state.started));
        }
        if wanted.requested_ttl.is_some() {
            state.change_settings(|own| own.requested_ttl = own.requested_ttl.max(wanted.requested_ttl));
        }
        if wanted.watchdog && !state.change_settings(|own| std::mem::replace(&mut own.watchdog, true)) {
            watchdog::start(state);
        }
    }
}
