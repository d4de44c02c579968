//! Which attempts make the nodes drop the entries of dead clients (W12).

use std::mem::replace;
use std::time::Duration;

use tokio::time::Instant;

/// A waiter that polls asks much more often than clients die.
const TIME_BETWEEN_SWEEPS: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Sweeps {
    /// Whether the head has asked before, and has seen no handover since.
    is_lock_quiet: bool,
    not_before: Option<Instant>,
}

impl Sweeps {
    /// Records a wake-up or a grant. The next attempt is part of a handover, which must not pay for a sweep.
    pub(super) fn saw_handover(&mut self) {
        self.is_lock_quiet = false;
    }

    /// Records the start of an attempt. Returns whether that attempt sweeps.
    pub(super) fn attempt_began(&mut self, enqueues: bool, now: Instant) -> bool {
        let was_quiet = replace(&mut self.is_lock_quiet, true);
        let sweeps = enqueues && was_quiet && self.not_before.is_none_or(|at| at <= now);
        if sweeps {
            self.not_before = Some(now + TIME_BETWEEN_SWEEPS);
        }
        sweeps
    }
}
