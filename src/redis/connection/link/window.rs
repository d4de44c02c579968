//! The guard window that an operator has stored on the nodes: the longest lease TTL that clients may use, and so the time for
//! which a restarted node must grant no locks (M8).
//!
//! Only the heartbeat writes it. The nodes' tasks and the lock requests read it.

use std::sync::Mutex;

use crate::protocol::set::restart_guard::Window;
use crate::sys::changes::ChangeCount;
use crate::sys::mutex::lock;

/// The guard window, as last read and as applied to requests. Both are `None` while no node stores one. They differ only during a
/// heartbeat.
#[derive(Default)]
pub(crate) struct StoredWindow {
    seen: Mutex<Option<Window>>,
    applied: Mutex<Option<Window>>,
    changes: ChangeCount,
}

impl StoredWindow {
    /// Returns the guard window that a heartbeat has last read from the nodes. The time between heartbeats follows from it.
    pub(crate) fn seen(&self) -> Option<Window> {
        *lock(&self.seen)
    }

    /// Returns the guard window that applies to requests. It changes only at the end of a heartbeat, after the client has renewed
    /// its registrations with a lifetime that suits the new window.
    pub(crate) fn applied(&self) -> Option<Window> {
        *lock(&self.applied)
    }

    /// Records the guard window that a heartbeat has read from the nodes. Returns whether it has changed.
    pub(crate) fn set_seen(&self, window: Option<Window>) -> bool {
        let previous = std::mem::replace(&mut *lock(&self.seen), window);
        if previous != window {
            self.changes.add();
        }
        previous != window
    }

    /// Applies the guard window that was read last to requests. Called at the end of a heartbeat.
    pub(crate) fn apply(&self) {
        *lock(&self.applied) = self.seen();
    }

    /// Returns a counter that rises whenever [`seen`](Self::seen) changes.
    pub(crate) fn changes(&self) -> &ChangeCount {
        &self.changes
    }
}
