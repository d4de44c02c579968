//! A waiting task's access to its queue.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use tokio::time::Instant;

use super::driver::{SharedQueue, State};
use super::queue::{Attempt, Position};
use super::registry::{QueueId, Queues};
use super::retry::Retry;
use crate::lock::failure::{AttemptFailure, SharedFailure};
use crate::node::OwnerToken;
use crate::sys::timer::{sleep_until, timeout};

/// How often a task outside the client's runtime looks at the queue without being woken.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A place in a queue. Dropping it leaves the queue.
pub(crate) struct Ticket {
    shared: Arc<SharedQueue>,
    position: Position,
    is_served: bool,
}

impl Queues {
    /// Takes a place by the time at which the acquire began. Also returns the attempt that the task may make at once, if any.
    pub(crate) fn join(&self, id: &QueueId, retry: &Retry) -> (Ticket, Option<Attempt>) {
        let shared = self.get_or_create(id);
        let delays = retry.delays(0);
        let (position, attempt) = shared.update(|state, now| {
            let position = state.queue.join(retry.started(), delays, now);
            (position, state.queue.poll(position, Waker::noop(), now))
        });
        let ticket = Ticket {
            shared,
            position,
            is_served: false,
        };
        (ticket, attempt)
    }
}

impl Ticket {
    /// Waits until this task may ask the nodes. Returns `None` at `end`. Cancel safe.
    pub(crate) async fn next_attempt(&self, end: Option<Instant>) -> Option<Attempt> {
        loop {
            // The queue's timer runs on the client's runtime. For a caller from elsewhere, nothing may be driving that runtime (T6).
            let check = (!self.shared.context.runtime.is_current()).then(|| Instant::now() + CHECK_INTERVAL);
            let until = end.into_iter().chain(check).min();
            let attempt = self.attempt_before(until).await;
            if attempt.is_some() || until == end {
                return attempt;
            }
        }
    }

    async fn attempt_before(&self, end: Option<Instant>) -> Option<Attempt> {
        let mut time_limit = pin!(end.map(|end| sleep_until(&self.shared.context.runtime, end)));
        poll_fn(|cx| {
            let attempt = self.shared.update(|state, now| {
                if end.is_some_and(|end| end <= now) {
                    return Poll::Ready(None);
                }
                match state.queue.poll(self.position, cx.waker(), now) {
                    Some(attempt) => Poll::Ready(Some(attempt)),
                    None => Poll::Pending,
                }
            });
            match time_limit.as_mut().as_pin_mut() {
                Some(time_limit) if attempt.is_pending() => time_limit.poll(cx).map(|()| None),
                _ => attempt,
            }
        })
        .await
    }

    /// Returns the owner whose relayed release this task's attempt follows, and may overtake (W6).
    pub(crate) fn relayed_release(&self, attempt: Attempt) -> Option<OwnerToken> {
        match attempt {
            Attempt::Claim(_) => self.shared.read(|state| state.queue.relayed_release()),
            Attempt::Poll | Attempt::Follow => None,
        }
    }

    /// Records a failed attempt. The queue's next poll follows `retry`'s back-off, or follows at once if this task `gives_up`.
    pub(crate) fn refused(&self, failure: &AttemptFailure, retry: &Retry, gives_up: bool) {
        let mut delays = retry.delays(fastrand::u32(..));
        if gives_up {
            delays.backoff = Duration::ZERO;
        }
        self.shared
            .update(|state, now| state.queue.refused(self.position, failure, delays, now));
    }

    /// Leaves the queue with the lock.
    pub(crate) fn served(mut self) {
        self.is_served = true;
    }

    /// Makes a failure available to the other waiters.
    pub(crate) fn share(&self, failure: &AttemptFailure, retry: &Retry) {
        self.shared.update(|state, at| {
            state.failure = Some(Arc::new(SharedFailure {
                at,
                failure: failure.clone(),
                unreachable_since: retry.out_of_reach_since(),
            }));
        });
    }

    /// Returns the latest failure of any waiter, if it happened at `since` or later.
    pub(crate) fn failure_since(&self, since: Instant) -> Option<Arc<SharedFailure>> {
        self.shared
            .read(|state| state.failure.clone().filter(|shared| shared.at >= since))
    }

    /// Ends the wait at its time limit. Returns another attempt's failure to report, or `None` if this task must make a final attempt.
    /// Waits up to `limit` for the final attempt of another task.
    pub(crate) async fn time_out(&self, retry: &Retry, limit: Duration) -> Option<Arc<SharedFailure>> {
        let is_next = self.shared.update(|state, _| state.queue.time_out(self.position));
        let outcome = poll_fn(|cx| {
            self.shared.update(|state, now| {
                let failure = reusable_failure(state, retry, is_next, now);
                if failure.is_some() || state.queue.poll_final_attempt(self.position, cx.waker()) {
                    return Poll::Ready(failure);
                }
                Poll::Pending
            })
        });
        timeout(&self.shared.context.runtime, limit, outcome)
            .await
            .flatten()
    }
}

/// Returns the failure that makes a final attempt unnecessary. The waiter that is next needs one from the very end of its time
/// (W4). For any other waiter, a failure during its wait is enough, or any refusal while this process holds the lock.
fn reusable_failure(state: &State, retry: &Retry, is_next: bool, now: Instant) -> Option<Arc<SharedFailure>> {
    let shared = state.failure.clone()?;
    let is_reusable = if is_next {
        retry.end().is_some_and(|end| shared.at >= end)
    } else {
        shared.at >= retry.started() || shared.failure.is_held() && state.queue.is_full(now)
    };
    is_reusable.then_some(shared)
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.shared.update(|state, now| {
            if self.is_served {
                // The grant shows that an outage is over.
                state.failure.take_if(|shared| !shared.failure.quorum_reachable());
            }
            state.queue.leave(self.position, self.is_served, now);
        });
    }
}
