//! The library's `tracing` spans. `docs/reference/logging.md` describes them for users.
//!
//! Each lock has two spans under its caller's span: `acquire`, with its attempts, and `hold`, with its renewals and its release.
//! Background work on a lease belongs to `hold`.

use tracing::field::Empty;
use tracing::{Span, debug_span, info_span};

use super::metrics::Label;

/// Returns the span of an acquire, from the call until it succeeds or fails.
///
/// `lock_all` has one `acquire`, and an `attempt` and a `hold` for each resource. A nested lease has no spans. Metrics count
/// alike.
pub(crate) fn acquire(resource: &str, label: Label) -> Span {
    info_span!(target: "quorlock::acquire", "acquire", resource, label, outcome = Empty, attempts = Empty, wait_ms = Empty)
}

/// Returns the span of one attempt to acquire a lock, as a child of the current span.
pub(crate) fn attempt() -> Span {
    debug_span!(target: "quorlock::acquire", "attempt", outcome = Empty, yes = Empty, no = Empty, faults = Empty)
}

/// Returns the span of a lease, from the grant until the lease ends. `token` is the fencing token. The owner token is left out,
/// because anyone who reads it in a log could delete the lock.
pub(crate) fn hold(caller: &Span, resource: &str, label: Label, token: Option<u64>) -> Span {
    info_span!(target: "quorlock::lease", parent: caller, "hold", resource, label, token)
}

/// Returns the span of one renewal or manual extension of a lease.
pub(crate) fn renew(hold: &Span) -> Span {
    debug_span!(target: "quorlock::lease", parent: hold, "renew", outcome = Empty)
}

/// Returns the span of an explicit release, whose result the caller awaits.
pub(crate) fn release(hold: &Span) -> Span {
    debug_span!(target: "quorlock::lease", parent: hold, "release", outcome = Empty)
}
