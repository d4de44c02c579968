//! The restart guard: a node that may have lost locks does not vote until they have expired (M2).
//!
//! A node may lack a lock after it restarts, joins a node list, or evicts keys. If it granted that lock again, two
//! clients could each have a quorum. So after the last such event, the node grants nothing for the *guard window*,
//! which no TTL exceeds, plus one *heartbeat period*, within which every client notices the event.
//!
//! This file computes when the guard ends. A scripted request carries that time, and the script enforces it. For a plain `SET`, the
//! client checks it before sending, and again against the reply to `TIME`. All times are in microseconds of the node's clock.

use std::time::Duration;

use super::incarnation::Record;

/// The timestamp of an event that has not happened, or that needs no restart guard. It is earlier than any real time, so it has
/// no effect when the latest of several events is taken. The nodes store this value, too.
pub(crate) const NEVER: i64 = 0;
/// The "earliest allowed time" of a request that the node may execute at any time.
const UNRESTRICTED: i64 = 0;
/// The "earliest allowed time" of a request that the node may execute at any time, unless it has evicted keys since the last heartbeat.
/// Like [`UNRESTRICTED`], this time has always passed. The client checks for evictions separately, with [`Guard::evictions`].
const UNLESS_EVICTED: i64 = 1;

/// The longest time that any client may leave between two heartbeats to a node, whatever its settings are.
pub(crate) const MAX_HEARTBEAT_PERIOD: Duration = Duration::from_secs(5);
const MIN_HEARTBEAT_PERIOD: Duration = Duration::from_millis(500);

/// Returns the longest allowed time between two heartbeats to a node: a sixth of the guard window, but between 0.5 s and 5 s.
pub(crate) fn heartbeat_period(window: Duration) -> Duration {
    (window / 6).clamp(MIN_HEARTBEAT_PERIOD, MAX_HEARTBEAT_PERIOD)
}

/// The guard window that is stored on the nodes. It limits TTLs, and sets how long a restarted node must not vote. The
/// two values differ only while an operator is changing the window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "simulation"), allow(unreachable_pub))]
pub struct Window {
    /// The longest lease TTL that clients may use.
    pub(crate) shortest: Duration,
    /// How long a node that may have lost locks must not grant new ones.
    pub(crate) longest: Duration,
}

impl Window {
    /// Returns a window that is as strict as both: it has the lower TTL limit and the longer wait after a restart.
    pub(crate) fn strictest(self, other: Window) -> Window {
        Window {
            shortest: self.shortest.min(other.shortest),
            longest: self.longest.max(other.longest),
        }
    }
}

impl From<Duration> for Window {
    fn from(window: Duration) -> Window {
        Window {
            shortest: window,
            longest: window,
        }
    }
}

/// What the last heartbeat found about locks that a node may lack. Together with the time of the node's last restart, this
/// determines when the restart guard ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Guard {
    pub(crate) heartbeat_period: Duration,
    /// The guard window that is stored on the nodes, if any.
    pub(crate) window: Option<Window>,
    /// When the node joined the client's node list (M8). [`NEVER`] if the node has missed no lock of that list.
    pub(crate) joined: i64,
    /// Whether any client has been ready to take locks with this node list. Until then, the node grants none (M8).
    pub(crate) is_used: bool,
    /// When a heartbeat last found that the node had evicted keys, or [`NEVER`].
    pub(crate) evicted: i64,
    /// The node's `evicted_keys` count at the last heartbeat. The pipeline compares it with the count after
    /// a grant. `None` if that check is not needed.
    pub(crate) evictions: Option<u64>,
    /// Whether the node's memory settings allow it to evict keys.
    pub(crate) may_evict: bool,
}

impl Guard {
    /// The default value, for requests that do not depend on the restart guard.
    pub(crate) const NONE: Guard = Guard {
        heartbeat_period: Duration::ZERO,
        window: None,
        joined: NEVER,
        is_used: false,
        evicted: NEVER,
        evictions: None,
        may_evict: false,
    };

    /// Returns when the node's restart guard started: the last time that the node restarted, joined the node list, or evicted
    /// keys. The node may lack any lock granted before then.
    pub(crate) fn started_at(&self, record: &Record) -> i64 {
        record.began_or_resumed().max(self.joined).max(self.evicted)
    }

    /// Returns the length of the restart guard: the longer of `client_window` and the guard window that the nodes store, plus one heartbeat
    /// period, within which every client notices the loss.
    pub(crate) fn length(&self, client_window: Duration) -> Duration {
        let window = self
            .window
            .map_or(client_window, |stored| stored.longest.max(client_window));
        window.saturating_add(self.heartbeat_period)
    }

    /// Returns the time from which the node may grant locks. `client_window` is the client's guard window, or `None` if the client has
    /// turned off the restart guard.
    pub(crate) fn locks_from(&self, record: &Record, client_window: Option<Duration>) -> i64 {
        match client_window {
            Some(client_window) => after(self.started_at(record), self.length(client_window)),
            None => UNRESTRICTED,
        }
    }

    /// Returns the time from which the node's vote counts for renewals: one heartbeat period after it lost its data or
    /// joined the node list. By then, every client has either noticed that, or stopped counting the node's votes.
    pub(crate) fn renewals_from(&self, record: &Record) -> i64 {
        after(record.began().max(self.joined), self.heartbeat_period)
    }

    /// Returns the time from which the node accepts a repair, which sets a valid lease's key on a node that lacks it.
    ///
    /// A restart with the data on disk, or an eviction, does not change the incarnation (the ID by which clients detect data loss). But the
    /// node may have lost a key that a running acquire still counts as a vote, and a repair could take that key's place. So repairs wait
    /// for one heartbeat period after such an event.
    pub(crate) fn repairs_from(&self, record: &Record) -> i64 {
        let has_restarted = record.began_or_resumed() > record.began();
        let restarted_at = if has_restarted {
            record.began_or_resumed()
        } else {
            NEVER
        };
        let last_loss = restarted_at.max(self.evicted);
        if last_loss != NEVER {
            after(last_loss, self.heartbeat_period)
        } else if self.evictions.is_some() {
            UNLESS_EVICTED
        } else {
            UNRESTRICTED
        }
    }

    /// Returns whether the node's restart guard was started by an eviction, and not by a restart or by joining the node list.
    ///
    /// The first heartbeat on a new server finds all evictions of that server's past. Those are not blamed,
    /// because the node has a guard anyway, and its user needs the advice for a new server.
    pub(crate) fn is_for_eviction(&self, record: &Record) -> bool {
        let first_heartbeat_by = after(record.began_or_resumed(), self.heartbeat_period);
        self.evicted > first_heartbeat_by && self.evicted >= self.joined
    }
}

/// Returns the time `span` after `moment`, both on a node's clock in microseconds. Saturates on overflow.
pub(crate) fn after(moment: i64, span: Duration) -> i64 {
    moment.saturating_add(i64::try_from(span.as_micros()).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000;

    #[test]
    fn guard_starts_at_last_possible_loss() {
        let record = |since: i64, resumed: i64| {
            let text = format!(
                "1 {:032} {:016} {:016} + run -",
                7,
                since * SECOND,
                resumed * SECOND
            );
            text.parse::<Record>().unwrap()
        };
        let seconds = Duration::from_secs;
        let usual = Guard {
            heartbeat_period: seconds(5),
            ..Guard::default()
        };
        let (late, long) = (
            200 * SECOND,
            Some(Window::from(seconds(60)).strictest(seconds(3).into())),
        );
        let joined = Guard {
            joined: late,
            ..usual
        };
        let (evicted, stored) = (
            Guard {
                evicted: late,
                ..usual
            },
            Guard {
                window: long,
                ..usual
            },
        );
        for (case, guard, record, expected) in [
            ("new", usual, record(100, 0), (135, 105)),
            ("restarted", usual, record(200, 100), (235, 105)),
            ("another list", joined, record(100, 0), (235, 205)),
            ("evicted", evicted, record(100, 0), (235, 105)),
            ("a stored window", stored, record(100, 0), (165, 105)),
        ] {
            let locks = guard.locks_from(&record, Some(seconds(30)));
            assert_eq!(
                (locks / SECOND, guard.renewals_from(&record) / SECOND),
                expected,
                "{case}"
            );
            assert_eq!(guard.is_for_eviction(&record), case == "evicted", "{case}");
            let repairs_from = if matches!(case, "restarted" | "evicted") {
                205
            } else {
                0
            };
            assert_eq!(guard.repairs_from(&record) / SECOND, repairs_from, "{case}");
            assert_eq!(guard.locks_from(&record, None), 0);
            assert_eq!(guard.locks_from(&record, Some(Duration::MAX)), i64::MAX);
        }
    }
}
