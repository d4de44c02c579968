//! Keeps a lease alive whose client's runtime has ended, through a lease that another client has attached (L10).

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

/// A lease that has outlasted its runtime, as the other client sees it.
pub(crate) struct Predecessor {
    lease: Arc<SharedLease>,
    _done: Sender<()>,
}

/// Returns the client's leases that a watchdog should renew. From now on, their owners wait for the other client's release.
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

    /// Attaches this lease with another client, and follows that lease's deadline until one of the two ends. `release` is for work
    /// that ends before the attach.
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
                // Even a TTL that is refused may be allowed once the client has read the nodes' guard window.
                Err(_) => {
                    let retry_at = lease.instant(lease.now() + retry_delay(lease.ttl()));
                    sleep_until(lease.runtime(), retry_at).await;
                }
            }
        }
        None
    }

    /// The keys of a lost lease stay, because its work may still run (E6). So do those of a detached lease.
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
