//! Leader election among processes (rules V in `docs/design/composite.md`).
//!
//! The leader is the holder of an ordinary lock, and its term is the lease's fencing token. A candidate campaigns by
//! waiting for that lock.

use std::time::Duration;

use futures_util::future::FutureExt;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Redlock;
use super::request::LockRequest;
use crate::error::AcquireError;
use crate::lock::inspect::{ElectionState, Observer};
use crate::lock::lease::Lease;
use crate::lock::lease::leadership::{Leadership, lost_term, warn_of_dropped_output};
use crate::lock::lease::scoped::{UnitOutput, run_under};
use crate::options::{self, ConfigError};
use crate::protocol::token::FencingToken;
use crate::sys::coop::cooperative;
use crate::sys::log;
use crate::sys::timer::sleep_until;

/// How long a leader that an operator has stopped lets the other candidates go first.
const YIELD_DELAY: Duration = Duration::from_secs(2);

/// Chooses one leader among all candidates with the same name: the holder of the lock of that name.
///
/// The [promises](crate::docs::guarantees#the-promises) of a lock hold for an election. Like any holder, a leader may be paused
/// beyond its term, so send the [term](Leadership::term) with each write.
///
/// Several elections, such as one for each shard, all go to the process that starts first, unless you
/// [spread them](crate::docs::library#one-leader).
///
/// ```no_run
/// # use std::sync::Arc;
/// # async fn schedule(_: &[String], _: quorlock::FencingToken) {}
/// # async fn save(_: quorlock::FencingToken) {}
/// # async fn example(redlock: quorlock::Redlock, jobs: Arc<[String]>) -> anyhow::Result<()> {
/// // Runs in one process at a time. Dropped if the term is lost, and started again in this process's next term.
/// tokio::spawn(redlock.election("scheduler").lead(move |leadership| {
///     let jobs = jobs.clone(); // for this term
///     async move {
///         leadership.cancellation_token().run_until_cancelled(schedule(&jobs, leadership.term())).await;
///         if leadership.is_held() { // a loss fires the token, too
///             save(leadership.term()).await;
///         }
///     }
/// }));
/// tokio::signal::ctrl_c().await?;
/// redlock.drain(std::time::Duration::from_secs(5)).await?; // fires the token, and waits for the work
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "nothing happens before campaign, lead or observe"]
pub struct Election {
    request: LockRequest,
}

/// # Electing a leader
impl Redlock {
    /// Returns the election with this name, which must be valid for a [`lock`](Self::lock).
    ///
    /// A leader always has a [watchdog](crate::LockRequest::watchdog) and a fencing token, and no maximum hold, whatever the
    /// client's defaults are. An election ignores any [`Scope`](crate::Scope).
    #[track_caller]
    pub fn election(&self, name: impl AsRef<str>) -> Election {
        let mut request = self.lock(name).forever().watchdog(true).fencing(true);
        request.options.max_hold = None;
        Election { request }
    }
}

impl Election {
    /// Sets the longest time without a leader after a crash: see [`LockRequest::ttl`]. This holds for a TTL above the
    /// guard window, too. A term is renewed for as long as it lasts, so it needs no long TTL.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.request = self.request.ttl(ttl);
        self
    }

    /// Adds a label to metrics and spans: see [`LockRequest::label`].
    pub fn label(mut self, label: &'static str) -> Self {
        self.request = self.request.label(label);
        self
    }

    /// Gives the leader's work time to stop if its term runs out: see [`LockRequest::grace_period`].
    pub fn grace_period(mut self, time: Duration) -> Self {
        self.request = self.request.grace_period(time);
        self
    }

    /// Gives followers a text, such as this candidate's address, in [`Leader::note`](crate::Leader::note): see [`LockRequest::note`].
    pub fn note(mut self, text: impl AsRef<str>) -> Self {
        self.request = self.request.note(text);
        self
    }

    /// Prefers this candidate to those that began their campaigns less than `time` earlier: see [`LockRequest::head_start`].
    pub fn head_start(mut self, time: Duration) -> Self {
        self.request = self.request.head_start(time);
        self
    }

    /// Waits until this candidate leads, however long that takes. During an outage it keeps retrying with a backoff,
    /// and logs one warning.
    ///
    /// # Errors
    /// Only permanent errors: [`AcquireError::Config`], [`AcquireError::OtherKind`], [`AcquireError::ShutDown`],
    /// [`AcquireError::RuntimeEnded`].
    ///
    /// # Cancel safety
    /// As [`LockRequest::acquire`].
    pub fn campaign(&self) -> impl Future<Output = Result<Leadership, AcquireError>> + Send + use<> {
        let election = self.clone();
        async move {
            let (lease, term) = election.campaign_for_lease().await?;
            Ok(Leadership::new(lease, term))
        }
    }

    /// Campaigns, and returns the leader's lease with its term.
    pub(crate) async fn campaign_for_lease(&self) -> Result<(Lease, FencingToken), AcquireError> {
        let mut has_warned = false;
        loop {
            match self.request.acquire_unscoped(Instant::now(), None).await {
                Ok(lease) => {
                    if let Some(term) = lease.begin_term() {
                        return Ok((lease, term));
                    }
                }
                Err(error) if !error.is_retryable() => return Err(error),
                Err(error) => {
                    if !has_warned {
                        has_warned = true;
                        let resource = &*self.request.resources.0;
                        log::warn!(
                            target: "quorlock::acquire",
                            resource,
                            cause = %error,
                            "could not get the election's lock; the campaign goes on, and keeps retrying"
                        );
                    }
                }
            }
            // Back off before retrying. Waiters in one process share the result of a failed attempt, so the next
            // acquire may fail at once, and this loop would spin.
            let pause = self.request.options.backoff.delay(u32::MAX, fastrand::u32(..));
            sleep_until(&self.request.redlock.context.runtime, Instant::now() + pause).await;
        }
    }

    /// Campaigns, and runs `work` while this candidate leads. If the term is lost, cancels `work` (drops its future) shortly
    /// *before* the deadline, and campaigns again. When `work` completes within its term, resigns and returns its
    /// output, even if the resignation finds the lock [taken over](crate::LeaseHandle::taken_over): keep a handle
    /// to find that out.
    ///
    /// A loss cannot interrupt a poll, as when `work` blocks its thread or the process is paused. So let `work`
    /// ask [`is_held`](crate::LeaseHandle::is_held) before it saves a checkpoint. If `work` returns after the
    /// loss, its output is dropped, even an error, and the candidate logs a warning and campaigns again. So work
    /// whose last step always exceeds [`max_stall`](crate::RedlockBuilder::max_stall) is repeated for ever.
    ///
    /// **Dropping `work` does not stop what `work` has started.** A task from `tokio::spawn`, a thread or a child process runs on beside
    /// the next leader. Use [`JoinSet` and `kill_on_drop`](crate::docs::library#tasks-and-commands), and the lease's
    /// [`spawn_blocking`](crate::LeaseHandle::spawn_blocking).
    ///
    /// If an operator's `break` fires the term's [`cancellation_token`](crate::LeaseHandle::cancellation_token), the work counts as
    /// unfinished when it returns. The candidate then resigns, and campaigns again after two seconds. That does not apply to work that
    /// awaits [`asked_to_stop`](crate::LeaseHandle::asked_to_stop).
    ///
    /// The term continues if `work` drops its [`Leadership`]. If `work` resigns, it is not cancelled, and should
    /// return. [`Redlock::shutdown_within`] ends a campaign, but not a running term. To stop a leader, call [`Redlock::drain`]: it fires the
    /// term's cancellation token, and the term lasts until `work` has returned.
    ///
    /// # Errors
    /// As [`campaign`](Self::campaign).
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, and resigns in the background.
    pub fn lead<F, W>(&self, work: F) -> impl Future<Output = Result<W::Output, AcquireError>> + use<F, W>
    where
        F: FnMut(Leadership) -> W, // For an async closure with state, call lead_with.
        W: Future,
    {
        self.clone().lead_until_done(work)
    }

    async fn lead_until_done<W: Future>(
        self,
        mut work: impl FnMut(Leadership) -> W,
    ) -> Result<W::Output, AcquireError> {
        loop {
            if let Some(output) = self.lead_one_term(&mut work).await? {
                return Ok(output);
            }
        }
    }

    /// Does the same as [`lead`](Self::lead), for an async closure that owns or borrows state. The state lasts from term to term. To
    /// stop it from outside, drop the future, or let the work watch its [`cancellation_token`](crate::LeaseHandle::cancellation_token).
    ///
    /// In a spawned task, write `async move`. The compiler cannot prove that a call of an `AsyncFnMut` that borrows is `Send`.
    ///
    /// # Errors
    /// As [`campaign`](Self::campaign).
    ///
    /// # Cancel safety
    /// As [`lead`](Self::lead).
    pub fn lead_with<F, T>(&self, mut work: F) -> impl Future<Output = Result<T, AcquireError>> + use<F, T>
    where
        F: AsyncFnMut(Leadership) -> T,
    {
        let election = self.clone();
        async move {
            loop {
                if let Some(output) = election
                    .lead_one_term(|leadership| async { work(leadership).await })
                    .await?
                {
                    return Ok(output);
                }
            }
        }
    }

    /// Returns `None` if an operator has ended the term, or if it is lost. The lease has then logged the loss, and counted it in the metrics.
    async fn lead_one_term<W: Future>(
        &self,
        work: impl FnOnce(Leadership) -> W,
    ) -> Result<Option<W::Output>, AcquireError> {
        let leadership = self.campaign().await?;
        let handles = [leadership.handle()];
        let Ok(output) = run_under(&handles, || work(leadership.view()), |_| false).await else {
            return Ok(None);
        };
        let was_stopped = leadership.was_stopped_through_token();
        let mut keeps_output = true;
        // If the work has forked, the child gets the output, and does not resign (L12).
        if !leadership.is_inherited() {
            if let Some(lost) = lost_term(&leadership) {
                warn_of_dropped_output(&lost);
                keeps_output = false;
            }
            if leadership.is_held() {
                let _ = leadership.resign().await;
            }
        }
        if was_stopped {
            self.yield_to_others().await;
            return Ok(None);
        }
        Ok(keeps_output.then_some(output))
    }

    /// Waits before the next campaign, because the operator who has stopped this leader wants another one.
    pub(crate) async fn yield_to_others(&self) {
        let context = &self.request.redlock.context;
        let delay = sleep_until(&context.runtime, Instant::now() + YIELD_DELAY);
        context.closed.run_until_cancelled(delay).await;
    }

    /// Does the same as [`lead`](Self::lead) until `stop` completes. Then drops `work`, resigns in the background, and returns
    /// `None`. [`Redlock::shutdown_within`] waits for the resignation.
    ///
    /// `work` gets no time to act on its cancellation token. If `work` must save its state, use `lead` with [`Redlock::drain`].
    /// `work` returns `()`, so it must handle its own errors.
    ///
    /// # Errors
    /// As [`campaign`](Self::campaign).
    ///
    /// # Cancel safety
    /// As [`lead`](Self::lead).
    pub fn lead_until<S, F, W>(
        &self,
        stop: S,
        work: F,
    ) -> impl Future<Output = Result<Option<W::Output>, AcquireError>> + use<S, F, W>
    where
        S: Future,
        F: FnMut(Leadership) -> W,
        W: Future<Output: UnitOutput>,
    {
        let leading = self.lead(work);
        async move {
            tokio::select! {
                biased;
                _ = stop => {}
                output = leading => return output.map(Some),
            }
            // `stop` may be ready at once (T14).
            cooperative(std::future::ready(())).await;
            Ok(None)
        }
    }

    /// Reads from the nodes who leads now. Takes five seconds at most. The answer may be out of date when it arrives.
    ///
    /// # Errors
    /// [`ConfigError`] if the name or the TTL is invalid.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn state(&self) -> Result<ElectionState, ConfigError> {
        cooperative(self.read_state()).boxed().await
    }

    async fn read_state(&self) -> Result<ElectionState, ConfigError> {
        let LockRequest {
            redlock, resources, ..
        } = &self.request;
        redlock.begin_connected(&resources.0).await?;
        Ok(self.observer()?.admit_and_read().await)
    }

    /// Returns a watch channel with the current leader. The caller does not have to campaign. The value is
    /// [`Unknown`](ElectionState::Unknown) until the nodes have been read once. That first read always notifies the
    /// receiver.
    ///
    /// The nodes publish changes over pub/sub, and are also polled every second. A renewal updates the value without notifying
    /// the receiver. The channel closes when the client is shut down, or dropped with its elections.
    ///
    /// Use the value only for display and routing, because it may be out of date. An observer may miss a term that lasts only a
    /// few round trips, or that passes while the observer reaches no quorum. After a freeze of the process, the old value stays
    /// until the nodes have been read again.
    ///
    /// Each call starts a task that ends with the last receiver: call it once, and clone the receiver.
    ///
    /// # Errors
    /// [`ConfigError`] if the name or the TTL is invalid.
    pub fn observe(&self) -> Result<watch::Receiver<ElectionState>, ConfigError> {
        Ok(self.observer()?.watch())
    }

    fn observer(&self) -> Result<Observer, ConfigError> {
        let LockRequest {
            redlock,
            resources,
            options,
            ..
        } = &self.request;
        let key = options::key(&redlock.prefix, &resources.0)?;
        let partition = redlock.partition_for_call(&resources.0)?;
        Ok(Observer {
            key,
            inspector: redlock.inspector(partition),
            resource: resources.0.clone(),
            guard: partition.settings_without_lease(options)?.guard,
            last: Default::default(),
        })
    }
}
