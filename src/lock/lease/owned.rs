//! The leases that a client's callers own, for which a shutdown waits (L3).

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, TryLockError, Weak};
use std::time::Duration;

use slab::Slab;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::sys::changes::ChangeCount;
use crate::sys::mutex::lock;
use crate::sys::runtime::{Runtime, Stage};
use crate::sys::slabs::remove_and_shrink;
use crate::sys::supervisor::Supervision;

/// What a lease asks of the rescue (L10), which in turn depends on the leases.
pub(crate) trait Rescue<L>: Send + Sync {
    /// Watches the runtime often enough for a lease with this TTL. Call it once the lease has an owner.
    fn watch(&self, ttl: Duration);

    fn runtime_stage(&self) -> Stage;

    /// Moves the lease to the second client at once, even if that client is still connecting.
    fn move_now(&self, lease: &Arc<L>);
}

/// `L` is the shared state of a lease, which refers to this list.
pub(crate) struct OwnedLeases<L> {
    resources: Mutex<Slab<(Arc<str>, Weak<L>)>>,
    emptied: ChangeCount,
    /// Cancelled to ask all holders to stop.
    pub(crate) stop: CancellationToken,
    /// The resources whose keys were left behind when the runtime ended, and when those keys expire.
    unreleased: Mutex<Vec<(Arc<str>, Instant)>>,
    /// `None` for a client with its own thread, a mock and custom nodes.
    pub(super) rescue: Option<Arc<dyn Rescue<L>>>,
    /// How long a stall may last. `None` also for the builder's limit of zero, which ends no lease early.
    pub(super) max_stall: Option<Duration>,
}

/// Lists one `Lease` value until its deletions are under way. A lost lease stays listed, because its work may still run.
pub(crate) struct Ownership<L> {
    leases: Arc<OwnedLeases<L>>,
    index: usize,
    _supervision: Option<Supervision>,
}

impl<L> OwnedLeases<L> {
    pub(crate) fn new(rescue: Option<Arc<dyn Rescue<L>>>, max_stall: Option<Duration>) -> Self {
        OwnedLeases {
            resources: Mutex::default(),
            emptied: ChangeCount::default(),
            stop: CancellationToken::new(),
            unreleased: Mutex::default(),
            rescue,
            max_stall: max_stall.filter(|limit| !limit.is_zero()),
        }
    }

    pub(crate) fn insert(
        self: &Arc<Self>,
        resource: Arc<str>,
        lease: Weak<L>,
        runtime: &Runtime,
    ) -> Ownership<L> {
        Ownership {
            leases: self.clone(),
            _supervision: runtime.supervise(),
            index: lock(&self.resources).insert((resource, lease)),
        }
    }

    pub(crate) fn add_unreleased(&self, resource: Arc<str>, expiry: Instant) {
        lock(&self.unreleased).push((resource, expiry));
    }

    /// Returns the resources of the leases and of the keys that were left behind, in order and without duplicates.
    pub(crate) fn resources(&self) -> Vec<Arc<str>> {
        let mut resources: BTreeSet<_> = lock(&self.resources)
            .iter()
            .map(|(_, (name, _))| name.clone())
            .collect();
        let mut unreleased = lock(&self.unreleased);
        unreleased.retain(|(_, expiry)| Instant::now() < *expiry);
        resources.extend(unreleased.iter().map(|(name, _)| name.clone()));
        resources.into_iter().collect()
    }

    /// Returns when the last of the keys that were left behind expires.
    pub(crate) fn last_unreleased_expiry(&self) -> Option<Instant> {
        lock(&self.unreleased).iter().map(|(_, expiry)| *expiry).max()
    }

    /// Returns each lease, once for each value that owns it.
    pub(crate) fn all(&self) -> Vec<Arc<L>> {
        let resources = lock(&self.resources);
        resources
            .iter()
            .filter_map(|(_, (_, lease))| lease.upgrade())
            .collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.resources).is_empty()
    }

    /// Waits until no lease is left. Cancel safe.
    pub(crate) async fn all_ended(&self) {
        let mut seen = self.emptied.count();
        while !self.is_empty() {
            seen = self.emptied.after(seen).await;
        }
    }
}

impl<L> Ownership<L> {
    /// Returns whether a drop would have to wait, which in a forked child may be for ever (L12).
    pub(super) fn is_list_locked(&self) -> bool {
        matches!(self.leases.resources.try_lock(), Err(TryLockError::WouldBlock))
    }
}

impl<L> Drop for Ownership<L> {
    fn drop(&mut self) {
        let mut resources = lock(&self.leases.resources);
        remove_and_shrink(&mut resources, self.index);
        if resources.is_empty() {
            drop(resources);
            self.leases.emptied.add();
        }
    }
}
