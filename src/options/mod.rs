//! All settings, and the checks of their bounds.

mod error;
mod limits;
mod suffixes;

use std::panic::Location;
use std::sync::Arc;
use std::time::Duration;

pub use crate::protocol::backoff::Backoff;
use crate::protocol::group::Kind;
pub use crate::protocol::group::{MAX_PERMITS, MAX_READERS};
use crate::protocol::set::restart_guard::Window;
use crate::protocol::ttl::{is_tight, ttl_for_hold, whole_seconds};
pub use crate::protocol::validity::Drift;
use crate::protocol::validity::validity;
use crate::sys::metrics::Label;
pub use error::ConfigError;
pub use limits::*;
pub(crate) use suffixes::*;

const DEFAULT_RETENTION: Duration = Duration::from_secs(24 * 3_600);
const DEFAULT_TTL: Duration = Duration::from_secs(30);
/// How long nodes that have restarted give no locks, unless the TTL is longer (R2).
pub(crate) const DEFAULT_GUARD_WINDOW: Duration = DEFAULT_TTL;

/// How long an acquire keeps trying.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// One attempt.
    Try,
    /// Attempts until one wins, or this time has passed.
    Within(Duration),
    /// Attempts for as long as a quorum of nodes answers.
    Forever,
}

/// The options of one request, or a manager's defaults.
#[derive(Clone, Debug)]
pub(crate) struct LockOptions {
    /// `None`: [`DEFAULT_TTL`], or the guard window if that is shorter.
    pub(crate) ttl: Option<Duration>,
    /// Whether `ttl` gives way to the guard window, if the lease is renewed. A manager's default TTL and a handle's do not.
    pub(crate) may_shorten_ttl: bool,
    /// `expected_hold` and `learned_ttl` each give a TTL. The longer one replaces `ttl`, within the bounds of the other options.
    pub(crate) expected_hold: Option<Duration>,
    pub(crate) learned_ttl: Option<Duration>,
    pub(crate) uses_history: bool,
    pub(crate) node_budget: Option<Duration>,
    pub(crate) drift: Drift,
    pub(crate) wait: Wait,
    pub(crate) watchdog: bool,
    pub(crate) max_hold: Option<Duration>,
    pub(crate) min_hold: Duration,
    pub(crate) is_shared: bool,
    pub(crate) overtakes: bool,
    /// The limit of a semaphore.
    pub(crate) permits: Option<usize>,
    pub(crate) fencing: bool,
    pub(crate) retention: Option<Duration>,
    pub(crate) restart_guard: bool,
    /// `None`: the one that the nodes store, or else [`DEFAULT_GUARD_WINDOW`].
    pub(crate) guard_window: Option<Duration>,
    /// The longest TTL of a lock. Nodes that may have forgotten locks are left out for that long (W).
    pub(crate) longest_ttl: Duration,
    /// Whether `longest_ttl` is the window that the nodes store (M8).
    pub(crate) is_window_stored: bool,
    pub(crate) backoff: Backoff,
    /// Whether the manager holds no locks, because its list of nodes is not registered.
    pub(crate) only_observes: bool,
    /// The label of metrics and of the log.
    pub(crate) label: Label,
    /// The place in the source where the request was made.
    pub(crate) location: Option<&'static Location<'static>>,
}

impl Default for LockOptions {
    fn default() -> Self {
        LockOptions {
            ttl: None,
            may_shorten_ttl: false,
            expected_hold: None,
            learned_ttl: None,
            uses_history: false,
            node_budget: None,
            drift: Drift::default(),
            wait: Wait::Within(Duration::from_secs(10)),
            watchdog: true,
            max_hold: None,
            min_hold: Duration::ZERO,
            is_shared: false,
            overtakes: false,
            permits: None,
            fencing: true,
            retention: None,
            restart_guard: true,
            guard_window: None,
            longest_ttl: MAX_TTL,
            is_window_stored: false,
            backoff: Backoff::default(),
            only_observes: false,
            label: None,
            location: None,
        }
    }
}

/// Checked [`LockOptions`], and the values that follow from them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LockSettings {
    /// The TTL that is set on the nodes, in whole milliseconds.
    pub(crate) ttl: Duration,
    /// The longer TTL that the request asked for, if the guard window has shortened it.
    pub(crate) requested_ttl: Option<Duration>,
    /// TTL less drift: `deadline = t0 + validity` (A5).
    pub(crate) validity: Duration,
    /// The time that a node has to answer (A3).
    pub(crate) node_budget: Duration,
    pub(crate) watchdog: bool,
    pub(crate) max_hold: Option<Duration>,
    /// How long the lock stays held from `t0` on, also if it is released earlier (L4).
    pub(crate) min_hold: Duration,
    pub(crate) kind: Kind,
    /// Whether a reader passes reservations (B7).
    pub(crate) overtakes: bool,
    pub(crate) fencing: bool,
    /// How long a counter lives after a grant, in whole milliseconds; `None`: for ever (F5).
    pub(crate) retention: Option<Duration>,
    /// How long a node that may have forgotten locks gives none (R2). `None`: the restart guard is off.
    pub(crate) guard: Option<Duration>,
    /// How long after `t0` the caller's hold began. `None` if no hold is recorded: the lease is provisional, unused or detached.
    pub(crate) held_from: Option<Duration>,
    pub(crate) label: Label,
    /// The place in the source where the request was made.
    pub(crate) location: Option<&'static Location<'static>>,
}

impl LockSettings {
    /// Returns the settings of a lease whose `lock_all` is not complete yet (C5).
    pub(crate) fn provisional(self) -> LockSettings {
        LockSettings {
            held_from: None,
            watchdog: false,
            max_hold: None,
            min_hold: Duration::ZERO,
            ..self
        }
    }

    /// Fails if the TTL was shortened. `relying` names what would rely on the longer one.
    pub(crate) fn check_full_ttl(&self, relying: &'static str) -> Result<(), ConfigError> {
        match self.requested_ttl {
            Some(ttl) => Err(ConfigError::ShortenedTtl {
                ttl,
                window: self.ttl,
                relying,
            }),
            None => Ok(()),
        }
    }

    /// Fails if the keys would expire before the end of this minimum hold.
    pub(crate) fn check_min_hold(&self, min_hold: Duration) -> Result<(), ConfigError> {
        if min_hold <= self.ttl {
            return Ok(());
        }
        self.check_full_ttl("a min_hold beyond the window")?;
        Err(ConfigError::MinHold {
            min_hold,
            ttl: self.ttl,
        })
    }

    /// Returns how long after `t0` a lease ends if it is not renewed.
    pub(crate) fn first_validity(&self) -> Duration {
        self.cap_at_max_hold(self.validity)
    }

    /// Returns the time, or `max_hold` if that is shorter (E5).
    pub(crate) fn cap_at_max_hold(&self, time: Duration) -> Duration {
        self.max_hold.map_or(time, |limit| time.min(limit))
    }
}

impl LockOptions {
    /// Returns these options as a manager's defaults. A default TTL beyond the guard window widens the window for all requests, because
    /// the manager's other locks may live that long.
    pub(crate) fn of_manager(self) -> LockOptions {
        LockOptions {
            longest_ttl: self.own_window().max(self.ttl()),
            ..self
        }
    }

    /// Applies the window that the nodes store, if any. No default TTL widens a stored window.
    pub(crate) fn under(self, stored: Option<Window>) -> LockOptions {
        LockOptions {
            longest_ttl: stored.map_or(self.longest_ttl, |stored| stored.shortest),
            is_window_stored: stored.is_some(),
            ..self
        }
    }

    /// Returns the client's own guard window, not widened.
    pub(crate) fn own_window(&self) -> Duration {
        self.guard_window.unwrap_or(DEFAULT_GUARD_WINDOW)
    }

    /// Returns for how long nodes that may have forgotten locks are left out. `None`: not at all.
    pub(crate) fn guard(&self) -> Option<Duration> {
        let window = self.longest_ttl.max(self.guard_window.unwrap_or_default());
        self.restart_guard.then_some(window)
    }

    fn ttl(&self) -> Duration {
        if let Some(advised) = self.expected_hold.map(ttl_for_hold).max(self.learned_ttl) {
            let least = self
                .min_hold
                .max(self.node_budget.unwrap_or_default().saturating_mul(2));
            let retained = self.retention.unwrap_or(Duration::MAX) / RETENTION_IN_TTLS;
            return advised
                .max(whole_seconds(least))
                .min(self.longest_ttl)
                .min(retained);
        }
        let shorter = || {
            DEFAULT_TTL
                .min(self.own_window())
                .min(self.longest_ttl)
                .max(MIN_TTL)
        };
        self.ttl.unwrap_or_else(shorter)
    }

    pub(crate) fn settings(&self) -> Result<LockSettings, ConfigError> {
        let mut ttl = self.ttl();
        if !(MIN_TTL..=MAX_TTL).contains(&ttl) {
            return Err(ConfigError::Ttl { ttl });
        }
        if self.own_window() > MAX_TTL {
            return Err(ConfigError::GuardWindow {
                window: self.own_window(),
            });
        }
        let mut requested_ttl = None;
        if ttl > self.longest_ttl && self.may_shorten_ttl && self.watchdog {
            requested_ttl = Some(ttl);
            ttl = self.longest_ttl;
        }
        if ttl > self.longest_ttl {
            let window = self.longest_ttl;
            return Err(match self.is_window_stored {
                true => ConfigError::TtlBeyondSet { ttl, window },
                false => ConfigError::TtlBeyondGuard { ttl, window },
            });
        }
        if let Some(hold) = self.expected_hold.filter(|hold| is_tight(*hold, ttl)) {
            return Err(ConfigError::ExpectedHold { hold, ttl });
        }
        // Redis counts in milliseconds. Rounding down keeps the deadline on the safe side.
        let ttl = Duration::from_millis(ttl.as_millis() as u64);
        let validity = validity(ttl, self.drift).ok_or_else(|| ConfigError::NoValidity {
            ttl,
            drift: self.drift.over(ttl),
        })?;
        let node_budget = self.node_budget.unwrap_or(ttl / 10);
        if node_budget.is_zero() || node_budget >= ttl {
            return Err(ConfigError::NodeBudget {
                budget: node_budget,
                ttl,
            });
        }
        if self.max_hold.is_some_and(|limit| limit.is_zero()) {
            return Err(ConfigError::MaxHold);
        }
        let settings = LockSettings {
            ttl,
            requested_ttl,
            validity,
            node_budget,
            watchdog: self.watchdog,
            max_hold: self.max_hold,
            min_hold: self.min_hold,
            kind: self.kind()?,
            overtakes: self.overtakes,
            fencing: self.fencing,
            retention: self.retention(ttl)?,
            held_from: Some(Duration::ZERO),
            guard: self.guard(),
            label: self.label,
            location: self.location,
        };
        settings.check_min_hold(self.min_hold)?;
        Ok(settings)
    }

    fn kind(&self) -> Result<Kind, ConfigError> {
        match (self.permits, self.is_shared) {
            (None, false) => Ok(Kind::Exclusive),
            (None, true) => Ok(Kind::Reader),
            (Some(permits @ 1..=MAX_PERMITS), false) => Ok(Kind::Permit(permits as u16)),
            (Some(permits), false) => Err(ConfigError::Permits { permits }),
            (Some(_), true) => Err(ConfigError::SharedPermit),
        }
    }

    fn retention(&self, ttl: Duration) -> Result<Option<Duration>, ConfigError> {
        let least = MIN_RETENTION.max(ttl * RETENTION_IN_TTLS);
        let retention = self.retention.unwrap_or(DEFAULT_RETENTION.max(least));
        if retention == Duration::MAX {
            return Ok(None);
        }
        if retention < least || retention > MAX_RETENTION {
            return Err(ConfigError::Retention { retention, least });
        }
        Ok(Some(Duration::from_millis(retention.as_millis() as u64)))
    }
}

/// Returns the key of a resource: prefix and name, both checked.
pub(crate) fn key(prefix: &str, resource: &str) -> Result<Arc<str>, ConfigError> {
    if resource.is_empty() {
        return Err(ConfigError::EmptyResource);
    }
    if resource.len() > MAX_RESOURCE_BYTES {
        return Err(ConfigError::LongResource {
            bytes: resource.len(),
        });
    }
    let key: Arc<str> = [prefix, resource].concat().into();
    match RESERVED.into_iter().find(|suffix| key.ends_with(suffix)) {
        Some(suffix) => Err(ConfigError::ReservedName { key, suffix }),
        None => Ok(key),
    }
}

pub(crate) fn check_prefix(prefix: &str) -> Result<(), ConfigError> {
    if prefix.len() > MAX_PREFIX_BYTES {
        return Err(ConfigError::LongPrefix { bytes: prefix.len() });
    }
    Ok(())
}

/// Checks the number of nodes, and that each address occurs once.
pub(crate) fn check_addresses(addresses: &[Arc<str>]) -> Result<(), ConfigError> {
    check_count(addresses.len())?;
    let twice = addresses
        .iter()
        .enumerate()
        .find(|(at, name)| addresses[..*at].contains(name));
    twice.map_or(Ok(()), |(_, name)| {
        Err(ConfigError::DuplicateNode { name: name.clone() })
    })
}

pub(crate) fn check_count(nodes: usize) -> Result<(), ConfigError> {
    match nodes {
        0 => Err(ConfigError::NoNodes),
        1..=MAX_NODES => Ok(()),
        _ => Err(ConfigError::TooManyNodes { nodes }),
    }
}

/// Returns whether the key has a reserved end, and so is not a lock.
pub(crate) fn is_reserved(key: &str) -> bool {
    RESERVED.iter().any(|suffix| key.ends_with(suffix))
}

/// Returns a pattern that matches this text only.
pub(crate) fn literal(text: &str) -> String {
    let special = |character: char| matches!(character, '*' | '?' | '[' | ']' | '\\');
    let escaped = |character| special(character).then_some('\\').into_iter().chain([character]);
    text.chars().flat_map(escaped).collect()
}

pub(crate) fn check_name(name: Option<&str>) -> Result<(), ConfigError> {
    match name.map_or(0, str::len) {
        bytes if bytes > MAX_NAME_BYTES => Err(ConfigError::LongName { bytes }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_match_themselves_only() {
        assert_eq!(literal("app[1]*:"), "app\\[1\\]\\*:");
    }

    fn settings(change: impl FnOnce(&mut LockOptions)) -> Result<LockSettings, ConfigError> {
        let mut options = LockOptions::default();
        change(&mut options);
        options.of_manager().settings()
    }

    #[test]
    fn defaults_follow_the_specification() {
        let settings = settings(|_| ()).unwrap();
        assert_eq!(settings.ttl, Duration::from_secs(30));
        assert_eq!(settings.node_budget, Duration::from_secs(3));
        assert_eq!(settings.validity, Duration::from_millis(30_000 - 300 - 2));
        assert!(settings.watchdog && settings.fencing);
    }

    #[test]
    fn every_ttl_is_either_refused_or_leaves_validity() {
        for millis in 0..2_000 {
            match settings(|o| o.ttl = Some(Duration::from_millis(millis))) {
                Ok(settings) => assert!(!settings.validity.is_zero() && settings.validity < settings.ttl),
                Err(error) => assert!(matches!(error, ConfigError::Ttl { .. }), "{millis}: {error}"),
            }
        }
        let (nano, too_long) = (Duration::from_nanos(1), MAX_TTL + Duration::from_millis(1));
        for ttl in [Duration::ZERO, nano, MIN_TTL - nano, too_long, Duration::MAX] {
            let error = settings(|o| o.ttl = Some(ttl)).unwrap_err();
            assert_eq!(error, ConfigError::Ttl { ttl });
            assert!(error.to_string().contains(&format!("{ttl:?}")), "{error}");
        }
        let eaten = settings(|o| o.drift = Drift::from_ppm(2_000_000, Duration::ZERO)).unwrap_err();
        assert_eq!(
            eaten.to_string(),
            "a TTL of 30s leaves no validity, because the drift is 60s: use a longer TTL, or less drift"
        );
    }

    #[test]
    fn fractions_of_a_millisecond_are_rounded_down_like_the_node_sees_them() {
        let settings = settings(|o| o.ttl = Some(Duration::from_micros(50_900))).unwrap();
        assert_eq!(settings.ttl, Duration::from_millis(50));
    }

    #[test]
    fn no_ttl_is_longer_than_the_guard_window_and_a_managers_own_makes_that_longer() {
        let (second, minute) = (Duration::from_secs(1), Duration::from_secs(60));
        let with = |manager: LockOptions, ttl| {
            LockOptions {
                ttl: Some(ttl),
                ..manager
            }
            .settings()
        };
        let manager = LockOptions::default().of_manager();
        assert!(with(manager.clone(), DEFAULT_GUARD_WINDOW).is_ok());
        let refused = ConfigError::TtlBeyondGuard {
            ttl: minute,
            window: DEFAULT_GUARD_WINDOW,
        };
        assert_eq!(with(manager, minute).unwrap_err(), refused);
        let options = LockOptions {
            ttl: Some(minute),
            ..LockOptions::default()
        };
        let manager = options.of_manager();
        for ttl in [minute, second] {
            assert_eq!(with(manager.clone(), ttl).unwrap().guard, Some(minute));
        }
        let options = LockOptions {
            guard_window: Some(second),
            ..LockOptions::default()
        };
        let settings = options.of_manager().settings().unwrap();
        assert_eq!((settings.ttl, settings.guard), (second, Some(second)));
        assert!(with(manager, minute + second).is_err());
    }

    #[test]
    fn budgets_and_holds_are_checked() {
        for budget in [Duration::ZERO, Duration::from_secs(30), Duration::MAX] {
            let error = settings(|o| o.node_budget = Some(budget)).unwrap_err();
            let ttl = Duration::from_secs(30);
            assert_eq!(error, ConfigError::NodeBudget { budget, ttl });
            assert!(error.to_string().contains(&format!("{budget:?}")), "{error}");
        }
        assert_eq!(
            settings(|o| o.max_hold = Some(Duration::ZERO)).unwrap_err(),
            ConfigError::MaxHold
        );
        let ttl = Duration::from_secs(30);
        assert_eq!(settings(|o| o.min_hold = ttl).unwrap().min_hold, ttl);
        let min_hold = ttl + Duration::from_nanos(1);
        assert_eq!(
            settings(|o| o.min_hold = min_hold).unwrap_err(),
            ConfigError::MinHold { min_hold, ttl }
        );
    }

    #[test]
    fn retentions_are_checked() {
        let least = Duration::from_secs(300);
        for seconds in [0, 299, 3_650 * 24 * 3_600 + 1] {
            let retention = Duration::from_secs(seconds);
            let error = settings(|o| o.retention = Some(retention)).unwrap_err();
            assert_eq!(error, ConfigError::Retention { retention, least });
        }
    }

    #[test]
    fn names_of_any_script_up_to_the_limit() {
        assert_eq!(
            &*key("quorlock:", "Rechnung/ä 料金\n\0").unwrap(),
            "quorlock:Rechnung/ä 料金\n\0"
        );
        assert_eq!(key("", "").unwrap_err(), ConfigError::EmptyResource);
        assert!(key("p", &"x".repeat(MAX_RESOURCE_BYTES)).is_ok());
        let long = key("p", &"é".repeat(MAX_RESOURCE_BYTES / 2 + 1)).unwrap_err();
        assert_eq!(
            long,
            ConfigError::LongResource {
                bytes: MAX_RESOURCE_BYTES + 2
            }
        );
        assert!(
            long.to_string().contains("1026") && long.to_string().contains("1024"),
            "{long}"
        );
        let reserved = key("quorlock:", "job#fence").unwrap_err();
        assert!(matches!(reserved, ConfigError::ReservedName { .. }));
        assert!(reserved.to_string().contains("#fence"), "{reserved}");
        assert!(check_prefix(&"x".repeat(MAX_PREFIX_BYTES + 1)).is_err());
    }
}
