//! A client's settings for the restart guard, and how they combine with a guard window that the nodes store.
//!
//! The restart guard keeps a node that may have lost its keys from granting locks until all earlier leases have expired
//! (M2). The *guard window* is the longest lease TTL that this wait allows for.

use std::time::Duration;

use crate::node::Advice;
use crate::protocol::set::restart_guard::{Window, heartbeat_period};

/// A client's registration lasts as long as its longest lease TTL. Up to this time, clients with the same list share one registration.
/// Above it, a client has its own registration, which it can delete at shutdown, so that it does not block clients with other
/// lists for a long time.
const MAX_SHARED_REGISTRATION_WINDOW: Duration = Duration::from_secs(300);

/// Whether a client registers its node list on the nodes, so that clients with conflicting lists detect each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Participation {
    /// The client registers, and takes no locks while another client uses different nodes.
    Full,
    /// The client takes no locks, so it does not register.
    Observer,
    /// The client takes only locks that no other client uses, so it does not register.
    Alone,
}

impl Participation {
    pub(crate) fn registers(self) -> bool {
        self == Participation::Full
    }
}

/// A client's own settings for the restart guard. The methods take the guard window that an operator has stored on the nodes, if
/// any.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    /// This client's guard window.
    pub(crate) window: Duration,
    /// Whether the user has set `window`. If not, a value that is stored on the nodes takes precedence.
    pub(crate) is_window_set: bool,
    /// The same as `window`, unless the restart guard is off and the client's default TTL is longer.
    pub(crate) longest_lease_ttl: Duration,
    /// Whether the restart guard is on.
    pub(crate) is_guarded: bool,
    pub(crate) accepts_eviction: bool,
    /// What messages about eviction advise beside changing the server.
    pub(crate) eviction_advice: Option<Advice>,
    pub(crate) participation: Participation,
}

impl Rules {
    /// Returns the heartbeat period. It derives from the guard window that is stored on the nodes, or else from this client's own
    /// setting.
    pub(crate) fn heartbeat_period(&self, stored: Option<Window>) -> Duration {
        heartbeat_period(stored.map_or(self.window, |stored| stored.longest))
    }

    /// Returns the longest lease TTL that this client may use.
    pub(crate) fn longest_lease_ttl(&self, stored: Option<Window>) -> Duration {
        stored.map_or(self.longest_lease_ttl, |stored| stored.shortest)
    }

    /// Returns the guard window that this client applies.
    pub(crate) fn window(&self, stored: Option<Window>) -> Duration {
        match stored {
            Some(stored) if self.is_window_set => stored.longest.max(self.window),
            Some(stored) => stored.longest,
            None => self.longest_lease_ttl,
        }
    }

    /// Returns the guard window, or `None` if this client has turned the restart guard off.
    pub(crate) fn guard(&self, stored: Option<Window>) -> Option<Duration> {
        self.is_guarded.then(|| self.window(stored))
    }

    /// Returns whether this client has the guard on, but depends on the nodes to keep their window (M8).
    pub(crate) fn lacks(&self, stored_window: Duration) -> bool {
        self.is_guarded && self.window < stored_window
    }

    /// Returns whether this client has a registration of its own, which it can delete at shutdown, instead of sharing a
    /// registration with other clients.
    pub(crate) fn registers_alone(&self, stored: Option<Window>) -> bool {
        self.participation.registers()
            && stored.is_none()
            && self.longest_lease_ttl > MAX_SHARED_REGISTRATION_WINDOW
    }
}
