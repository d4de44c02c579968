//! The guard window that an operator has stored on the nodes: the longest TTL, and the length of the restart guard (M8).
//!
//! Only the heartbeat writes it. The nodes' tasks and the lock requests read it.

use std::sync::Mutex;

use crate::protocol::set::restart_guard::Window;
use crate::sys::changes::ChangeCount;
use crate::sys::mutex::lock;

#[derive(Default)]
pub(crate) struct StoredWindow {
    values: Mutex<Values>,
    changes: ChangeCount,
}

/// Both values are `None` while no node stores a window. They differ only during a heartbeat.
#[derive(Default)]
struct Values {
    seen: Option<Window>,
    admitted: Option<Window>,
}

impl StoredWindow {
    /// Returns the window that a heartbeat has read last. The heartbeat period follows from it.
    pub(crate) fn seen(&self) -> Option<Window> {
        lock(&self.values).seen
    }

    /// Returns the window that limits the TTL of requests. It changes only after the client has registered under the new window.
    pub(crate) fn admitted(&self) -> Option<Window> {
        lock(&self.values).admitted
    }

    /// Records the window that a heartbeat has read. Returns whether it has changed.
    pub(crate) fn set_seen(&self, window: Option<Window>) -> bool {
        let previous = std::mem::replace(&mut lock(&self.values).seen, window);
        if previous != window {
            self.changes.add();
        }
        previous != window
    }

    /// Applies the window that was seen last to requests. Called at the end of a heartbeat.
    pub(crate) fn admit(&self) {
        let mut values = lock(&self.values);
        values.admitted = values.seen;
    }

    /// Returns a counter that rises whenever [`seen`](Self::seen) changes.
    pub(crate) fn changes(&self) -> &ChangeCount {
        &self.changes
    }
}
