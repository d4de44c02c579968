//! A waiting task's access to its queue.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};
use std::time::Duration;

use tokio::time::Instant;

use super::driver::SharedQueue;
use super::id::QueueId;
use super::queue::{AttemptPlan, Caller, FirstCall, Position, RefusedAttempt};
use super::registry::LocalQueues;
use super::retry::Retry;
use crate::lock::failure::{AttemptFailure, FailureKind, SharedFailure};
use crate::node::Entry;
use crate::node::votes::Votes;
use crate::request::reservation::Reservation;
use crate::sys::fork::Origin;
use crate::sys::mutex::lock;
use crate::sys::timer::{sleep_until, timeout};

/// How often a task outside the client's runtime looks at the queue without being woken.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// For how long a failure describes the lock well enough to be another task's error.
const FAILURE_LIFE: Duration = Duration::from_millis(100);

/// A place in a queue. Dropping it leaves the queue.
pub(crate) struct Ticket {
    shared: Arc<SharedQueue>,
    position: Position,
    within: Duration,
    departure: Departure,
    origin: Origin,
}

/// Why a task leaves its queue.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Departure {
    Served,
    GaveUp,
    Cancelled,
}

/// The signs that a task has waited behind a holder.
#[derive(Default)]
pub(crate) struct HoldersSeen {
    /// The votes of any waiter's attempt that has found the lock held.
    pub(crate) refusal: Option<Votes>,
    /// Whether another task of this client has had the lock.
    pub(crate) was_held_here: bool,
}

impl LocalQueues {
    /// Takes a place by the time at which the acquire began. Also returns the attempt that the task may make at once, if any.
    pub(crate) fn join(&self, id: &QueueId, retry: &Retry) -> (Ticket, Option<AttemptPlan>) {
        let shared = self.get_or_create(id);
        let now = Instant::now();
        let caller = Caller::new(retry, arrival(&shared, retry, now));
        let expects_contention = shared.expects_contention();
        let (position, plan) = shared.note_or_update(
            |first| {
                // The attempt may be parked then, which needs the queue.
                if expects_contention {
                    return None;
                }
                let (position, plan) = first.join(caller, now)?;
                Some((position, Some(plan)))
            },
            |state, now| {
                let position = state.queue.join(caller, now);
                let plan = state.queue.poll(position, Waker::noop(), expects_contention, now);
                (position, plan)
            },
        );
        let ticket = Ticket {
            shared,
            position,
            within: caller.within,
            departure: Departure::Cancelled,
            origin: Origin::default(),
        };
        (ticket, plan)
    }

    /// Returns an attempt that yields to other clients' older entries, for a task that takes no place.
    pub(crate) fn attempt_without_place(&self, id: &QueueId, retry: &Retry) -> AttemptPlan {
        let shared = self.get_or_create(id);
        let arrival = arrival(&shared, retry, Instant::now());
        shared.read(|state| state.queue.attempt_without_entry(arrival))
    }
}

/// Returns the arrival for the acquire's entry, in microseconds of the nodes' time.
fn arrival(shared: &SharedQueue, retry: &Retry, now: Instant) -> u64 {
    let time = shared.services.context.nodes().time_at(now).get();
    let began = time.saturating_sub((now - retry.deadline.started()).as_micros() as u64);
    Entry::arrival(began, retry.head_start)
}

impl Ticket {
    /// Waits until this task may ask the nodes. Returns `None` at `end`. Cancel safe.
    pub(crate) async fn wait_until_due(&self, end: Option<Instant>) -> Option<AttemptPlan> {
        loop {
            // The queue's timer runs on the client's runtime. For a caller from elsewhere, nothing may be driving that runtime (T6).
            let check =
                (!self.shared.services.context.runtime.is_current()).then(|| Instant::now() + CHECK_INTERVAL);
            let until = end.into_iter().chain(check).min();
            let plan = self.attempt_before(until).await;
            if plan.is_some() || until == end {
                return plan;
            }
        }
    }

    async fn attempt_before(&self, end: Option<Instant>) -> Option<AttemptPlan> {
        let mut time_limit = pin!(end.map(|end| sleep_until(&self.shared.services.context.runtime, end)));
        poll_fn(|cx| {
            let plan = self.shared.update(|state, now| {
                if end.is_some_and(|end| end <= now) {
                    return Poll::Ready(None);
                }
                let expects_contention = self.shared.expects_contention();
                match state
                    .queue
                    .poll(self.position, cx.waker(), expects_contention, now)
                {
                    Some(plan) => Poll::Ready(Some(plan)),
                    None => Poll::Pending,
                }
            });
            match time_limit.as_mut().as_pin_mut() {
                Some(time_limit) if plan.is_pending() => time_limit.poll(cx).map(|()| None),
                _ => plan,
            }
        })
        .await
    }

    /// Records a failed attempt of a task that goes on waiting.
    pub(crate) fn refused(&self, failure: &AttemptFailure, refusal: &RefusedAttempt, retry: &Retry) {
        let (delays, inbox) = (retry.delays(fastrand::u32(..)), &self.shared.services.inbox);
        if failure.places.iter().any(Option::is_some) {
            self.shared.open_inbox_and_count_collision(&failure.places);
        }
        self.shared.update(|state, now| {
            state.queue.set_inbox(inbox.state());
            state.queue.refused(self.position, refusal, delays, now);
        });
    }

    /// Leaves the queue with the lock.
    pub(crate) fn served(mut self) {
        self.departure = Departure::Served;
    }

    /// Leaves the queue with an error.
    pub(crate) fn give_up(mut self) {
        self.departure = Departure::GaveUp;
    }

    pub(crate) fn has_other_waiters(&self) -> bool {
        self.shared.read(|state| state.queue.has_several_waiters())
    }

    /// Sets or extends the reservation that this queue's writers share (B7).
    pub(crate) fn reserve(&self, new: impl FnOnce() -> Reservation) {
        let known = self.shared.read(|state| state.reservation.clone());
        let candidate = known.unwrap_or_else(|| Arc::new(Mutex::new(new())));
        let reservation = self
            .shared
            .update(|state, _| state.reservation.get_or_insert(candidate.clone()).clone());
        lock(&reservation).renew();
    }

    /// Makes a failure available to the other waiters.
    pub(crate) fn share(&self, failure: &AttemptFailure, retry: &Retry) {
        self.shared.update(|state, at| {
            let latest = match failure.kind {
                FailureKind::Shed => &mut state.failure_for_timed_out,
                _ => &mut state.failure,
            };
            *latest = Some(Arc::new(SharedFailure {
                at,
                failure: failure.clone(),
                unreachable_since: retry.out_of_reach_since(),
            }));
        });
    }

    /// Tells the other tasks whose time is up that this task's final attempt has won. They would otherwise take the lock one after the
    /// other, long after their limits. `held` is what their attempts would show.
    pub(crate) fn share_win(&self, held: AttemptFailure) {
        self.shared.update(|state, at| {
            if state.queue.is_held_here(at) {
                state.failure_for_timed_out = Some(Arc::new(SharedFailure {
                    at,
                    failure: held,
                    unreachable_since: None,
                }));
            }
        });
    }

    /// Returns the latest failure of any waiter, if it happened at `since` or later.
    pub(crate) fn failure_since(&self, since: Instant) -> Option<Arc<SharedFailure>> {
        self.shared
            .read(|state| state.failure.clone().filter(|shared| shared.at >= since))
    }

    /// Returns what the queue knows of the holders that a task has waited for since it `started`.
    pub(crate) fn holders_since(&self, started: Instant) -> HoldersSeen {
        self.shared.read(|state| {
            let mut seen = HoldersSeen {
                refusal: None,
                was_held_here: state.queue.is_held_here(Instant::now()) || state.last_served >= Some(started),
            };
            if let Some(shared) = &state.failure
                && shared.failure.kind == FailureKind::Held
            {
                let votes = shared.failure_now().votes;
                let is_outdated = state.queue.has_heard_of_release_since(shared.at)
                    || votes.longest_remaining() == Some(Duration::ZERO);
                seen.refusal = (shared.at >= started || !is_outdated).then_some(votes);
            }
            seen
        })
    }

    /// Ends the wait at its time limit. Waits up to `limit` for another task's final attempt, so that tasks
    /// which time out together share one attempt (W1). Returns the failure to report if another task's
    /// attempt has just failed, or has taken the lock. `None` if this task must make a final attempt.
    pub(crate) async fn time_out(&self, retry: &Retry, limit: Duration) -> Option<Arc<SharedFailure>> {
        let is_head = self.shared.update(|state, _| state.queue.time_out(self.position));
        // The head's time is used to the very end (W4).
        let max_age = if is_head { Duration::ZERO } else { FAILURE_LIFE };
        let end = retry.deadline.limit()?;
        let is_current =
            |shared: &Arc<SharedFailure>| shared.at + max_age >= end && !shared.failure.is_inconclusive();
        let outcome = poll_fn(|cx| {
            self.shared.update(|state, _| {
                let since_limit = state
                    .failure_for_timed_out
                    .clone()
                    .filter(|shared| shared.at >= end);
                let failure = state.failure.clone().filter(is_current).or(since_limit);
                if failure.is_some() || state.queue.poll_final_attempt(self.position, cx.waker()) {
                    return Poll::Ready(failure);
                }
                Poll::Pending
            })
        });
        timeout(&self.shared.services.context.runtime, limit, outcome)
            .await
            .flatten()
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        // The place in the nodes' queue is the parent's, and so is the connection (L12).
        if self.departure == Departure::Cancelled && self.origin.is_inherited() {
            return;
        }
        let is_served = self.departure == Departure::Served;
        let note = |first: &mut FirstCall| if is_served { first.served() } else { None };
        self.shared.note_or_update(note, |state, now| {
            match self.departure {
                Departure::Served => (state.failure, state.last_served) = (None, Some(now)),
                Departure::Cancelled => state
                    .queue
                    .patience
                    .cancelled(self.position.since, self.within, now),
                Departure::GaveUp => {}
            }
            state.queue.leave(self.position, is_served, now);
        });
    }
}
