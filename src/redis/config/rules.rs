//! A client's settings for the restart guard, and how they combine with a guard window that the nodes store.
//!
//! The restart guard keeps a node that may have lost its keys from granting locks until all earlier leases have expired
//! (M2). The *guard window* is the longest TTL that this wait allows for.

use std::time::Duration;

use crate::protocol::set::restart_guard::{Window, heartbeat_period};

/// Each client announces its node list in an entry on every node, which lasts as long as its longest TTL. Up to this TTL,
/// clients with the same list share one entry. Above it, a client has its own entry, which it can delete at shutdown, so
/// that the entry does not block clients with other lists for a long time.
const MAX_SHARED_REGISTRATION_WINDOW: Duration = Duration::from_secs(300);

/// Whether a client registers its node list on the nodes, so that clients with conflicting lists detect each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Participation {
    /// The client announces its node list on the nodes, and takes no locks while another client uses different nodes.
    Full,
    /// The client takes no locks, so it does not announce its node list.
    Observer,
    /// The client takes only locks that no other client uses, so it does not announce its node list.
    Alone,
}

impl Participation {
    pub(crate) fn registers(self) -> bool {
        self == Participation::Full
    }
}

/// A client's own settings for the time in which a restarted node grants no locks (restart guard). That time follows from
/// the longest allowed TTL (guard window). The methods take the window that an operator has stored on the nodes, if any.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    /// The longest TTL that this client expects any client to use (guard window).
    pub(crate) window: Duration,
    /// Whether the user has set `window`. If not, a value that is stored on the nodes takes precedence.
    pub(crate) is_window_set: bool,
    /// The longer of `window` and the manager's TTL.
    pub(crate) longest_ttl: Duration,
    /// Whether a restarted node must wait for earlier locks to expire before it grants new ones (restart guard).
    pub(crate) is_guarded: bool,
    pub(crate) accepts_eviction: bool,
    pub(crate) participation: Participation,
}

impl Rules {
    /// Returns the longest allowed time between two heartbeats. It derives from the longest TTL (guard window) that is
    /// stored on the nodes, or else from this client's own setting.
    pub(crate) fn heartbeat_period(&self, stored: Option<Window>) -> Duration {
        heartbeat_period(stored.map_or(self.window, |stored| stored.longest))
    }

    /// Returns the longest TTL that this client may use.
    pub(crate) fn longest_ttl(&self, stored: Option<Window>) -> Duration {
        stored.map_or(self.longest_ttl, |stored| stored.shortest)
    }

    /// Returns the longest TTL that this client waits out before a restarted node may grant it locks (guard window).
    pub(crate) fn window(&self, stored: Option<Window>) -> Duration {
        match stored {
            Some(stored) if self.is_window_set => stored.longest.max(self.window),
            Some(stored) => stored.longest,
            None => self.longest_ttl,
        }
    }

    /// Returns the longest TTL to wait out after a node's restart, or `None` if this client has turned that wait (restart
    /// guard) off.
    pub(crate) fn guard(&self, stored: Option<Window>) -> Option<Duration> {
        self.is_guarded.then(|| self.window(stored))
    }

    /// Returns whether this client announces its node list in an entry of its own, which it can delete at shutdown, instead
    /// of sharing an entry with other clients.
    pub(crate) fn registers_alone(&self, stored: Option<Window>) -> bool {
        self.participation.registers()
            && stored.is_none()
            && self.longest_ttl > MAX_SHARED_REGISTRATION_WINDOW
    }
}
