//! The ways to execute a request for a single lock: acquire it, run work under it or once per period, or wait for its release.

use std::future::ready;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::{BoxFuture, FutureExt};
use tokio::time::Instant;

use super::acquiring::Acquiring;
use super::{LockRequest, One};
use crate::error::{AcquireError, LossReason, Lost, Progress, RunError, WaitError};
use crate::lock::inspect::WaitOutcome;
use crate::lock::lease::once::refused::MarkReader;
use crate::lock::lease::scoped::{HasFailed, LossCheck, UnitOutput, run_and_release, run_under};
use crate::lock::lease::{Lease, LeaseHandle};
use crate::lock::waiting::{EarlyExit, outage_limit};
use crate::options::{self, ConfigError};
use crate::protocol::group::Kind;
use crate::schedule::occurrence::{Doubt, Occurrence, Standing};
use crate::schedule::period::Period;
use crate::sys::coop::{cooperative, cooperative_if};
use crate::sys::log;
use crate::sys::mutex::lock;
use crate::sys::timer::sleep_until;

const LOG_TARGET: &str = module_path!();
/// How long a call for work that is done once waits behind a rival, before it reads the completion mark (L5).
/// A shorter wait normally ends with the lock, and the holder reads the mark anyway.
const EARLY_READ_DELAY: Duration = Duration::from_millis(50);

/// How the wait of a call for work that is done once has ended.
enum LeaseOrDone {
    Lease(Lease),
    /// A read without the lock has found the work done, with these doubts about the period.
    Done(Vec<Doubt>),
}

/// # Acquiring a lock
impl LockRequest<One> {
    /// Acquires the lock. Keeps trying as set by [`within`](Self::within) or [`forever`](Self::forever).
    ///
    /// Waiters get the lock in the order of their arrival, also across processes. Of one client's waiters, only the first in line asks the
    /// nodes, so `attempts` in an error counts only that acquire's attempts. The nodes notify waiters of releases, so waiters do not
    /// poll. While an outer timeout keeps cancelling the waiters of an overloaded lock, those that cannot finish are passed over.
    ///
    /// # Errors
    /// [`AcquireError::Held`] if the lock is held, [`AcquireError::NoQuorum`] if too few nodes vote: both have every node's
    /// answer. [`AcquireError::Overloaded`] if the client gets more calls than it can serve.
    /// [`AcquireError::RuntimeEnded`] if the client's runtime has ended.
    ///
    /// # Cancel safety
    /// Cancel safe at any point: keys that were set on nodes are deleted in the background.
    ///
    /// A future that is kept but not polled, as after `select!` on `&mut future`, is skipped until it is polled again. But an
    /// attempt that it has already sent may still be granted. That grant blocks the lock until the future is polled or dropped, for a
    /// TTL at most. With a [`note`](Self::note), however, the lease is already being renewed while the note is stored. A future
    /// that is last polled at that step keeps the lock until it is dropped.
    pub fn acquire(self) -> impl Future<Output = Result<Lease, AcquireError>> + Send {
        cooperative_if(Result::is_err, Acquiring::New(self))
    }

    /// Acquires the lock, ignoring any re-entrant scope: a lease that the caller already holds is never reused.
    #[inline(never)]
    pub(crate) fn acquire_unscoped(
        &self,
        started: Instant,
        early_exit: Option<Arc<EarlyExit>>,
    ) -> BoxFuture<'_, Result<Lease, AcquireError>> {
        Box::pin(cooperative_if(
            Result::is_err,
            Acquiring::Unscoped(self.clone(), started, early_exit),
        ))
    }

    /// Acquires the lock in a single attempt. The result normally arrives after one round trip. Split votes and slow nodes delay it as
    /// they delay the last attempt of [`within`](Self::within).
    /// Under overload, the call may first wait for admission, for one request timeout at most.
    ///
    /// **Keep the returned lease.** `try_acquire().await.is_ok()` drops the lease, and so releases the lock
    /// before your work begins. Write `if let Ok(_lease) = ...` instead.
    ///
    /// # Errors
    /// As [`acquire`](Self::acquire).
    ///
    /// # Cancel safety
    /// As [`acquire`](Self::acquire).
    #[doc(alias = "try_lock")]
    pub async fn try_acquire(self) -> Result<Lease, AcquireError> {
        self.without_waiting().acquire().await
    }
}

/// # Running work under a lock
impl LockRequest<One> {
    /// Runs `work` under the lock: acquires it, renews it while `work` runs, and releases it afterwards. If the lease is lost,
    /// `work` is cancelled (its future is dropped) shortly *before* the deadline.
    ///
    /// ```no_run
    /// # async fn rebuild() -> u32 { 0 }
    /// # async fn example(redlock: quorlock::Redlock) -> Result<(), quorlock::RunError> {
    /// let report = redlock.lock("nightly").run(|lease| async move {
    ///     println!("held for {:?} more unless renewed", lease.remaining());
    ///     rebuild().await
    /// }).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// **Dropping `work` does not stop what `work` has started.** A task from `tokio::spawn`, a thread or a child process runs on beside
    /// the next holder. Use [`JoinSet` and `kill_on_drop`](crate::docs::library#tasks-and-commands), and the lease's
    /// [`spawn_blocking`](LeaseHandle::spawn_blocking).
    ///
    /// The cancellation takes effect when `work` awaits. Work that blocks its thread keeps its lease, but a loss cannot
    /// interrupt it.
    ///
    /// # Errors
    /// [`RunError::Acquire`] if `work` was not started. [`RunError::Lost`] if it was cancelled or ended after the lease, or if the
    /// release finds the lock [taken over](LeaseHandle::taken_over).
    ///
    /// # Cancel safety
    /// Dropping the future drops `work` and releases the lock in the background.
    pub fn run<F, W>(self, work: F) -> impl Future<Output = Result<W::Output, RunError>>
    where
        F: FnOnce(LeaseHandle) -> W, // To pass on an `impl AsyncFnOnce`, call run_with.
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
        F: FnOnce(LeaseHandle) -> W,
        W: Future,
    {
        // A `run` in a scope may never wait. It yields before its work, because a cancellation there loses no output (T14).
        let lease = cooperative_if(|_| true, Acquiring::New(self)).await?;
        let leases = [lease.handle()];
        Ok(run_and_release(&leases, || work(leases[0].clone()), has_failed, lease.release()).await?)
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
        work: impl AsyncFnOnce(LeaseHandle) -> T,
    ) -> impl Future<Output = Result<T, RunError>> {
        let work = Box::new(|lease| work(lease));
        async move { self.run_work(work, |_| false).await }
    }

    /// Runs work that may fail as [`run`](Self::run) does, and returns one `Result` instead of two: the work's own error, or a
    /// [`RunError`] converted into it. Unlike [`try_acquire`](Self::try_acquire), this call waits for the lock.
    ///
    /// Each `?` converts an error, so the compiler cannot infer the work's error type (E0282, E0283). Name it in the last line of the work:
    ///
    /// ```rust
    /// #[derive(Debug, thiserror::Error)] // cargo add thiserror
    /// enum AppError {
    ///     #[error(transparent)]
    ///     Lock(#[from] quorlock::Error),
    ///     #[error(transparent)]
    ///     Io(#[from] std::io::Error),
    /// }
    ///
    /// // Without it, the compiler reports E0277. A variant with `#[from] quorlock::RunError` needs none.
    /// impl From<quorlock::RunError> for AppError {
    ///     fn from(error: quorlock::RunError) -> Self { AppError::Lock(error.into()) }
    /// }
    ///
    /// async fn update(redlock: &quorlock::Redlock) -> Result<(), AppError> {
    ///     // `?` converts only once.
    ///     let _account = redlock.lock("account:7").await.map_err(quorlock::Error::from)?;
    ///     redlock.lock("profile:7").try_run(async |_lease| {
    ///         std::fs::metadata(".")?;
    ///         Ok::<_, AppError>(()) // or anyhow::Ok(()), or Ok::<_, Box<dyn std::error::Error>>(())
    ///     }).await
    /// }
    /// ```
    ///
    /// An `impl AsyncFnOnce` is no `FnOnce` to the compiler. To pass one on, wrap it in a closure:
    ///
    /// ```no_run
    /// # use quorlock::{LeaseHandle, Redlock, RunError};
    /// async fn locked(redlock: &Redlock, work: impl AsyncFnOnce(LeaseHandle) -> Result<(), RunError>) -> Result<(), RunError> {
    ///     redlock.lock("profile:7").try_run(|lease| work(lease)).await
    /// }
    /// ```
    ///
    /// # Errors
    /// The work's own error, even if the lease was lost. Otherwise as [`run`](Self::run).
    ///
    /// # Cancel safety
    /// As [`run`](Self::run).
    pub fn try_run<F, W, T, E>(self, work: F) -> impl Future<Output = Result<T, E>>
    where
        F: FnOnce(LeaseHandle) -> W, // To pass on an `impl AsyncFnOnce`, write `|lease| work(lease)`.
        W: Future<Output = Result<T, E>>,
        E: From<RunError>, // Name E at the end of the work: Ok::<_, MyError>(value). See the example of try_run.
    {
        let work = Box::new(work);
        async move { self.run_work(work, Result::is_err).await? }
    }

    /// Runs `work` as [`run`](Self::run) does, unless another holder has the lock. Does not wait: returns `None` then. An outage is an
    /// error, and never `None`.
    ///
    /// The work returns `()`. For a value or an error, call [`try_run_unless_held`](Self::try_run_unless_held).
    ///
    /// ```no_run
    /// # async fn example(redlock: quorlock::Redlock) -> Result<(), quorlock::RunError> {
    /// if redlock.lock("sweep").run_unless_held(async |_| println!("sweeping")).await?.is_none() {
    ///     println!("another process is at it");
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`run`](Self::run), except [`AcquireError::Held`].
    ///
    /// # Cancel safety
    /// As [`run`](Self::run).
    pub fn run_unless_held<F, W>(self, work: F) -> impl Future<Output = Result<Option<W::Output>, RunError>>
    where
        F: FnOnce(LeaseHandle) -> W,
        W: Future<Output: UnitOutput>,
    {
        let work = Box::new(work);
        async move { RunError::none_if_held(self.without_waiting().run_work(work, |_| false).await) }
    }

    /// Runs work that may fail as [`run_unless_held`](Self::run_unless_held) does, and returns one `Result` instead of two.
    /// [`try_run`](Self::try_run) has an example of such work.
    ///
    /// # Errors
    /// The work's own error, or as [`run_unless_held`](Self::run_unless_held).
    ///
    /// # Cancel safety
    /// As [`run`](Self::run).
    pub fn try_run_unless_held<F, W, T, E>(self, work: F) -> impl Future<Output = Result<Option<T>, E>>
    where
        F: FnOnce(LeaseHandle) -> W,
        W: Future<Output = Result<T, E>>,
        E: From<RunError>, // Name E at the end of the work: Ok::<_, MyError>(value). See the example of try_run.
    {
        let work = Box::new(work);
        async move {
            RunError::none_if_held(self.without_waiting().run_work(work, Result::is_err).await)?.transpose()
        }
    }
}

/// # Running scheduled work once
impl LockRequest<One> {
    /// Runs `work` once in each period of this length, in whichever process comes first. Acquires the lock, and returns `None` if the
    /// work is [done](LeaseHandle::is_done) in the period of this call or a later one. Otherwise runs `work` as [`run`](Self::run) does,
    /// and marks the period as done if `work` returns `Ok`. During an outage, the read and the write of that mark are each repeated for up to
    /// ten seconds.
    ///
    /// Callers of finished work do not wait for each other: a call that has waited for 50 ms behind another
    /// reads the mark without the lock, and returns `None` if the work is done. If the lock is still held
    /// when the wait ends, the call reads the mark again, for a second at most. It fails with
    /// [`AcquireError::Held`] unless the work is done by then.
    ///
    /// Periods are counted from 1970, in UTC: see [`Period`]. Use the same length for a resource everywhere. The work runs again if it
    /// fails, if the lease is lost, or if the nodes lose their data. [`min_hold`](Self::min_hold) applies only if the work runs. The
    /// call ignores any [`Scope`](crate::Scope), because two tasks of one scope would both do the work. The work names its error type, as
    /// under [`try_run`](Self::try_run).
    ///
    /// Finished work also runs again if `quorlock break` has fired its [`cancellation_token`](LeaseHandle::cancellation_token): `Ok` may
    /// then mean that the work stopped early, so the call sets no mark, and fails with [`RunError::Lost`]. Work that awaits
    /// [`asked_to_stop`](LeaseHandle::asked_to_stop) decides by its own result.
    ///
    /// ```no_run
    /// # async fn rebuild() -> std::io::Result<u32> { Ok(0) }
    /// # async fn example(redlock: quorlock::Redlock) -> Result<(), Box<dyn std::error::Error>> {
    /// const DAY: std::time::Duration = std::time::Duration::from_hours(24);
    /// let report = redlock.lock("nightly").forever();
    /// match report.run_once_per(DAY, |_lease| async { Ok::<_, Box<dyn std::error::Error>>(rebuild().await?) }).await? {
    ///     Some(pages) => println!("{pages} pages"),
    ///     None => println!("another host has done it today"),
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The work's own error, or as [`run`](Self::run). [`RunError::PeriodUnknown`] if the nodes could not tell whether the work is done
    /// or this host's clock is [far ahead](crate::PeriodError::ClockAhead),
    /// [`RunError::NotMarked`] if it was done and not marked. [`ConfigError::Period`] if the length is not in whole seconds from 1 s to
    /// 365 days, [`ConfigError::MinHold`] if a minimum hold is longer than the TTL.
    ///
    /// # Cancel safety
    /// As [`run`](Self::run). If the future is dropped after the work, the period may be marked or not.
    pub fn run_once_per<F, W, T, E>(
        self,
        length: Duration,
        work: F,
    ) -> impl Future<Output = Result<Option<T>, E>>
    where
        F: FnOnce(LeaseHandle) -> W,
        W: Future<Output = Result<T, E>>,
        E: From<RunError>, // Name E at the end of the work: Ok::<_, MyError>(value). See the example of try_run.
    {
        let work = Box::new(work);
        async move {
            let Some(period) = Period::containing(self.redlock.context.clock.wall_time(), length) else {
                let error = RunError::Acquire(ConfigError::Period { length }.into());
                return Err(cooperative(ready(error)).boxed().await.into());
            };
            self.run_work_once(period.into(), work).await
        }
    }

    /// Runs work once for an [`Occurrence`], in whichever process comes first, as [`run_once_per`](Self::run_once_per) does for a
    /// period. Returns `None` if the work is done already. A [`Doubt`] about the period is logged as a warning.
    ///
    /// A caller that polls also calls near the end of each period. So [`Doubt::NearTheEnd`] is not logged if this client has asked about
    /// the same lock and period within the last five minutes, or within half the period if that is shorter.
    ///
    /// # Errors
    /// As [`run_once_per`](Self::run_once_per), and [`RunError::NoAttemptLeft`].
    ///
    /// # Cancel safety
    /// As [`run_once_per`](Self::run_once_per).
    pub fn run_once<F, W, T, E>(
        self,
        occurrence: Occurrence,
        work: F,
    ) -> impl Future<Output = Result<Option<T>, E>>
    where
        F: FnOnce(LeaseHandle) -> W,
        W: Future<Output = Result<T, E>>,
        E: From<RunError>, // Name E at the end of the work: Ok::<_, MyError>(value). See the example of try_run.
    {
        self.run_work_once(occurrence, Box::new(work))
    }

    async fn run_work_once<F, W, T, E>(self, occurrence: Occurrence, work: Box<F>) -> Result<Option<T>, E>
    where
        F: FnOnce(LeaseHandle) -> W,
        W: Future<Output = Result<T, E>>,
        E: From<RunError>,
    {
        // The request may be the client's last owner, and a client that is dropped closes.
        let _client = self.redlock.clone();
        let Some(lease) = self.acquire_if_due(&occurrence).await? else {
            return Ok(None);
        };
        let handles = [lease.handle()];
        let outcome = run_under(&handles, || work(lease.handle()), Result::is_err).await;
        // If the work has forked, the child neither marks nor releases (L12).
        if lease.is_inherited() {
            return outcome.map_err(RunError::Lost)?.map(Some);
        }
        let check = LossCheck::before_release(&handles);
        let error = match outcome {
            Ok(Ok(output)) => {
                mark_and_release(lease, check, &occurrence).await?;
                return Ok(Some(output));
            }
            Ok(Err(error)) => error,
            Err(lost) => RunError::Lost(lost).into(),
        };
        let _ = lease.release().await;
        Err(error)
    }

    /// Returns the lease if the work for `occurrence` is still to be done. Otherwise releases the lock again.
    #[inline(never)]
    fn acquire_if_due(mut self, occurrence: &Occurrence) -> BoxFuture<'_, Result<Option<Lease>, RunError>> {
        let has_no_lease = |outcome: &_| !matches!(outcome, Ok(Some(_)));
        Box::pin(cooperative_if(has_no_lease, async move {
            let started = Instant::now();
            // If the occurrence is the current period, a wrong clock may have chosen it, and that is checked below. A
            // caller that names any other period does so on purpose.
            let now = self.redlock.context.clock.wall_time();
            let is_current = occurrence.start() <= Some(now) && Some(now) < occurrence.end();
            let partition = self.redlock.begin_connected(&self.resources.0).await;
            let settings = partition
                .and_then(|partition| self.settings(partition))
                .map_err(AcquireError::Config)
                .map_err(RunError::Acquire)?;
            if settings.kind != Kind::Exclusive {
                return Err(RunError::Acquire(ConfigError::OnceTogether.into()));
            }
            // Pin the TTL before removing `min_hold` below, because a TTL derived from hold times depends on `min_hold`.
            self.options.uses_history = false;
            self = self.ttl(settings.requested_ttl.unwrap_or(settings.lease_ttl));
            // Apply the minimum hold only once the work is known to run. If the work is already done, the lock is released
            // at once.
            let min_hold = std::mem::take(&mut self.options.min_hold);
            let lease = match self.acquire_unless_done(occurrence, started, now).await? {
                LeaseOrDone::Lease(lease) => lease,
                LeaseOrDone::Done(doubts) => {
                    if is_current {
                        self.warn_of(doubts, occurrence, now);
                    }
                    return Ok(None);
                }
            };
            let due = async {
                let standing = lease
                    .begin_with_retries(occurrence)
                    .await
                    .map_err(RunError::PeriodUnknown)?;
                if is_current {
                    self.warn_of(lease.doubts(occurrence, now, standing).await, occurrence, now);
                }
                match standing {
                    Standing::Open { .. } => {}
                    Standing::Done => {
                        lease.mark_unused();
                        return Ok(false);
                    }
                    Standing::NoAttemptLeft => return Err(RunError::NoAttemptLeft),
                }
                lease
                    .min_hold(min_hold)
                    .map_err(AcquireError::Config)
                    .map_err(RunError::Acquire)?;
                Ok(true)
            };
            let is_due = due.await;
            if matches!(is_due, Ok(true)) {
                return Ok(Some(lease));
            }
            let _ = lease.release().await;
            is_due.map(|_| None)
        }))
    }

    /// Acquires the lock, unless a read behind a rival finds the work done (L5). The call began at `started`,
    /// which was `wall_time` by this host's clock.
    async fn acquire_unless_done(
        &self,
        occurrence: &Occurrence,
        started: Instant,
        wall_time: SystemTime,
    ) -> Result<LeaseOrDone, AcquireError> {
        let early_exit = Arc::new(EarlyExit::default());
        let mut acquiring = self.acquire_unscoped(started, Some(early_exit.clone()));
        let early_read = async {
            early_exit.contended.notified().await;
            sleep_until(&self.redlock.context.runtime, Instant::now() + EARLY_READ_DELAY).await;
            // Boxed, because few calls get this far.
            Box::pin(self.find_done(occurrence, wall_time)).await
        };
        let (outcome, done) = tokio::select! {
            biased;
            outcome = &mut acquiring => (outcome, None),
            Some(doubts) = early_read => {
                early_exit.requested.cancel();
                (acquiring.await, Some(doubts))
            }
        };
        match (outcome, done) {
            (Ok(lease), _) => Ok(LeaseOrDone::Lease(lease)),
            (Err(_), Some(doubts)) => Ok(LeaseOrDone::Done(doubts)),
            (Err(error), None) if error.is_held() => {
                let doubts = self.find_done(occurrence, wall_time).await.ok_or(error)?;
                Ok(LeaseOrDone::Done(doubts))
            }
            (Err(error), None) => Err(error),
        }
    }

    /// Reads the completion mark without the lock. Returns `None` unless the work is known to be done, and otherwise the doubts about a
    /// call that began at `started`.
    pub(in crate::client) async fn find_done(
        &self,
        occurrence: &Occurrence,
        started: SystemTime,
    ) -> Option<Vec<Doubt>> {
        let partition = self.redlock.partitions.connected(&self.resources.0).await;
        let key = options::key(&self.redlock.prefix, &self.resources.0).ok()?;
        let request_timeout = self.settings(partition).ok()?.request_timeout;
        let reader = MarkReader::new(&partition.context, key, request_timeout);
        if !reader.finds_done(occurrence).await {
            return None;
        }
        Some(reader.doubts(occurrence, started).await)
    }

    /// Logs the doubts about a call that began at `started`.
    ///
    /// Only calls that got an answer come here. So if an early timer's first call fails, its retry does not pass for polling.
    fn warn_of(&self, mut doubts: Vec<Doubt>, occurrence: &Occurrence, started: SystemTime) {
        let resource = &self.resources.0;
        let is_polling = lock(&self.redlock.polls).record(resource, occurrence, started);
        if is_polling {
            doubts.retain(|doubt| *doubt != Doubt::NearTheEnd);
        }
        for doubt in doubts {
            log::warn!(
                target: LOG_TARGET,
                resource = &**resource,
                %occurrence,
                "the period is in doubt, so this run may count for the wrong period: {doubt}"
            );
        }
    }
}

/// Records that the work for `occurrence` is done, unless an operator has stopped it, and releases the lock.
#[inline(never)]
fn mark_and_release<'a>(
    lease: Lease,
    check: LossCheck<'a>,
    occurrence: &'a Occurrence,
) -> BoxFuture<'a, Result<(), RunError>> {
    Box::pin(async move {
        if lease.was_stopped_through_token() {
            let lost =
                Lost::new(lease.resource().into(), LossReason::AskedToStop).with_progress(Progress::Stopped);
            let _ = lease.release().await;
            return Err(RunError::Lost(lost));
        }
        let marked = lease.finish_with_retries(occurrence, || false).await;
        let _ = lease.release().await;
        // Recording the work as done succeeds only on nodes that still have the lease's key, so the lock was held throughout the work.
        marked.map_err(|not_marked| match check.into_loss() {
            Some(lost) => RunError::Lost(lost),
            None => RunError::NotMarked(not_marked),
        })
    })
}

/// # Sharing a lock, or waiting for its release
impl LockRequest<One> {
    /// Requests the lock as a reader: up to [`MAX_READERS`](crate::MAX_READERS) readers hold it together, or one writer alone.
    /// Any request that is not shared is a writer. Readers queue behind a waiting writer, and go before later writers, so patient
    /// callers do not starve. A writer that gives up soon may need a [`head_start`](Self::head_start). A client's waiting readers
    /// enter together.
    ///
    /// ```no_run
    /// # async fn example(redlock: quorlock::Redlock) -> Result<(), quorlock::RunError> {
    /// redlock.lock("catalog").shared().run(async |lease| println!("reading with {:?}", lease.read_token())).await
    /// # }
    /// ```
    ///
    /// A reader has a [`read_token`](LeaseHandle::read_token), and no fencing token. Take nested locks through a
    /// [`Scope`](crate::Scope): it grants a nested read lock at once, and rejects a nested write lock with
    /// [`ConfigError::Upgrade`]. Without a scope, either request may end up waiting for its own caller. Tasks that share a scope
    /// do not exclude each other.
    ///
    /// # Limits
    /// A writer is never valid beside another lease, under the same [assumptions](crate::docs::guarantees#the-assumptions) as any
    /// lock. Tokens rise across all leases of a name, but two readers that may hold together can have equal tokens.
    ///
    /// A waiting writer holds up new readers until the last of the current readers has left, and for two seconds if the writer
    /// dies. Writers of other libraries wait for readers but keep no new ones out, so readers can starve them.
    ///
    /// A node that is out of memory does not renew a reader's lease, and does not release it while other readers hold the lock.
    pub fn shared(mut self) -> Self {
        self.options.is_shared = true;
        self
    }

    /// Waits until the lock's present holder is gone, without taking the lock. Returns at once if the lock is free. Of a shared lock or a
    /// semaphore, it waits for all present holders, and not for later ones.
    ///
    /// Waits as set by [`within`](Self::within) or [`forever`](Self::forever); `within(Duration::ZERO)` only tests the lock. One more read
    /// follows the limit, and takes five seconds at most. A holder may also have failed, so check the result of its work.
    ///
    /// The nodes announce a release, and the client knows when the keys expire. It polls, twice a second, only if it cannot subscribe, if
    /// too few nodes answer, or if the holder is another library. Otherwise it reads at least every 16 s, in case a key was deleted by hand.
    ///
    /// # Errors
    /// [`WaitError::Held`] if the holder outlasts the limit. An outage is [`WaitError::NoQuorum`], and never counts as a release.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn wait_for_release(self) -> Result<WaitOutcome, WaitError> {
        self.wait_for_release_boxed().await
    }

    /// Callers may rely on the public future being `Sync`, which a `BoxFuture` is not.
    #[inline(never)]
    fn wait_for_release_boxed(
        self,
    ) -> Pin<Box<dyn Future<Output = Result<WaitOutcome, WaitError>> + Send + Sync>> {
        Box::pin(cooperative(async move {
            let started = Instant::now();
            let resource = self.resources.0.clone();
            let key = options::key(&self.redlock.prefix, &resource)?;
            let partition = self.redlock.begin_connected(&resource).await?;
            let settings = partition.settings_without_lease(&self.options)?;
            let inspector = self.redlock.inspector(partition);
            let watch = partition.watches.of((key, settings.guard), inspector.clone());
            let limit = outage_limit(settings.lease_ttl, partition.context.set.fails_over);
            watch
                .wait(resource, &inspector, started, self.options.wait, limit)
                .await
        }))
    }
}

impl IntoFuture for LockRequest<One> {
    type Output = Result<Lease, AcquireError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.acquire())
    }
}
