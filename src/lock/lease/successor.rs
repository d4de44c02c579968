//! Keeps a lease alive whose client's runtime has ended, through a lease that another client has attached (L10).

use std::sync::Mutex;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc;
use std::time::Duration;

use super::shared::SharedLease;
use super::watchdog::retry_delay;
use super::{DetachedLease, Lease, LeaseHandle};
use crate::error::{AttachError, LossReason};
use crate::request::context::Context;
use crate::sys::timer::sleep_until;

/// Returns the client's leases that a watchdog should renew.
pub(crate) fn renewed_leases(context: &Context) -> Vec<LeaseHandle> {
    let leases = context.leases.all().into_iter();
    let leases = leases.filter_map(|lease| lease.downcast::<SharedLease>().ok());
    leases
        .filter(|lease| lease.is_held() && lease.settings().watchdog)
        .map(|shared| LeaseHandle { shared })
        .collect()
}

impl LeaseHandle {
    pub(crate) fn own_node_budget(&self) -> Duration {
        self.shared.settings().node_budget
    }

    /// Attaches this lease with another client, and follows that lease's deadline until one of the two ends.
    pub(crate) async fn continue_with(
        &self,
        attach: impl AsyncFn(&DetachedLease) -> Result<Lease, AttachError>,
    ) {
        let lease = &self.shared;
        let successor = loop {
            match attach(&DetachedLease::of(lease)).await {
                Ok(successor) => break successor,
                Err(AttachError::NoQuorum { .. }) if lease.is_held() => {
                    let retry_at = lease.instant(lease.now() + retry_delay(lease.ttl()));
                    sleep_until(lease.runtime(), retry_at).await;
                }
                Err(AttachError::Lost(lost)) => return lease.lose(lost.reason),
                Err(_) => return,
            }
        };
        if !lease.is_held() {
            // The end of the runtime may have dropped a task that owned the lease, while that task's thread works on.
            successor.leave_keys();
            return;
        }
        let (_releasing, released) = mpsc::channel();
        let _ = lease.successor.set(Mutex::new(released));
        tokio::select! {
            biased;
            () = lease.ended() => {}
            reason = lease.follow(&successor) => lease.lose(reason),
        }
        // The keys of a lost lease stay, because its work may still run (E6). So do those of a detached lease.
        let is_lost = lease.lock().loss().is_some();
        if is_lost || lease.is_detached.load(SeqCst) {
            successor.leave_keys();
        } else {
            let _ = successor.release().await;
        }
    }
}

impl SharedLease {
    /// Copies each deadline of `other`, until that lease is lost.
    async fn follow(&self, other: &LeaseHandle) -> LossReason {
        loop {
            let changes = other.shared.changes.count();
            // The two clients have their own clocks. Read in this order, the copy is not later than the original.
            let now = self.now();
            let deadline = now + other.remaining();
            self.lock().set_deadline(deadline, self.now());
            self.changes.add();
            tokio::select! {
                biased;
                lost = other.lost() => return lost.reason,
                _ = other.shared.changes.after(changes) => {}
            }
        }
    }
}
