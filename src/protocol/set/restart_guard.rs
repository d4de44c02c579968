//! From when a node's votes count (M2). Moments are in microseconds of the node's clock.

use std::time::Duration;

use super::incarnation::Record;

/// No client has a longer heartbeat period, whatever its window is.
pub(crate) const LONGEST_PERIOD: Duration = Duration::from_secs(5);
const SHORTEST_PERIOD: Duration = Duration::from_millis(500);

/// Returns the heartbeat period (P): the longest time between two heartbeats. It is well within the guard window.
pub(crate) fn heartbeat_period(window: Duration) -> Duration {
    (window / 6).clamp(SHORTEST_PERIOD, LONGEST_PERIOD)
}

/// The guard window that nodes store. Its two numbers differ only while it is being changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "simulation"), allow(unreachable_pub))]
pub struct Window {
    /// No TTL is longer.
    pub(crate) shortest: Duration,
    /// The guard lasts this long.
    pub(crate) longest: Duration,
}

impl Window {
    /// Returns the shorter TTL limit and the longer guard of the two.
    pub(crate) fn and(self, other: Window) -> Window {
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

/// What a heartbeat has found about one node. The guard follows from this and the node's record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Guard {
    pub(crate) heartbeat_period: Duration,
    pub(crate) window: Option<Window>,
    /// When the incarnation joined the client's list, and whether clients have used that list (M8).
    pub(crate) joined: i64,
    pub(crate) is_used: bool,
    /// When the node was last found to have evicted keys.
    pub(crate) evicted: i64,
    /// The node's count of evicted keys at that moment. `None` if grants need not compare it.
    pub(crate) evictions: Option<u64>,
    pub(crate) may_evict: bool,
}

impl Guard {
    /// Returns the last moment before which the node may have missed or lost a lock.
    pub(crate) fn since(&self, record: &Record) -> i64 {
        record.began_or_resumed().max(self.joined).max(self.evicted)
    }

    /// Returns for how long a node is left out, for a client with this window of its own.
    pub(crate) fn length(&self, own: Duration) -> Duration {
        let window = self.window.map_or(own, |stored| stored.longest.max(own));
        window.saturating_add(self.heartbeat_period)
    }

    /// Returns the first moment at which the node gives a lock. `own` is `None` if the client's guard is off.
    pub(crate) fn locks_from(&self, record: &Record, own: Option<Duration>) -> i64 {
        own.map_or(0, |own| after(self.since(record), self.length(own)))
    }

    /// Returns the first moment at which the node's confirmation of a renewal counts.
    pub(crate) fn renewals_from(&self, record: &Record) -> i64 {
        after(record.began().max(self.joined), self.heartbeat_period)
    }

    /// Returns the first moment at which the node takes a heal. Until then, an attempt may count a vote that the node has lost under the
    /// same id. At least 1 if the heal must compare the evictions: the script skips that for 0.
    pub(crate) fn heals_from(&self, record: &Record) -> i64 {
        let resumed = Some(record.began_or_resumed()).filter(|resumed| *resumed > record.began());
        match resumed.unwrap_or(0).max(self.evicted) {
            0 => self.evictions.is_some().into(),
            lost => after(lost, self.heartbeat_period),
        }
    }

    /// Returns whether the guard counts from an eviction.
    pub(crate) fn is_for_eviction(&self, record: &Record) -> bool {
        self.evicted > record.began_or_resumed() && self.evicted >= self.joined
    }
}

pub(crate) fn after(moment: i64, span: Duration) -> i64 {
    moment.saturating_add(i64::try_from(span.as_micros()).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000;

    #[test]
    fn the_guard_counts_from_the_last_event_and_renewals_from_the_id() {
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
            Some(Window::from(seconds(60)).and(seconds(3).into())),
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
            let heals = if matches!(case, "restarted" | "evicted") {
                205
            } else {
                0
            };
            assert_eq!(guard.heals_from(&record) / SECOND, heals, "{case}");
            assert_eq!(guard.locks_from(&record, None), 0);
            assert_eq!(guard.locks_from(&record, Some(Duration::MAX)), i64::MAX);
        }
    }
}
