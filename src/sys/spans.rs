//! The library's `tracing` spans. `docs/reference/logging.md` describes them for users.
//!
//! Each lock has two spans under its caller's span: `acquire`, with its attempts, and `hold`, with its renewals and its release.
//! Background work on a lease belongs to `hold`.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use tracing::field::Empty;
use tracing::span::{Entered, Id};
use tracing::{Value, debug_span, info_span};

use super::metrics::Label;
use super::reports;

/// A `tracing` span that may be dropped while its thread exits. On a thread that [must not wait](reports::may_wait),
/// it never calls the subscriber. That is why clones share one `tracing::Span`, whose own clones call it.
#[derive(Clone)]
pub(crate) struct Span(Option<Arc<tracing::Span>>);

impl Span {
    fn new(create: impl FnOnce() -> tracing::Span) -> Span {
        let span = reports::may_wait().then(create);
        Span(span.filter(|span| !span.is_disabled()).map(Arc::new))
    }

    pub(crate) fn none() -> Span {
        Span(None)
    }

    pub(crate) fn current() -> Span {
        Span::new(tracing::Span::current)
    }

    pub(crate) fn is_disabled(&self) -> bool {
        self.usable().is_none()
    }

    pub(crate) fn enter(&self) -> Option<Entered<'_>> {
        self.usable().map(tracing::Span::enter)
    }

    pub(crate) fn record(&self, field: &str, value: impl Value) -> &Span {
        if let Some(span) = self.usable() {
            span.record(field, value);
        }
        self
    }

    fn id(&self) -> Option<Id> {
        self.usable()?.id()
    }

    fn usable(&self) -> Option<&tracing::Span> {
        self.0.as_deref().filter(|_| reports::may_wait())
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        if let Some(span) = self.0.take().and_then(Arc::into_inner) {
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
    Span::new(
        || info_span!(target: "quorlock::acquire", "acquire", resource, label, outcome = Empty, attempts = Empty, wait_ms = Empty),
    )
}

/// Returns the span of one attempt to acquire a lock, as a child of the current span.
pub(crate) fn attempt() -> Span {
    Span::new(
        || debug_span!(target: "quorlock::acquire", "attempt", outcome = Empty, yes = Empty, no = Empty, faults = Empty),
    )
}

/// Returns the span of a lease, from the grant until the lease ends. `token` is the fencing token. The owner token is left out,
/// because anyone who reads it in a log could delete the lock.
pub(crate) fn hold(caller: &Span, resource: &str, label: Label, token: Option<u64>) -> Span {
    Span::new(|| info_span!(target: "quorlock::lease", parent: caller.id(), "hold", resource, label, token))
}

/// Returns the span of one renewal or manual extension of a lease.
pub(crate) fn renew(hold: &Span) -> Span {
    Span::new(|| debug_span!(target: "quorlock::lease", parent: hold.id(), "renew", outcome = Empty))
}

/// Returns the span of an explicit release, whose result the caller awaits.
pub(crate) fn release(hold: &Span) -> Span {
    Span::new(|| debug_span!(target: "quorlock::lease", parent: hold.id(), "release", outcome = Empty))
}
