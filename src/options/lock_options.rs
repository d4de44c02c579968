//! The options of a lock request as the user sets them, and their validation into [`LockSettings`].

use std::sync::Arc;
use std::time::Duration;

use super::error::ConfigError;
use super::guard_window::DEFAULT_GUARD_WINDOW;
use super::limits::{
    MAX_HEAD_START, MAX_NOTE_BYTES, MAX_RETENTION, MAX_TTL, MIN_RETENTION, MIN_TTL, RETENTION_IN_TTLS,
};
use super::lock_settings::LockSettings;
use super::ttls::{LeaseLimit, Purpose, TtlRequest, Ttls, ttls};
use crate::protocol::backoff::Backoff;
use crate::protocol::group::{Kind, MAX_PERMITS};
use crate::protocol::set::restart_guard::Window;
use crate::protocol::ttl::{is_tight, ttl_for_hold, whole_seconds};
use crate::protocol::validity::{Drift, default_request_timeout, validity};
use crate::sys::metrics::Label;

const DEFAULT_RETENTION: Duration = Duration::from_hours(24);
const DEFAULT_TTL: Duration = DEFAULT_GUARD_WINDOW;

/// How long an acquire keeps trying.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// Makes a single attempt.
    Try,
    /// Retries until the lock is acquired, or this time has passed.
    Within(Duration),
    /// Retries for as long as a quorum of nodes is reachable.
    Forever,
}

/// The unvalidated options of one request, or a client's defaults for its requests.
#[derive(Clone, Debug)]
pub(crate) struct LockOptions {
    /// The client's TTL. `None` means [`DEFAULT_TTL`], or the guard window if that is shorter.
    pub(crate) default_ttl: Option<Duration>,
    /// The request's own TTL, which replaces `default_ttl`.
    pub(crate) ttl: Option<Duration>,
    pub(crate) purpose: Purpose,
    /// How long the caller expects to hold the lock. A TTL is derived from it, and replaces `ttl`.
    pub(crate) expected_hold: Option<Duration>,
    /// The TTL derived from recent hold times. It replaces `ttl`, unless `expected_hold` yields a longer TTL.
    pub(crate) learned_ttl: Option<Duration>,
    /// Whether the TTL is computed before each acquire from how long this client has recently held the lock. The result goes into
    /// `learned_ttl`.
    pub(crate) uses_history: bool,
    /// The timeout of each request to a node. `None` means [`default_request_timeout`]. Users set it with `node_budget`.
    pub(crate) request_timeout: Option<Duration>,
    pub(crate) drift: Drift,
    pub(crate) wait: Wait,
    /// Subtracted from a waiter's arrival time, which moves the waiter forward in the queue (W11).
    pub(crate) head_start: Duration,
    /// Never empty.
    pub(crate) note: Option<Arc<str>>,
    pub(crate) watchdog: bool,
    pub(crate) max_hold: Option<Duration>,
    pub(crate) min_hold: Duration,
    pub(crate) grace_period: Duration,
    pub(crate) is_shared: bool,
    pub(crate) overtakes: bool,
    /// The semaphore's number of permits. `None` for a lock.
    pub(crate) permits: Option<usize>,
    pub(crate) fencing: bool,
    pub(crate) retention: Option<Duration>,
    pub(crate) restart_guard: bool,
    /// The user's guard window. `None` means the value stored on the nodes, or else [`DEFAULT_GUARD_WINDOW`].
    pub(crate) guard_window: Option<Duration>,
    /// The longest lease TTL while the nodes store no guard window.
    pub(crate) own_longest_lease_ttl: Duration,
    /// The guard window that the nodes store (M8).
    pub(crate) stored_window: Option<Duration>,
    pub(crate) backoff: Backoff,
    /// Whether the client is an observer. An observer does not register its node list on the nodes, so other clients could not detect a
    /// conflict with their own lists. It must therefore not hold locks.
    pub(crate) only_observes: bool,
    /// The label for metrics and log events.
    pub(crate) label: Label,
}

impl Default for LockOptions {
    fn default() -> Self {
        LockOptions {
            default_ttl: None,
            ttl: None,
            purpose: Purpose::NewLease,
            expected_hold: None,
            learned_ttl: None,
            uses_history: false,
            request_timeout: None,
            drift: Drift::default(),
            wait: Wait::Within(Duration::from_secs(10)),
            head_start: Duration::ZERO,
            note: None,
            watchdog: true,
            max_hold: None,
            min_hold: Duration::ZERO,
            grace_period: Duration::ZERO,
            is_shared: false,
            overtakes: false,
            permits: None,
            fencing: true,
            retention: None,
            restart_guard: true,
            guard_window: None,
            own_longest_lease_ttl: MAX_TTL,
            stored_window: None,
            backoff: Backoff::default(),
            only_observes: false,
            label: None,
        }
    }
}

impl LockOptions {
    /// Returns these options as a client's defaults. With the restart guard on, only the guard window limits a
    /// lease, because other clients wait no longer than that for a restarted node (M2). With the guard off, a lease
    /// may also have a longer default TTL.
    pub(crate) fn into_client_defaults(self) -> LockOptions {
        let least = if self.restart_guard { MIN_TTL } else { self.ttl() };
        LockOptions {
            own_longest_lease_ttl: self.own_window().max(least),
            ..self
        }
    }

    /// Applies the guard window that the nodes store, if there is one. It limits every lease, even one with a longer default TTL.
    #[inline]
    pub(crate) fn under(mut self, stored: Option<Window>) -> LockOptions {
        self.stored_window = stored.map(|stored| stored.shortest);
        self
    }

    pub(crate) fn with_purpose(self, purpose: Purpose) -> LockOptions {
        LockOptions { purpose, ..self }
    }

    fn lease_limit(&self) -> LeaseLimit {
        LeaseLimit {
            own: self.own_longest_lease_ttl,
            stored: self.stored_window,
            has_restart_guard: self.restart_guard,
        }
    }

    /// Returns the longest TTL that a lease on these nodes may have, also a lease that another client has acquired.
    pub(crate) fn longest_lease_ttl(&self) -> Duration {
        self.lease_limit().longest_lease_ttl()
    }

    fn ttls(&self, ttl: Duration) -> Result<Ttls, ConfigError> {
        let request = TtlRequest {
            ttl,
            is_default: self.ttl.is_none(),
            watchdog: self.watchdog,
            max_hold: self.max_hold,
        };
        ttls(request, self.lease_limit(), self.purpose)
    }

    /// Returns the lease TTL that a client with these defaults gets on nodes with this stored window, or the
    /// window if that refuses the TTL.
    #[cfg(feature = "_tool")]
    pub(crate) fn lease_ttl_under(self, stored_window: Option<Duration>) -> Duration {
        let options = LockOptions {
            stored_window,
            ..self.into_client_defaults()
        };
        let ttls = options.ttls(options.ttl());
        ttls.map_or(options.longest_lease_ttl(), |ttls| ttls.lease)
    }

    /// Returns the guard window configured on this client, ignoring its default TTL and any window stored on the nodes.
    pub(crate) fn own_window(&self) -> Duration {
        self.guard_window.unwrap_or(DEFAULT_GUARD_WINDOW)
    }

    /// Returns the length of the restart guard. `None` if the guard is off.
    pub(crate) fn guard(&self) -> Option<Duration> {
        let window = self
            .longest_lease_ttl()
            .max(self.guard_window.unwrap_or_default());
        self.restart_guard.then_some(window)
    }

    /// Returns the TTL before validation. A TTL derived from hold times is clamped to what the other options allow.
    fn ttl(&self) -> Duration {
        if let Some(advised) = self.expected_hold.map(ttl_for_hold).max(self.learned_ttl) {
            let least = self
                .min_hold
                .max(self.grace_period.saturating_mul(2))
                .max(self.request_timeout.unwrap_or_default().saturating_mul(2));
            let longest_for_retention = self.retention.unwrap_or(Duration::MAX) / RETENTION_IN_TTLS;
            return advised
                .max(whole_seconds(least))
                .min(self.longest_lease_ttl())
                .min(longest_for_retention);
        }
        match self.ttl.or(self.default_ttl) {
            Some(ttl) => ttl,
            None => DEFAULT_TTL
                .min(self.own_window())
                .min(self.longest_lease_ttl())
                .max(MIN_TTL),
        }
    }

    /// Validates the options, and computes the settings for an acquire.
    pub(crate) fn settings(&self) -> Result<LockSettings, ConfigError> {
        let ttl = self.ttl();
        if !(MIN_TTL..=MAX_TTL).contains(&ttl) {
            return Err(ConfigError::Ttl { ttl });
        }
        if self.own_window() > MAX_TTL {
            return Err(ConfigError::GuardWindow {
                window: self.own_window(),
            });
        }
        let ttls = self.ttls(ttl)?;
        let requested_ttl = (ttls.lease < ttl).then_some(ttl);
        let ttl = ttls.lease;
        if let Some(hold) = self.expected_hold.filter(|hold| is_tight(*hold, ttl)) {
            return Err(ConfigError::ExpectedHold { hold, ttl });
        }
        // Redis TTLs are whole milliseconds. Round down before computing the validity, so that the lease cannot outlast
        // its keys.
        let ttl = Duration::from_millis(ttl.as_millis() as u64);
        let validity = validity(ttl, self.drift).ok_or_else(|| ConfigError::NoValidity {
            ttl,
            drift: self.drift.over(ttl),
        })?;
        let request_timeout = self.request_timeout.unwrap_or(default_request_timeout(ttl));
        if self.max_hold.is_some_and(|limit| limit.is_zero()) {
            return Err(ConfigError::MaxHold);
        }
        if let Some(note) = self.note.as_ref().filter(|note| note.len() > MAX_NOTE_BYTES) {
            return Err(ConfigError::LongNote { bytes: note.len() });
        }
        if self.head_start > MAX_HEAD_START {
            return Err(ConfigError::HeadStart {
                head_start: self.head_start,
            });
        }
        let settings = LockSettings {
            lease_ttl: ttl,
            key_ttl: if ttls.key > ttls.lease { ttls.key } else { ttl },
            requested_ttl,
            own_longest_lease_ttl: self.own_longest_lease_ttl.max(ttl),
            drift: self.drift,
            validity,
            request_timeout,
            is_timeout_chosen: self.request_timeout.is_some(),
            watchdog: self.watchdog,
            max_hold: self.max_hold,
            min_hold: self.min_hold,
            grace_period: self.grace_period,
            kind: self.kind()?,
            overtakes: self.overtakes,
            fencing: self.fencing,
            retention: self.retention(ttl)?,
            counts_in_table: self.retention.is_none(),
            held_from: Some(Duration::ZERO),
            guard: self.guard(),
            label: self.label,
            location: None,
        };
        if request_timeout >= ttl {
            settings.check_full_ttl("a long node_budget")?;
        }
        if request_timeout.is_zero() || request_timeout >= ttl {
            return Err(ConfigError::NodeBudget {
                budget: request_timeout,
                ttl,
            });
        }
        settings.check_min_hold(self.min_hold)?;
        if self.grace_period.is_zero() {
            return Ok(settings);
        }
        // The grace period must not begin while renewals succeed. A renewal is sent after a third of the TTL, and a tenth of the validity
        // that is then left is kept for its round trip.
        let left_at_renewal = if self.watchdog {
            validity.saturating_sub(ttl / 3)
        } else {
            validity
        };
        let longest = (settings.cap_at_max_hold(ttl) / 2).min(left_at_renewal * 9 / 10);
        let grace_period = self.grace_period;
        if grace_period > longest {
            if self.max_hold.is_none_or(|limit| grace_period <= limit / 2) {
                settings.check_full_ttl("a long grace_period")?;
            }
            return Err(ConfigError::GracePeriod {
                grace_period,
                longest,
            });
        }
        Ok(settings)
    }

    /// Validates another TTL for a lease, with the drift and the retention of the lease's `settings`, under
    /// the guard window that the nodes store now (E9). `age` is the time since the acquire.
    pub(crate) fn lengthened(
        settings: &LockSettings,
        age: Duration,
        ttl: Duration,
        stored: Option<Window>,
    ) -> Result<LockSettings, ConfigError> {
        let mut options = LockOptions {
            ttl: Some(ttl),
            purpose: Purpose::ExistingLease,
            restart_guard: settings.guard.is_some(),
            own_longest_lease_ttl: settings.own_longest_lease_ttl,
            ..LockOptions::default()
        }
        .under(stored);
        if ttl > options.longest_lease_ttl()
            && settings.requested_ttl.is_some_and(|requested| ttl <= requested)
        {
            // The lease cannot get this TTL, but an ordinary renewal may give it to the keys.
            if ttl <= settings.key_ttl_at(age) {
                return Ok(*settings);
            }
            if settings
                .max_hold
                .is_some_and(|limit| limit.saturating_sub(age) < ttl)
            {
                return Err(ConfigError::TtlBeyondMaxHold { ttl });
            }
        }
        // A shorter TTL is never sent, so it need not suit the lease's other settings.
        if ttl > settings.lease_ttl {
            options.drift = settings.drift;
            options.request_timeout = settings.is_timeout_chosen.then_some(settings.request_timeout);
            options.retention =
                (!settings.counts_in_table).then(|| settings.retention.unwrap_or(Duration::MAX));
        }
        let wanted = options.settings()?;
        Ok(if ttl > settings.lease_ttl {
            wanted
        } else {
            *settings
        })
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

#[cfg(test)]
mod tests {
    use super::*;

    const FIVE_MINUTES: Duration = Duration::from_secs(300);

    fn settings(change: impl FnOnce(&mut LockOptions)) -> Result<LockSettings, ConfigError> {
        let mut options = LockOptions::default();
        change(&mut options);
        options
            .into_client_defaults()
            .with_purpose(Purpose::NoLease)
            .settings()
    }

    #[test]
    fn default_settings() {
        let settings = settings(|_| ()).unwrap();
        assert_eq!(settings.lease_ttl, Duration::from_secs(30));
        assert_eq!(settings.request_timeout, Duration::from_secs(3));
        assert_eq!(settings.validity, Duration::from_millis(30_000 - 300 - 2));
        assert!(settings.watchdog && settings.fencing);
    }

    #[test]
    fn accepted_ttl_leaves_validity() {
        for millis in 0..2_000 {
            match settings(|o| o.default_ttl = Some(Duration::from_millis(millis))) {
                Ok(settings) => {
                    assert!(!settings.validity.is_zero() && settings.validity < settings.lease_ttl)
                }
                Err(error) => assert!(matches!(error, ConfigError::Ttl { .. }), "{millis}: {error}"),
            }
        }
        let (nano, too_long) = (Duration::from_nanos(1), MAX_TTL + Duration::from_millis(1));
        for ttl in [Duration::ZERO, nano, MIN_TTL - nano, too_long, Duration::MAX] {
            let error = settings(|o| o.default_ttl = Some(ttl)).unwrap_err();
            assert_eq!(error, ConfigError::Ttl { ttl });
            assert!(error.to_string().contains(&format!("{ttl:?}")), "{error}");
        }
        let no_validity = settings(|o| o.drift = Drift::from_ppm(2_000_000, Duration::ZERO)).unwrap_err();
        assert_eq!(
            no_validity.to_string(),
            "a TTL of 30s leaves no validity, because the drift is 60s: use a longer TTL, or less drift"
        );
    }

    #[test]
    fn ttl_rounds_down_to_milliseconds() {
        let settings = settings(|o| o.default_ttl = Some(Duration::from_micros(50_900))).unwrap();
        assert_eq!(settings.lease_ttl, Duration::from_millis(50));
    }

    #[test]
    fn only_the_window_sets_the_guard() {
        let second = Duration::from_secs(1);
        for (window, ttl) in [(None, None), (Some(second), None), (None, Some(FIVE_MINUTES))] {
            let settings = settings(|o| (o.guard_window, o.default_ttl) = (window, ttl)).unwrap();
            let window = window.unwrap_or(DEFAULT_GUARD_WINDOW);
            // Connecting accepts the long TTL.
            assert_eq!(
                (settings.lease_ttl, settings.guard),
                (ttl.unwrap_or(window), Some(window))
            );
        }
    }

    fn client_with_ttl_of_five_minutes(change: impl FnOnce(&mut LockOptions)) -> LockOptions {
        let mut options = LockOptions {
            default_ttl: Some(FIVE_MINUTES),
            ..LockOptions::default()
        };
        change(&mut options);
        options.into_client_defaults()
    }

    #[test]
    fn new_lease_fits_into_the_window_whatever_the_default_ttl() {
        let acquire = |change| client_with_ttl_of_five_minutes(change).settings();
        let (ttl, window) = (FIVE_MINUTES, DEFAULT_GUARD_WINDOW);
        let beyond = |ttl, lacks_watchdog| ConfigError::TtlBeyondGuard {
            ttl,
            window,
            lacks_watchdog,
            has_restart_guard: true,
        };
        let changes: [fn(&mut LockOptions); 8] = [
            |_| (),
            |o| o.learned_ttl = Some(FIVE_MINUTES),
            |o| o.watchdog = false,
            |o| o.guard_window = Some(FIVE_MINUTES),
            |o| o.restart_guard = false,
            |o| o.min_hold = FIVE_MINUTES / 5,
            |o| o.grace_period = FIVE_MINUTES / 5,
            |o| o.request_timeout = Some(FIVE_MINUTES / 5),
        ];
        let [renewed, learned, fixed, with_window, unguarded, relying @ ..] = changes.map(acquire);
        let renewed = renewed.unwrap();
        assert_eq!((renewed.lease_ttl, renewed.guard), (window, Some(window)));
        assert_eq!(
            LockOptions::lengthened(&renewed, Duration::ZERO, 2 * ttl, None).unwrap_err(),
            beyond(2 * ttl, false)
        );
        assert_eq!(learned.unwrap().lease_ttl, window);
        assert_eq!(fixed.unwrap_err(), beyond(ttl, true));
        assert_eq!(
            (with_window.unwrap().lease_ttl, unguarded.unwrap().lease_ttl),
            (ttl, ttl)
        );
        for outcome in relying {
            assert!(
                matches!(outcome, Err(ConfigError::ShortenedTtl { .. })),
                "{outcome:?}"
            );
        }
    }

    #[test]
    fn unguarded_lease_may_be_lengthened_up_to_the_default_ttl() {
        let client = client_with_ttl_of_five_minutes(|o| o.restart_guard = false);
        let lease = client.settings().unwrap();
        assert_eq!((lease.lease_ttl, lease.requested_ttl), (FIVE_MINUTES, None));
        assert!(LockOptions::lengthened(&lease, Duration::ZERO, FIVE_MINUTES, None).is_ok());
        assert!(LockOptions::lengthened(&lease, Duration::ZERO, 2 * FIVE_MINUTES, None).is_err());
    }

    #[test]
    fn timeout_and_hold_bounds() {
        for budget in [Duration::ZERO, Duration::from_secs(30), Duration::MAX] {
            let error = settings(|o| o.request_timeout = Some(budget)).unwrap_err();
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
    fn retention_bounds() {
        let least = Duration::from_secs(300);
        for seconds in [0, 299, 3_650 * 24 * 3_600 + 1] {
            let retention = Duration::from_secs(seconds);
            let error = settings(|o| o.retention = Some(retention)).unwrap_err();
            assert_eq!(error, ConfigError::Retention { retention, least });
        }
    }
}
