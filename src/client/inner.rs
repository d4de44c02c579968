//! The state behind a `Redlock`, shared by its clones and requests, and the task-local stack of entered scopes.

use std::fmt;
use std::sync::{Arc, Mutex};

use tokio_util::sync::DropGuard;

use super::partitions::{Partition, Partitions};
use crate::error::AcquireError;
use crate::lock::acquire::reentry::ScopeLeases;
use crate::lock::inspect::Inspector;
use crate::lock::lease::Lease;
use crate::lock::lease::shared::Leases;
use crate::options::{self, ConfigError, LockOptions};
use crate::request::context::Context;
use crate::schedule::polls::Polls;
use crate::sys::running_calls::{End, RunningCalls};

tokio::task_local! {
    /// The scopes that the current future has entered with `Scope::enter`, each with its client. The innermost scope
    /// is last.
    static INSTALLED: Vec<(Arc<Inner>, ScopeLeases)>;
}

pub(super) struct Inner {
    pub(super) prefix: String,
    pub(super) defaults: Arc<LockOptions>,
    /// The context of the partition that was connected first. Used for whatever does not depend on a resource, such as the
    /// runtime, the clock and the shutdown signal.
    pub(super) context: Context,
    pub(super) partitions: Partitions,
    pub(super) acquires: Arc<Acquires>,
    pub(super) leases: Arc<Leases>,
    /// The recent calls of `run_once`.
    pub(super) polls: Mutex<Polls>,
    /// Cancels `context.closed` when the last clone of the client is dropped, which stops the background tasks.
    _close_on_drop: DropGuard,
}

/// The acquires in progress, tracked so that a shutdown can end them even if their futures are not being polled.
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
        leases: Arc<Leases>,
    ) -> Inner {
        let acquires = Arc::new(Acquires {
            of_one: RunningCalls::new(),
            of_several: RunningCalls::new(),
        });
        // Fail the running acquires if the runtime ends: callers on other runtimes would otherwise wait forever.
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
            defaults: Arc::new(defaults),
            _close_on_drop: context.closed.clone().drop_guard(),
            context,
            partitions,
            acquires,
            leases,
            polls: Mutex::default(),
        }
    }

    /// Returns the default options for a request. The caller must still apply the guard window that the resource's nodes store.
    pub(super) fn defaults(&self) -> LockOptions {
        LockOptions::clone(&self.defaults)
    }

    /// Returns the partition for a new call on `resource`, which may still be connecting. Fails in a forked
    /// child that may not use this client, before the call has taken any mutex (L12).
    #[inline]
    pub(super) fn partition_for_call(&self, resource: &str) -> Result<&Partition, ConfigError> {
        if self.context.belongs_to_parent() {
            return Err(ConfigError::Forked);
        }
        Ok(self.partitions.of(resource))
    }

    /// As [`partition_for_call`](Self::partition_for_call), and waits until the partition is connected.
    pub(super) async fn begin_connected(&self, resource: &str) -> Result<&Partition, ConfigError> {
        let partition = self.partition_for_call(resource)?;
        partition.context.connected().await;
        Ok(partition)
    }

    /// Begins an operator's call on `resource`. Returns the lock's key, and an inspector for its nodes.
    pub(super) async fn begin_inspection(
        &self,
        resource: &str,
    ) -> Result<(Arc<str>, Inspector), ConfigError> {
        let key = options::key(&self.prefix, resource)?;
        Ok((key, self.inspector(self.begin_connected(resource).await?)))
    }

    /// Waits until the resource's partition is connected, and returns an inspector for its nodes.
    #[cfg(feature = "_tool")]
    pub(super) async fn inspector_of(&self, resource: &str) -> Inspector {
        self.inspector(self.partitions.connected(resource).await)
    }

    pub(super) fn inspector(&self, partition: &Partition) -> Inspector {
        Inspector {
            nodes: partition.context.nodes(),
            prefix: (*self.prefix).into(),
            clients: partition.clients.clone(),
            context: partition.context.clone(),
            guard: partition.under_window(self.defaults()).guard(),
        }
    }

    /// Awaits `work`. Lock requests that `work` makes through this client use `scope`.
    pub(super) async fn install_scope<W: Future>(self: Arc<Self>, scope: ScopeLeases, work: W) -> W::Output {
        let mut installed = INSTALLED.try_with(Vec::clone).unwrap_or_default();
        installed.push((self, scope));
        INSTALLED.scope(installed, work).await
    }

    /// Returns the innermost scope of this client that the current future has entered, if any.
    pub(super) fn installed_scope(self: &Arc<Self>) -> Option<ScopeLeases> {
        let innermost = INSTALLED.try_with(|installed| {
            let (_, scope) = installed.iter().rfind(|(client, _)| Arc::ptr_eq(client, self))?;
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
