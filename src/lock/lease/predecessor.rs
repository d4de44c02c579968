//! Keeps a lease alive after its client's tokio runtime has ended (L10).
//!
//! A second client, on its own thread, *attaches* the lease: it extends the same keys under the same owner token, and so gets a lease of
//! its own, the *successor*. The original lease, the *predecessor*, then copies the successor's deadline. `successor.rs` has the owner's
//! side.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::{self, Sender};
use std::time::Duration;

use super::shared::SharedLease;
use super::successor::Successor;
use super::watchdog::retry_delay;
use super::{DetachedLease, Lease, LeaseHandle};
use crate::error::{AttachError, LossReason};
use crate::request::context::Context;
use crate::sys::runtime::EndOfTasks;
use crate::sys::timer::sleep_until;

/// A lease that has outlived its runtime, as the second client sees it.
pub(crate) struct Predecessor {
    lease: Arc<SharedLease>,
    /// Dropping this sender ends the owner's wait for the release.
    _done: Sender<()>,
}

/// Returns the client's held leases that need automatic renewal. After this call, an owner that gives up such a lease, once the runtime's
/// tasks are gone, waits for the second client to release the keys.
pub(crate) fn predecessors(context: &Context, end_of_tasks: &EndOfTasks) -> Vec<Predecessor> {
    let leases = context.leases.all().into_iter();
    let leases = leases.filter_map(|lease| lease.downcast::<SharedLease>().ok());
    leases
        .filter(|lease| lease.is_held() && lease.settings().watchdog)
        .map(|lease| Predecessor::new(lease, end_of_tasks.clone()))
        .collect()
}

impl Predecessor {
    fn new(lease: Arc<SharedLease>, end_of_tasks: EndOfTasks) -> Predecessor {
        let (sender, receiver) = mpsc::channel();
        let _ = lease
            .successor
            .set(Box::new(Successor::new(end_of_tasks, receiver)));
        Predecessor { lease, _done: sender }
    }

    pub(crate) fn request_timeout(&self) -> Duration {
        self.lease.settings().request_timeout
    }

    /// Attaches this lease with the second client, and copies the successor's deadline until either lease ends. `release` deletes the keys
    /// if the work ends before the attach has succeeded.
    pub(crate) async fn continue_with(
        self,
        attach: impl AsyncFn(&DetachedLease, &SharedLease) -> Result<Lease, AttachError>,
        release: impl AsyncFn(&DetachedLease),
    ) {
        let lease = &self.lease;
        let attached = tokio::select! {
            biased;
            () = lease.ended() => None,
            attached = self.attach_while_held(attach) => attached,
        };
        let Some(successor) = attached else {
            if self.is_release_due() {
                release(&DetachedLease::of(lease)).await;
            }
            return;
        };
        tokio::select! {
            biased;
            () = lease.ended() => {}
            reason = lease.follow(&successor) => lease.lose(reason),
        }
        if self.is_release_due() {
            let _ = successor.release().await;
        } else {
            successor.leave_keys();
        }
    }

    async fn attach_while_held(
        &self,
        attach: impl AsyncFn(&DetachedLease, &SharedLease) -> Result<Lease, AttachError>,
    ) -> Option<Lease> {
        let lease = &self.lease;
        while lease.is_held() {
            match attach(&DetachedLease::of(lease), lease).await {
                Ok(successor) => return Some(successor),
                Err(AttachError::Lost(lost)) => lease.lose(lost.reason),
                // Even a TTL that was rejected as too long may be allowed once the client has read the nodes' TTL limit (the guard window).
                Err(_) => {
                    let retry_at = lease.instant(lease.now() + retry_delay(lease.ttl()));
                    sleep_until(lease.runtime(), retry_at).await;
                }
            }
        }
        None
    }

    /// Returns whether the second client must delete the keys. The keys of a lost lease stay, because its work may still run (E6). The keys
    /// of a detached lease stay, too, for another process to attach.
    fn is_release_due(&self) -> bool {
        let successor = self.lease.successor.get();
        successor.is_some_and(|successor| successor.has_work_ended()) && !self.lease.is_detached.load(SeqCst)
    }
}

impl SharedLease {
    /// Copies each deadline of `other`, until that lease is lost.
    async fn follow(&self, other: &LeaseHandle) -> LossReason {
        loop {
            let changes = other.shared.changes.count();
            // The two clients have separate clocks. This clock is read first, so that the copied deadline is never later than the original.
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
