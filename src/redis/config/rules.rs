//! A client's settings for the rules M, and how they combine with a guard window that the nodes store.

use std::time::Duration;

use crate::protocol::set::restart_guard::{Window, heartbeat_period};

/// With a longer window, a client registers alone and withdraws when it ends. Other clients share one registration per list.
const LONGEST_SHARED: Duration = Duration::from_secs(300);

/// The part that a client takes among the clients of the same nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Participation {
    /// It registers its list of nodes, and takes no locks if another list is in use.
    Full,
    /// It takes no locks, so other clients need not know of it.
    Observer,
    /// It takes locks that no other client can want.
    Alone,
}

impl Participation {
    pub(crate) fn registers(self) -> bool {
        self == Participation::Full
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    /// The guard window, and whether the user has set it.
    pub(crate) window: Duration,
    pub(crate) is_window_set: bool,
    /// The longer of `window` and the manager's TTL.
    pub(crate) longest_ttl: Duration,
    pub(crate) is_guarded: bool,
    pub(crate) accepts_eviction: bool,
    pub(crate) participation: Participation,
}

impl Rules {
    /// Returns the heartbeat period (P). A window that the nodes store takes precedence.
    pub(crate) fn heartbeat_period(&self, stored: Option<Window>) -> Duration {
        heartbeat_period(stored.map_or(self.window, |stored| stored.longest))
    }

    /// Returns how long a lease of this client may live (W).
    pub(crate) fn longest_ttl(&self, stored: Option<Window>) -> Duration {
        stored.map_or(self.longest_ttl, |stored| stored.shortest)
    }

    /// Returns the window that this client's restart guard uses.
    pub(crate) fn window(&self, stored: Option<Window>) -> Duration {
        match stored {
            Some(stored) if self.is_window_set => stored.longest.max(self.window),
            Some(stored) => stored.longest,
            None => self.longest_ttl,
        }
    }

    /// Returns `window`, or `None` if the guard is off.
    pub(crate) fn guard(&self, stored: Option<Window>) -> Option<Duration> {
        self.is_guarded.then(|| self.window(stored))
    }

    /// Returns whether the client has a registration of its own, which it may take back.
    pub(crate) fn registers_alone(&self, stored: Option<Window>) -> bool {
        self.participation.registers() && stored.is_none() && self.longest_ttl > LONGEST_SHARED
    }
}
