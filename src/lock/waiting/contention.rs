//! Whether a client often meets other clients, on any lock (W10).

use std::sync::atomic::{AtomicU8, Ordering::Relaxed};

/// A client that has met others expects them until it has released this many locks without meeting any.
const REMEMBERED_RELEASES: u8 = 16;

/// The number of releases that are left.
#[derive(Default)]
pub(super) struct Contention(AtomicU8);

impl Contention {
    pub(super) fn met_others(&self) {
        self.0.store(REMEMBERED_RELEASES, Relaxed);
    }

    pub(super) fn is_usual(&self) -> bool {
        self.0.load(Relaxed) > 0
    }

    /// Counts a release. Returns whether others are expected to wait for it.
    pub(super) fn count_release(&self) -> bool {
        self.0
            .fetch_update(Relaxed, Relaxed, |left| left.checked_sub(1))
            .is_ok()
    }
}
