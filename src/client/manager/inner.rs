//! The state that a manager, its clones and its requests share.

use std::fmt;
use std::sync::Arc;

use tokio_util::sync::DropGuard;

use super::partitions::{Partition, Partitions};
use crate::error::AcquireError;
use crate::lock::acquire::reentry::ScopeLeases;
use crate::lock::context::Context;
use crate::lock::inspect::Inspector;
use crate::lock::lease::Lease;
use crate::options::LockOptions;
use crate::sys::running_calls::{End, RunningCalls};

tokio::task_local! {
    /// The scopes that are installed for the future that is being polled, with their managers. The innermost is last.
    static INSTALLED: Vec<(Arc<Inner>, ScopeLeases)>;
}

pub(super) struct Inner {
    pub(super) prefix: String,
    defaults: LockOptions,
    /// Of the partition that was connected first. It stands for the manager where no resource is named.
    pub(super) context: Context,
    pub(super) partitions: Partitions,
    pub(super) acquires: Arc<Acquires>,
    _open: DropGuard,
}

/// The acquires under way.
pub(super) struct Acquires {
    pub(super) of_one: RunningCalls<Result<Lease, AcquireError>>,
    pub(super) of_several: RunningCalls<Result<Vec<Lease>, AcquireError>>,
}

impl Acquires {
    pub(super) fn end(&self, end: End) {
        self.of_one.end(end);
        self.of_several.end(end);
    }
}

impl Inner {
    pub(super) fn new(
        prefix: String,
        defaults: LockOptions,
        context: Context,
        partitions: Partitions,
    ) -> Inner {
        let acquires = Arc::new(Acquires {
            of_one: RunningCalls::new(),
            of_several: RunningCalls::new(),
        });
        context.runtime.watch(context.clock.watch_for_suspension(), {
            let acquires = Arc::downgrade(&acquires);
            move || {
                if let Some(acquires) = acquires.upgrade() {
                    acquires.end(End::RuntimeEnded);
                }
            }
        });
        Inner {
            prefix,
            defaults,
            _open: context.closed.clone().drop_guard(),
            context,
            partitions,
            acquires,
        }
    }

    /// Returns the defaults of a request, without the guard window of its partition.
    pub(super) fn defaults(&self) -> LockOptions {
        self.defaults.clone()
    }

    /// Returns the inspector of a resource's partition, once that is connected.
    pub(super) async fn inspector_of(&self, resource: &str) -> Inspector {
        self.inspector(self.partitions.connected(resource).await)
    }

    pub(super) fn inspector(&self, partition: &Partition) -> Inspector {
        Inspector {
            nodes: partition.context.nodes(),
            prefix: (*self.prefix).into(),
            clients: partition.clients.clone(),
            context: partition.context.clone(),
        }
    }

    /// Awaits `work` with a scope of this manager installed.
    pub(super) async fn install_scope<W: Future>(self: Arc<Self>, scope: ScopeLeases, work: W) -> W::Output {
        let mut installed = INSTALLED.try_with(Vec::clone).unwrap_or_default();
        installed.push((self, scope));
        INSTALLED.scope(installed, work).await
    }

    /// Returns the innermost installed scope of this manager.
    pub(super) fn installed_scope(self: &Arc<Self>) -> Option<ScopeLeases> {
        let innermost = INSTALLED.try_with(|installed| {
            let (_, scope) = installed
                .iter()
                .rfind(|(manager, _)| Arc::ptr_eq(manager, self))?;
            Some(scope.clone())
        });
        innermost.ok()?
    }
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Redlock")
            .field("nodes", &self.context.nodes())
            .finish_non_exhaustive()
    }
}
