//! Moves one lease to the second client.

use std::sync::Arc;

use super::clients::SecondClient;
use crate::lock::hold::Hold;
use crate::lock::lease::shared::SharedLease;
use crate::lock::lease::{cancellation, leadership, note, watchdog};
use crate::sys::mutex::lock;

/// Hands the keys to the second client, and starts the lease's tasks there. Returns `false` if the lease is
/// not held, or was moved earlier.
///
/// Extensions and repairs are sent under the lease's mutex, so the first client sends none afterwards.
pub(super) fn move_to(lease: &Arc<SharedLease>, second: &Arc<dyn SecondClient>) -> bool {
    let mut state = lease.lock_current();
    let settings = *state.settings();
    let hold = state.keys_if_held(lease.now());
    let Some(hold) = hold.filter(|_| !lease.clients.has_second()) else {
        return false;
    };
    let (context, cleanup) = second.partition(&lease.resource);
    let mut second_hold = Hold::new(hold.for_second_client(context, cleanup, &settings), None);
    if !settings.min_hold.is_zero() {
        second_hold.keep_for(settings.min_hold);
    }
    hold.move_to(second_hold, second.clone());
    let _ = lease.clients.second.set((context.clone(), lease.now()));
    state.change_client();
    drop(state);
    *lock(&lease.deferred_watchdog) = None;
    lease.changes.add();
    watchdog::resume(lease);
    cancellation::resume(lease);
    note::resume(lease);
    leadership::resume_term(lease);
    true
}
