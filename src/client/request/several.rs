//! The ways to execute a request for a multi-lock.

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::{LockRequest, Several};
use crate::error::{AcquireError, RunError};
use crate::lock::acquire::several::AcquireAll;
use crate::lock::lease::multi::{MultiLease, MultiLeaseHandle};
use crate::lock::lease::scoped::{HasFailed, UnitOutput, run_and_release};
use crate::options::{ConfigError, MAX_RESOURCES};
use crate::sys::coop::cooperative_if;

/// # Taking several locks
impl LockRequest<Several> {
    /// Acquires all locks, or none. Keeps trying as set by [`within`](Self::within) or [`forever`](Self::forever).
    ///
    /// The call asks for all locks at once, which takes one round trip. If some are held, it waits for one of them, and holds
    /// no other lock meanwhile. If it then still cannot get all locks, it acquires them in the order of their names,
    /// and keeps each while it waits for the next. So overlapping requests neither deadlock nor starve.
    ///
    /// A [`ttl`](Self::ttl) above the guard window takes a second round trip, which can fail as the first can. Only then do
    /// the keys get that TTL, so a call that ends while it waits blocks no lock for longer than the window.
    ///
    /// On a partitioned cluster, a single or last attempt takes a round trip for each partition: see
    /// [`try_acquire`](Self::try_acquire).
    ///
    /// # Errors
    /// As for one lock; the error names a resource that was not acquired. [`ConfigError::ResourceCount`] for no resources, or more than
    /// [`MAX_RESOURCES`].
    ///
    /// # Cancel safety
    /// Cancel safe at any point: the locks acquired so far are released in the background. A future that is kept but
    /// not polled keeps those locks for a TTL. If it is last polled while its [`note`](Self::note) is stored, it keeps them until
    /// it is dropped.
    pub async fn acquire(self) -> Result<MultiLease, AcquireError> {
        self.acquire_boxed(Result::is_err).await
    }

    #[inline(never)]
    fn acquire_boxed(
        self,
        may_yield: fn(&Result<MultiLease, AcquireError>) -> bool,
    ) -> BoxFuture<'static, Result<MultiLease, AcquireError>> {
        Box::pin(cooperative_if(may_yield, async move {
            let started = Instant::now();
            let Several(names) = &self.resources;
            if !(1..=MAX_RESOURCES).contains(&names.len()) {
                return Err(ConfigError::ResourceCount {
                    resources: names.len(),
                }
                .into());
            }
            let partitions = names.iter().map(|name| self.redlock.partition_for_call(name));
            let partitions = partitions.collect::<Result<Vec<_>, _>>()?;
            partitions[0].context.connected().await;
            let mut settings = self.settings(partitions[0])?;
            for partition in partitions
                .iter()
                .filter(|other| !std::ptr::eq(**other, partitions[0]))
            {
                partition.context.connected().await;
                // The resources may be on different partitions, each with its own guard window. All locks use the same settings, so
                // take those with the shortest lease TTL.
                settings =
                    std::cmp::min_by_key(settings, self.settings(partition)?, |settings| settings.lease_ttl);
            }
            let parts: Result<_, _> = names
                .iter()
                .zip(partitions)
                .map(|(name, partition)| self.build_call(name, partition, settings, started))
                .collect();
            let acquiring = match self.scope() {
                Some(scope) => Box::pin(scope.acquire(parts?)),
                None => AcquireAll::new(parts?).run(),
            };
            let leases = self.redlock.acquires.of_several.run(acquiring).await??;
            self.store_note(&leases).await;
            Ok(MultiLease::new(leases))
        }))
    }

    /// Acquires all locks in a single attempt, or none.
    ///
    /// On a partitioned cluster, the attempt takes the partitions one after another, so that one of two rivals wins. That costs a
    /// round trip for each partition. Names with the same hash tag, such as `{order:7}:payment` and `{order:7}:stock`, share a partition.
    ///
    /// **Keep the returned lease.** `try_acquire().await.is_ok()` drops the lease, and so releases the locks.
    ///
    /// # Errors
    /// As `acquire`.
    ///
    /// # Cancel safety
    /// As `acquire`.
    #[doc(alias = "try_lock")]
    pub async fn try_acquire(self) -> Result<MultiLease, AcquireError> {
        self.without_waiting().acquire().await
    }

    /// Runs `work` under all locks, and releases them afterwards. If one is lost, `work` is cancelled (its future is dropped)
    /// shortly *before* the deadline.
    ///
    /// **Dropping `work` does not stop what `work` has started.** A task from `tokio::spawn`, a thread or a child process runs on beside
    /// the next holder. Use [`JoinSet` and `kill_on_drop`](crate::docs::library#tasks-and-commands), and the lease's
    /// [`spawn_blocking`](MultiLeaseHandle::spawn_blocking).
    ///
    /// # Errors
    /// [`RunError::Acquire`] if `work` was not started. [`RunError::Lost`] if it was cancelled or ended after a lease, or if the
    /// release finds a lock [taken over](crate::LeaseHandle::taken_over).
    ///
    /// # Cancel safety
    /// Dropping the future drops `work` and releases the locks in the background.
    pub fn run<F, W>(self, work: F) -> impl Future<Output = Result<W::Output, RunError>>
    where
        F: FnOnce(MultiLeaseHandle) -> W, // To pass on an `impl AsyncFnOnce`, call run_with.
        W: Future,
    {
        self.run_work(Box::new(work), |_| false)
    }

    async fn run_work<F, W>(
        self,
        work: Box<F>,
        has_failed: HasFailed<W::Output>,
    ) -> Result<W::Output, RunError>
    where
        F: FnOnce(MultiLeaseHandle) -> W,
        W: Future,
    {
        // A `run` in a scope may never wait. It yields before its work, because a cancellation there loses no output (T14).
        let lease = self.acquire_boxed(|_| true).await?;
        let handle = lease.handle();
        Ok(run_and_release(
            handle.leases(),
            || work(handle.clone()),
            has_failed,
            lease.release(),
        )
        .await?)
    }

    /// Does the same as `run`, for a function that passes on its own `impl AsyncFnOnce`, which is no `FnOnce` to the compiler.
    ///
    /// # Errors
    /// As `run`.
    ///
    /// # Cancel safety
    /// As `run`.
    pub fn run_with<T>(
        self,
        work: impl AsyncFnOnce(MultiLeaseHandle) -> T,
    ) -> impl Future<Output = Result<T, RunError>> {
        let work = Box::new(|lease| work(lease));
        async move { self.run_work(work, |_| false).await }
    }

    /// Runs work that may fail as `run` does, and returns one `Result` instead of two.
    ///
    /// # Errors
    /// The work's own error, even if a lease was lost. Otherwise a [`RunError`], converted into that type.
    ///
    /// # Cancel safety
    /// As `run`.
    pub fn try_run<F, W, T, E>(self, work: F) -> impl Future<Output = Result<T, E>>
    where
        F: FnOnce(MultiLeaseHandle) -> W, // To pass on an `impl AsyncFnOnce`, write `|lease| work(lease)`.
        W: Future<Output = Result<T, E>>,
        E: From<RunError>, // Name E at the end of the work: Ok::<_, MyError>(value). See the example of try_run.
    {
        let work = Box::new(work);
        async move { self.run_work(work, Result::is_err).await? }
    }

    /// Runs `work` as `run` does, unless another holder has one of the locks. Does not wait: returns `None` then. An outage is an
    /// error, and never `None`.
    ///
    /// The work returns `()`. For a value or an error, call [`try_run_unless_held`](Self::try_run_unless_held).
    ///
    /// # Errors
    /// As `run`, except [`AcquireError::Held`].
    ///
    /// # Cancel safety
    /// As `run`.
    pub fn run_unless_held<F, W>(self, work: F) -> impl Future<Output = Result<Option<W::Output>, RunError>>
    where
        F: FnOnce(MultiLeaseHandle) -> W,
        W: Future<Output: UnitOutput>,
    {
        let work = Box::new(work);
        async move { RunError::none_if_held(self.without_waiting().run_work(work, |_| false).await) }
    }

    /// Runs work that may fail as `run_unless_held` does, and returns one `Result` instead of two.
    ///
    /// # Errors
    /// The work's own error, or as `run_unless_held`.
    ///
    /// # Cancel safety
    /// As `run`.
    pub fn try_run_unless_held<F, W, T, E>(self, work: F) -> impl Future<Output = Result<Option<T>, E>>
    where
        F: FnOnce(MultiLeaseHandle) -> W,
        W: Future<Output = Result<T, E>>,
        E: From<RunError>, // Name E at the end of the work: Ok::<_, MyError>(value). See the example of try_run.
    {
        let work = Box::new(work);
        async move {
            RunError::none_if_held(self.without_waiting().run_work(work, Result::is_err).await)?.transpose()
        }
    }
}

impl IntoFuture for LockRequest<Several> {
    type Output = Result<MultiLease, AcquireError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        self.acquire_boxed(Result::is_err)
    }
}
