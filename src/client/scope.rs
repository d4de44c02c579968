//! [`Scope`]: re-entrant locks. A scope tracks the leases that it holds, so that a second request for the same resource
//! gets a nested lease instead of waiting.

use super::Redlock;
use super::request::{LockRequest, Several};
use crate::lock::acquire::reentry::ScopeLeases;

/// One holder of locks, which may acquire a lock again while it holds it. Clones are the same scope.
///
/// If the scope holds a resource, a request for it gets a *nested* lease at once. The lock is released when the last of its leases
/// ends, in any order. So tasks that share a scope do not exclude each other; different scopes do, also in one process.
///
/// The [promises](crate::docs::guarantees#the-promises) of a lock hold for each resource, with the whole scope as its holder.
///
/// Nested leases share their fencing token and deadline, and are lost together. While a lost lease exists, requests for
/// its resource fail with [`ScopeLost`](crate::AcquireError::ScopeLost). Until the lock is released, it has the longest
/// TTL that any nested lease requested, and a watchdog if any of them requested one. A request with a longer TTL or a
/// minimum hold takes a round trip; other nested requests do not change the deadline. The label, `max_hold` and `grace_period` are
/// those of the first lease.
///
/// If two tasks of a scope request a free lock at the same moment, both get it, also with `try_acquire`. For that, a
/// refused call waits for the scope's other attempts on that lock. If one of those is kept but no longer polled, the
/// refusal comes about two seconds late.
///
/// ```no_run
/// # use quorlock::{Redlock, RunError, Scope};
/// async fn add_item(scope: &Scope) -> Result<(), RunError> {
///     scope.lock("order:7").run(|_lease| async { /* ... */ }).await
/// }
/// # async fn example(redlock: Redlock) -> Result<(), RunError> {
/// let scope = redlock.scope();
/// let order = scope.lock("order:7").acquire().await?;
/// add_item(&scope).await?; // does not wait for `order`
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Scope {
    redlock: Redlock,
    leases: ScopeLeases,
}

/// # Re-entrant locks
impl Redlock {
    /// Returns a new [`Scope`], which holds nothing.
    pub fn scope(&self) -> Scope {
        Scope {
            redlock: self.clone(),
            leases: ScopeLeases::default(),
        }
    }

    /// Returns the innermost scope of this client that the calling future has [entered](Scope::enter); `None` if there is none.
    pub fn current_scope(&self) -> Option<Scope> {
        Some(Scope {
            leases: self.inner.installed_scope()?,
            redlock: self.clone(),
        })
    }
}

impl Scope {
    /// Returns a request to lock `resource` for this scope: see [`Redlock::lock`].
    #[track_caller]
    pub fn lock(&self, resource: impl AsRef<str>) -> LockRequest {
        self.bind(self.redlock.lock(resource))
    }

    /// Returns a request for a permit for this scope: see [`Redlock::semaphore`]. Nested requests share the scope's one permit.
    #[track_caller]
    pub fn semaphore(&self, name: impl AsRef<str>, permits: usize) -> LockRequest {
        self.bind(self.redlock.semaphore(name, permits))
    }

    /// Returns a request to lock several resources for this scope: see [`Redlock::lock_all`].
    ///
    /// The scope keeps its earlier locks while it waits. Two scopes that each wait for a lock of the other deadlock until a time limit
    /// ends. To avoid that, name all resources in the outermost request.
    ///
    /// On a cluster with partitions, a single or last attempt takes a round trip for each partition, and an outer lease without the
    /// watchdog can expire meanwhile. To keep the attempt short, give all names the same hash tag. On any deployment, the attempt starts
    /// over if another task of the scope acquires one of its resources first.
    #[track_caller]
    pub fn lock_all(&self, resources: impl IntoIterator<Item: AsRef<str>>) -> LockRequest<Several> {
        self.bind(self.redlock.lock_all(resources))
    }

    /// Installs this scope for `work`: within it, [`Redlock::lock`] and [`Redlock::lock_all`] of the same client use this scope.
    ///
    /// A spawned task does not inherit the scope. Pass it on: `tokio::spawn(scope.enter(work))`.
    ///
    /// # Cancel safety
    /// Cancel safe if `work` is.
    pub fn enter<W: Future>(&self, work: W) -> impl Future<Output = W::Output> + use<W> {
        self.redlock
            .inner
            .clone()
            .install_scope(self.leases.clone(), work)
    }

    fn bind<R>(&self, request: LockRequest<R>) -> LockRequest<R> {
        LockRequest {
            scope: Some(self.leases.clone()),
            ..request
        }
    }
}
