//! What a job is promised in a short outage, and the exceptions that `docs/reference/restarts.md` states.

use std::fmt;
use std::time::Duration;

use super::situation::{Outage, Phase, Situation, Transport};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Violation {
    NotStarted,
    LeaseLost,
    NotMarked,
    /// The lock outlived its caller, or expired.
    NotFreed,
    /// A later caller ran the job again, in spite of the mark.
    RanTwice,
    /// The work was done, but the caller reported an error, or did not end.
    CallerFailed,
}

/// What became of the job.
pub(super) struct Outcome {
    pub(super) violations: Vec<Violation>,
    /// From the caller's start to its end.
    pub(super) took: Duration,
    /// The tool's standard error and exit status, or the program's errors.
    pub(super) said: String,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} in {:.1?}", self.violations, self.took)
    }
}

/// Returns the violations that this situation allows, and the reason.
pub(super) fn exception(situation: &Situation) -> Option<(&'static [Violation], &'static str)> {
    match (situation.phase, situation.outage, situation.transport) {
        (Phase::Connecting, Outage::Swallowed | Outage::SwallowedHandshake, Transport::Tls) => Some((
            &[Violation::NotStarted],
            "a first TLS handshake that is swallowed may cost 30 s, because a busy server looks the same",
        )),
        (Phase::CountingAttempt, ..) => Some((
            &[Violation::NotStarted],
            "the count of a job's attempts is never repeated, because the attempt could count twice",
        )),
        _ => None,
    }
}
