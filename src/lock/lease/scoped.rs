//! Runs a caller's work under one or more leases, and cancels the work shortly before any of them expires.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, SelectAll, select_all};

use super::LeaseHandle;
use super::long_poll::PollTimer;
use super::shared::SharedLease;
use crate::error::{ExtendError, Lost, Progress, ReleaseOutcome};
use crate::sys::timer::timeout;

/// Work is cancelled at least this long before the deadline, because timers fire up to a millisecond or two late.
const MIN_CANCEL_LEAD: Duration = Duration::from_millis(2);

/// Tells whether work has returned an error of its own. The caller gets that error, and no loss replaces it.
pub(crate) type HasFailed<T> = fn(&T) -> bool;

/// The output of work whose call may skip it: `()`, or nothing if the work never returns.
///
/// Such a call returns the output inside an `Option`, where the compiler would let `.await?;` drop an error. So
/// this does not compile:
///
/// ```compile_fail,E0277
/// # async fn example(redlock: quorlock::Redlock) -> quorlock::Result<()> {
/// redlock.lock("sweep").run_unless_held(async |_| std::fs::remove_file("old")).await?;
/// # Ok(()) }
/// ```
#[diagnostic::on_unimplemented(
    message = "this work must return `()`, and not `{Self}`",
    label = "an error in this output would be dropped without a warning",
    note = "in the place of `run_unless_held`, call `try_run_unless_held`, and let the work return a `Result`",
    note = "in the place of `lead_until`, call `lead` in a `select!`, or handle the output inside the work"
)]
pub trait UnitOutput {}

impl UnitOutput for () {}
impl UnitOutput for ! {}

/// The other calls reject such work, too.
///
/// ```compile_fail,E0277
/// let _ = |redlock: quorlock::Redlock| redlock.lock_all(["a"]).run_unless_held(async |_| Err::<(), u8>(1));
/// ```
/// ```compile_fail,E0277
/// let _ = |election: quorlock::Election| election.lead_until(async {}, async |_| Err::<(), u8>(1));
/// ```
/// ```compile_fail,E0277
/// let _ = |redlock: quorlock::blocking::Redlock| redlock.lock("a").run_unless_held(|_| Err::<(), u8>(1));
/// ```
/// ```compile_fail,E0277
/// let _ = |redlock: quorlock::blocking::Redlock| redlock.lock_all(["a"]).run_unless_held(|_| Err::<(), u8>(1));
/// ```
#[cfg(doctest)]
struct FallibleWork;

/// Runs work as [`run_under`] does, and then awaits `release`. Also fails if [`LossCheck`] finds a loss.
pub(crate) async fn run_and_release<W: Future>(
    leases: &[LeaseHandle],
    work: impl FnOnce() -> W,
    has_failed: HasFailed<W::Output>,
    release: impl Future<Output = ReleaseOutcome>,
) -> Result<W::Output, Lost> {
    let outcome = run_under(leases, work, has_failed).await;
    let check = LossCheck::before_release(leases);
    // If the work has forked, the child only drops its copies (L12).
    if !leases.iter().all(LeaseHandle::is_inherited) {
        let _ = release.await;
    }
    check.after_release(outcome?, has_failed)
}

/// Checks whether finished work was protected by its leases to the end. The check has two halves, around the release.
pub(crate) struct LossCheck<'a> {
    leases: &'a [LeaseHandle],
    loss: Option<Lost>,
}

impl<'a> LossCheck<'a> {
    /// Notes whether a lease ended before the work did. Work that blocks its thread cannot be cancelled in time.
    /// Call this as soon as the work has ended, because a later loss no longer concerns the work.
    pub(crate) fn before_release(leases: &'a [LeaseHandle]) -> Self {
        let loss = leases.iter().find_map(|lease| lease.check().err());
        LossCheck { leases, loss }
    }

    /// Fails if a lease had ended, or if the release found that another client had taken the lock (E7).
    pub(crate) fn after_release<T>(self, output: T, has_failed: HasFailed<T>) -> Result<T, Lost> {
        match self.into_loss() {
            Some(lost) if !has_failed(&output) => Err(lost),
            _ => Ok(output),
        }
    }

    pub(crate) fn into_loss(self) -> Option<Lost> {
        let taken_over = || self.leases.iter().find_map(LeaseHandle::taken_over);
        Some(self.loss.or_else(taken_over)?.with_progress(Progress::Finished))
    }
}

/// Runs work until it is done, or until shortly before one of the leases ends. `leases` must not be empty.
pub(crate) async fn run_under<W: Future>(
    leases: &[LeaseHandle],
    work: impl FnOnce() -> W,
    has_failed: HasFailed<W::Output>,
) -> Result<W::Output, Lost> {
    // Do not even call `work`: it may have side effects before its first await.
    if let Some(lease) = leases.iter().find(|lease| is_about_to_end(&lease.shared)) {
        return Err(end_work(lease, lease.shared.loss(), Progress::NotBegun));
    }
    let mut unfinished = UnfinishedWork(leases);
    let outcome = {
        let mut watch = Watch::new(leases);
        // The closure can block, too, before it returns its future.
        let mut work = pin!(watch.timed(work));
        poll_fn(move |cx| {
            if let Some(loss) = watch.loss(cx) {
                return Poll::Ready(Err(loss));
            }
            watch.timed(|| work.as_mut().poll(cx).map(Ok))
        })
        .await
    };
    unfinished.disarm();
    let output = outcome.map_err(|(lost, index)| end_work(&leases[index], lost, Progress::Dropped))?;
    // Work that was told to stop may have returned before it was complete.
    match end_stopped_work(leases) {
        Some(lost) if !has_failed(&output) => Err(lost),
        _ => Ok(output),
    }
}

/// Watches the leases of running work. It is not generic, so that it is compiled only once.
struct Watch<'a> {
    leases: &'a [LeaseHandle],
    first_end: SelectAll<BoxFuture<'a, Lost>>,
    poll_timer: Option<Arc<PollTimer>>,
}

impl<'a> Watch<'a> {
    fn new(leases: &'a [LeaseHandle]) -> Self {
        Watch {
            leases,
            first_end: select_all(leases.iter().map(|lease| work_must_end(&lease.shared))),
            poll_timer: PollTimer::start(leases),
        }
    }

    fn timed<T>(&self, step: impl FnOnce() -> T) -> T {
        let _running = self.poll_timer.as_deref().map(PollTimer::begin_poll);
        step()
    }

    /// Returns the loss that ends the work, and the index of its lease. Otherwise the task is woken at that loss.
    fn loss(&mut self, cx: &mut Context<'_>) -> Option<(Lost, usize)> {
        if let Poll::Ready((lost, index, _)) = self.first_end.poll_unpin(cx) {
            return Some((lost, index));
        }
        // After a stall or a pause, the work can be woken before the runtime has fired its timers (E10).
        let mut ended = (0..).zip(self.leases).filter(|(_, lease)| !lease.is_held());
        ended.find_map(|(index, lease)| match lease.shared.ended_error() {
            ExtendError::Lost(lost) => Some((lost, index)),
            // A leader that has resigned goes on working.
            _ => None,
        })
    }
}

fn is_about_to_end(lease: &SharedLease) -> bool {
    lease.remaining() <= cancel_lead(lease) || lease.expected_loss.initialized()
}

/// Marks the lease as lost, with the reason that stopped the work, so that it does not end as released. If it has
/// other owners, they may use the time that is left.
fn end_work(lease: &LeaseHandle, lost: Lost, progress: Progress) -> Lost {
    if lease.shared.owners() == 1 {
        lease.shared.lose(lost.reason.clone());
    }
    lost.with_progress(progress)
}

/// Returns the loss if the grace period of a lease has begun (E8).
fn end_stopped_work(leases: &[LeaseHandle]) -> Option<Lost> {
    leases.iter().find_map(|lease| {
        let expected = Lost::clone(lease.shared.expected_loss.get()?);
        Some(end_work(lease, expected, Progress::Stopped))
    })
}

/// Tells the locks' queues if the caller drops the work.
struct UnfinishedWork<'a>(&'a [LeaseHandle]);

impl UnfinishedWork<'_> {
    fn disarm(&mut self) {
        self.0 = &[];
    }
}

impl Drop for UnfinishedWork<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            return;
        }
        for lease in self.0 {
            lease.shared.work_cancelled();
        }
    }
}

/// Waits until the lease is lost or about to expire, or its grace period is over.
#[inline(never)]
fn work_must_end(lease: &SharedLease) -> BoxFuture<'_, Lost> {
    Box::pin(async move {
        let grace_period = lease.lock().settings().grace_period;
        let expiring = pin!(lease.lost_or_within(cancel_lead(lease)));
        if grace_period.is_zero() {
            return expiring.await;
        }
        // Boxed, so that work without a grace period does not pay for this future's size.
        Box::pin(async {
            let expected = grace_period_begins(lease).await;
            timeout(lease.runtime(), grace_period, expiring)
                .await
                .unwrap_or(expected)
        })
        .await
    })
}

/// Waits until the lease has only its grace period left, or is lost. Without a grace period, this does not return (E8).
pub(super) async fn grace_period_begins(lease: &SharedLease) -> Lost {
    let grace_period = lease.lock().settings().grace_period;
    let watch = async {
        if !grace_period.is_zero() {
            let lost = lease.lost_or_within(cancel_lead(lease) + grace_period).await;
            let _ = lease.expected_loss.set(Box::new(lost));
        }
        pending().await
    };
    tokio::select! {
        biased;
        never = watch => never,
        lost = lease.expected_loss.wait() => Lost::clone(lost),
    }
}

/// Returns the time until the grace period begins or, without one, until the deadline. If the grace period has begun,
/// records that, because the work is told to stop next (E8).
pub(super) fn time_until_told_to_stop(lease: &SharedLease) -> Duration {
    let (remaining, grace_period) = (lease.remaining(), lease.settings().grace_period);
    if grace_period.is_zero() || lease.lock().has_ended() {
        return remaining;
    }
    let time_left = remaining.saturating_sub(cancel_lead(lease) + grace_period);
    if time_left.is_zero() {
        let _ = lease.expected_loss.set(Box::new(lease.loss()));
    }
    time_left
}

/// Returns how long before the lease's deadline the work is cancelled.
fn cancel_lead(lease: &SharedLease) -> Duration {
    // A hundredth of a TTL that is not confirmed yet could exceed what is left of the lease.
    let state = lease.lock();
    (state.settings().cap_at_max_hold(state.confirmed_lease_ttl()) / 100).max(MIN_CANCEL_LEAD)
}
