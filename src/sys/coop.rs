//! Makes calls that return without waiting spend tokio's cooperative budget (T14).
//!
//! Tokio cannot preempt a task. A loop that repeats such a call would otherwise keep its thread for ever, and starve the tasks that could
//! end the call's failure, such as a reconnect.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::task::coop::poll_proceed;

/// Awaits `call`. If it is ready at its first poll, spends a unit of the task's budget, and yields if none is left.
///
/// Tokio's own `cooperative` checks the budget before the first poll, which would delay a request.
pub(crate) fn cooperative<F: Future>(call: F) -> Cooperative<F> {
    cooperative_if(|_| true, call)
}

/// As [`cooperative`], but only for outcomes that `may_yield`. A caller that is cancelled during the yield loses the outcome.
pub(crate) fn cooperative_if<F: Future>(may_yield: fn(&F::Output) -> bool, call: F) -> Cooperative<F> {
    Cooperative {
        call,
        may_yield,
        has_waited: false,
        outcome: None,
    }
}

pin_project_lite::pin_project! {
    pub(crate) struct Cooperative<F: Future> {
        #[pin]
        call: F,
        may_yield: fn(&F::Output) -> bool,
        has_waited: bool,
        // The call's outcome, during the yield.
        outcome: Option<F::Output>,
    }
}

impl<F: Future> Future for Cooperative<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        if this.outcome.is_none() {
            match this.call.poll(cx) {
                Poll::Ready(outcome) if !*this.has_waited && (this.may_yield)(&outcome) => {
                    *this.outcome = Some(outcome);
                }
                polled => {
                    *this.has_waited = true;
                    return polled;
                }
            }
        }
        ready!(poll_proceed(cx)).made_progress();
        this.outcome.take().map_or(Poll::Pending, Poll::Ready)
    }
}
