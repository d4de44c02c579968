//! The cancellation token of a lease. Each lease has at most one token, which a task of its client cancels. Callers
//! get children of that token, so a loop that asks again and again leaves nothing behind.

use std::mem;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Wake, Waker};

use tokio_util::sync::{CancellationToken, DropGuard, WaitForCancellationFutureOwned};

use super::LeaseHandle;
use super::scoped::{grace_period_begins, time_until_told_to_stop};
use super::shared::SharedLease;
use crate::error::LossReason;
use crate::sys::mutex::lock;
use crate::sys::runtime::{Runtime, Timer};

impl LeaseHandle {
    /// Returns a token that is cancelled when the lease ends: when it is lost, as [`lost`](Self::lost) tells, and when it is released or
    /// dropped. For work that is spread over tasks. It is cancelled too when the runtime on which the client was connected shuts down.
    ///
    /// It is cancelled earlier, while the lock is still held, when a [`grace_period`](crate::LockRequest::grace_period) begins, the
    /// client [drains](crate::Redlock::drain), or an operator [asks the holder to stop](crate::Redlock::ask_to_stop), as `quorlock break`
    /// does. The operator then waits for the release. In the last two cases, `run` returns what the work returns, so work that stops
    /// early must say so with an error.
    ///
    /// [After a fork](crate::docs::guarantees#after-a-fork), ask for the token in the child: an earlier token may
    /// never be cancelled there.
    pub fn cancellation_token(&self) -> CancellationToken {
        let lease = &self.shared;
        let mut is_new = false;
        let parent = lease.cancellation.get_or_init(|| {
            is_new = true;
            lease.leases.stop.child_token()
        });
        // The task may not have run since the lease has ended.
        if !self.is_held() || lease.expected_loss.initialized() {
            parent.cancel();
        } else if lease.runtime().has_lost_threads() {
            // Also if the token is not new, because its task and its alarm have stayed in the parent.
            set_alarm_in_child(lease);
        } else if is_new {
            cancel_at_end(lease, parent.clone(), lease.runtime());
            resume(lease);
        }
        parent.child_token()
    }
}

/// Lets the second client watch the lease, too, if it has rescued the lease from a runtime that may be stalled (L10).
pub(super) fn resume(lease: &Arc<SharedLease>) {
    if let Some(token) = lease.cancellation.get().filter(|_| lease.clients.has_second()) {
        cancel_at_end(lease, token.clone(), &lease.client().runtime);
    }
}

/// Lets the timer thread cancel the token in a forked child, where no task of the client runs (L12).
#[cold]
fn set_alarm_in_child(lease: &Arc<SharedLease>) {
    if !lease.has_alarm_in_child.get().swap(true, Relaxed) {
        // No task can own the alarm, which needs the lease even after a release. A child leaks its copy of a
        // lease in any case.
        mem::forget((DeadlineAlarm::set(lease), lease.clone()));
    }
}

fn cancel_at_end(lease: &Arc<SharedLease>, token: CancellationToken, runtime: &Runtime) {
    let handle = LeaseHandle {
        shared: lease.clone(),
    };
    // A drop guard, so that the token is also cancelled if the runtime shuts down and drops the task.
    let cancel_on_drop = token.drop_guard();
    let alarm = runtime.may_stall().then(|| DeadlineAlarm::set(lease));
    runtime.spawn_pooled(async move {
        let lease = &handle.shared;
        tokio::select! {
            biased;
            () = lease.ended() => {}
            _ = grace_period_begins(lease) => {}
            () = handle.asked_by_operator() => lease.has_token_stopped_work.store(true, Relaxed),
        }
        drop((cancel_on_drop, alarm));
    });
}

/// Cancels a lease's token from the timer thread, because the work may block the task that would do so (L15),
/// and a forked child may lack that task (L12).
struct DeadlineAlarm {
    lease: Weak<SharedLease>,
    timer: Mutex<Option<Timer>>,
}

/// Weak, because the timer thread owns this waker until the alarm is dropped.
struct Ring(Weak<DeadlineAlarm>);

impl DeadlineAlarm {
    fn set(lease: &Arc<SharedLease>) -> Arc<DeadlineAlarm> {
        let alarm = Arc::new(DeadlineAlarm {
            lease: Arc::downgrade(lease),
            timer: Mutex::new(None),
        });
        alarm.check(lease);
        alarm
    }

    /// Cancels the token if that is due. Otherwise a renewal has moved the deadline, and the alarm is set again.
    fn check(self: &Arc<Self>, lease: &SharedLease) {
        let mut timer = lock(&self.timer);
        let delay = time_until_told_to_stop(lease);
        if delay.is_zero() {
            drop(timer);
            return lease.cancel_token();
        }
        let ring = Waker::from(Arc::new(Ring(Arc::downgrade(self))));
        *timer = Some(lease.runtime().wake_after(delay, &ring));
    }
}

impl Wake for Ring {
    fn wake(self: Arc<Self>) {
        if let Some(alarm) = self.0.upgrade()
            && let Some(lease) = alarm.lease.upgrade()
        {
            // The lease follows the runtime's clock, which a test may have paused.
            let _entered = lease.runtime().enter();
            alarm.check(&lease);
        }
    }
}

impl SharedLease {
    /// Tells the work to stop, without the help of any task.
    fn cancel_token(&self) {
        if let Some(token) = self.cancellation.get() {
            token.cancel();
        }
    }

    /// Ends the lease at the builder's `max_stall` (L16).
    pub(super) fn lose_to_stall(&self) {
        self.lose(LossReason::Stalled);
        self.cancel_token();
    }
}

/// A token that is cancelled with the first of several others, and when this value is dropped.
///
/// The others cancel it through a waker, and not through a task, because the leases may be on different
/// runtimes after a rescue, and one of those may be stalled.
#[derive(Debug)]
pub(super) struct AnyToken {
    pub(super) token: CancellationToken,
    _cancel_on_drop: DropGuard,
    _registrations: Vec<Pin<Box<WaitForCancellationFutureOwned>>>,
}

struct CancelOnWake(CancellationToken);

impl Wake for CancelOnWake {
    fn wake(self: Arc<Self>) {
        self.0.cancel();
    }
}

impl AnyToken {
    pub(super) fn of(parts: Vec<CancellationToken>) -> AnyToken {
        let token = CancellationToken::new();
        let waker = Waker::from(Arc::new(CancelOnWake(token.clone())));
        let mut registrations =
            Vec::from_iter(parts.into_iter().map(|part| Box::pin(part.cancelled_owned())));
        for registration in &mut registrations {
            if registration
                .as_mut()
                .poll(&mut Context::from_waker(&waker))
                .is_ready()
            {
                token.cancel();
            }
        }
        AnyToken {
            _cancel_on_drop: token.clone().drop_guard(),
            token,
            _registrations: registrations,
        }
    }
}
