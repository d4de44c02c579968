//! The library's `tracing` spans. `docs/reference/logging.md` describes them for users.
//!
//! Each lock has two spans under its caller's span: `acquire`, with its attempts, and `hold`, with its renewals and its release.
//! Background work on a lease belongs to `hold`.

use std::mem;
use std::ops::Deref;
use std::pin::Pin;
use std::task::{Context, Poll};

use tracing::field::Empty;
use tracing::{debug_span, info_span};

use super::metrics::Label;
use super::reports;

/// A `tracing` span that may be dropped while its thread exits.
#[derive(Clone)]
pub(crate) struct Span(tracing::Span);

impl Span {
    pub(crate) fn none() -> Span {
        Span(tracing::Span::none())
    }

    pub(crate) fn current() -> Span {
        Span(tracing::Span::current())
    }
}

impl Deref for Span {
    type Target = tracing::Span;

    fn deref(&self) -> &tracing::Span {
        &self.0
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        if !self.0.is_disabled() {
            let span = mem::replace(&mut self.0, tracing::Span::none());
            reports::safely(move || drop(span));
        }
    }
}

/// Replaces `tracing::Instrument`, whose future also enters its span when it is dropped.
pub(crate) trait Instrument: Future + Sized {
    /// Enters `span` for each poll.
    fn instrument(self, span: Span) -> Instrumented<Self> {
        Instrumented { future: self, span }
    }
}

impl<F: Future> Instrument for F {}

pin_project_lite::pin_project! {
    pub(crate) struct Instrumented<F> {
        #[pin]
        future: F,
        span: Span,
    }
}

impl<F: Future> Future for Instrumented<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        let _entered = this.span.enter();
        this.future.poll(cx)
    }
}

/// Returns the span of an acquire, from the call until it succeeds or fails.
///
/// `lock_all` has one `acquire`, and an `attempt` and a `hold` for each resource. A nested lease has no spans. Metrics count
/// alike.
pub(crate) fn acquire(resource: &str, label: Label) -> Span {
    Span(
        info_span!(target: "quorlock::acquire", "acquire", resource, label, outcome = Empty, attempts = Empty, wait_ms = Empty),
    )
}

/// Returns the span of one attempt to acquire a lock, as a child of the current span.
pub(crate) fn attempt() -> Span {
    Span(
        debug_span!(target: "quorlock::acquire", "attempt", outcome = Empty, yes = Empty, no = Empty, faults = Empty),
    )
}

/// Returns the span of a lease, from the grant until the lease ends. `token` is the fencing token. The owner token is left out,
/// because anyone who reads it in a log could delete the lock.
pub(crate) fn hold(caller: &Span, resource: &str, label: Label, token: Option<u64>) -> Span {
    Span(info_span!(target: "quorlock::lease", parent: &caller.0, "hold", resource, label, token))
}

/// Returns the span of one renewal or manual extension of a lease.
pub(crate) fn renew(hold: &Span) -> Span {
    Span(debug_span!(target: "quorlock::lease", parent: &hold.0, "renew", outcome = Empty))
}

/// Returns the span of an explicit release, whose result the caller awaits.
pub(crate) fn release(hold: &Span) -> Span {
    Span(debug_span!(target: "quorlock::lease", parent: &hold.0, "release", outcome = Empty))
}
