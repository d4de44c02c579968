//! Several leases of one scope that own one lock (S1, S2).

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use super::state::LeaseState;
use super::{Lease, LeaseHandle, watchdog};
use crate::options::LockSettings;

impl LeaseState {
    /// Returns whether the lock is held, and its last owner has not begun to release it.
    pub(crate) fn may_nest(&self) -> bool {
        self.owners.load(SeqCst) > 0 && self.is_held()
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

    /// Takes over the watchdog, a longer TTL and a longer minimum hold of a nested request. A longer TTL takes a round trip.
    pub(crate) async fn widen(&self, wanted: &LockSettings) {
        let state = self.state();
        let (is_longer, starts_watchdog) = state.change_settings(|own| {
            let is_longer = wanted.ttl > own.ttl;
            if is_longer {
                (own.ttl, own.validity) = (wanted.ttl, wanted.validity);
                own.node_budget = own.node_budget.max(wanted.node_budget);
            }
            (
                is_longer,
                wanted.watchdog && !std::mem::replace(&mut own.watchdog, true),
            )
        });
        if !wanted.min_hold.is_zero() {
            state.keep_for(wanted.min_hold);
        }
        if starts_watchdog {
            watchdog::start(state);
        }
        if is_longer {
            // A failure is logged, and the deadline shows it.
            let _ = self.extend().await;
        }
    }
}
