//! Decides a request's two TTLs: for how long a lease is trusted, and for how long the nodes keep its keys (E11).

use std::time::Duration;

use super::error::ConfigError;

/// What a caller does with the TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Acquires a lease, whose keys get the requested TTL.
    NewLease,
    /// Acquires a lease, whose keys get the lease TTL. The tool kills its command when the lease is lost, so
    /// longer keys would only block the next run.
    #[cfg_attr(not(feature = "_tool"), allow(dead_code))]
    NewLeaseWithShortKeys,
    /// Attaches or lengthens a lease. The caller relies on the whole TTL, so the TTL is never shortened.
    ExistingLease,
    /// Connects, observes or releases. The TTL only sets timeouts, so the guard window does not refuse it.
    NoLease,
}

/// The options that decide the TTLs.
#[derive(Clone, Copy, Debug)]
pub(super) struct TtlRequest {
    pub(super) ttl: Duration,
    /// Whether `ttl` is the client's default, as opposed to a setting of this request.
    pub(super) is_default: bool,
    pub(super) watchdog: bool,
    pub(super) max_hold: Option<Duration>,
}

/// The guard windows that limit a lease. Other clients wait no longer than that for a restarted node (M2).
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaseLimit {
    /// The limit by the client's own settings.
    pub(super) own: Duration,
    /// The window that the nodes store, which replaces `own` (M8).
    pub(super) stored: Option<Duration>,
    pub(super) has_restart_guard: bool,
}

impl LeaseLimit {
    pub(super) fn longest_lease_ttl(self) -> Duration {
        self.stored.unwrap_or(self.own)
    }

    fn refusal(self, ttl: Duration, lacks_watchdog: bool) -> ConfigError {
        let has_restart_guard = self.has_restart_guard;
        match self.stored {
            Some(window) => ConfigError::TtlBeyondSet {
                ttl,
                window,
                lacks_watchdog,
                has_restart_guard,
            },
            None => ConfigError::TtlBeyondGuard {
                ttl,
                window: self.own,
                lacks_watchdog,
                has_restart_guard,
            },
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ttls {
    pub(super) lease: Duration,
    /// At least `lease`.
    pub(super) key: Duration,
}

/// Returns the two TTLs, or refuses a TTL above the guard window that cannot be shortened.
pub(super) fn ttls(request: TtlRequest, limit: LeaseLimit, purpose: Purpose) -> Result<Ttls, ConfigError> {
    let (ttl, window) = (request.ttl, limit.longest_lease_ttl());
    let as_requested = Ttls { lease: ttl, key: ttl };
    if ttl <= window {
        return Ok(as_requested);
    }
    let may_shorten = match purpose {
        // Without the guard, a client's default TTL is its own window. Only a stored window can be shorter,
        // and that contradiction is an error.
        Purpose::NewLease | Purpose::NewLeaseWithShortKeys => !request.is_default || limit.has_restart_guard,
        Purpose::ExistingLease => false,
        Purpose::NoLease => !request.is_default,
    };
    // Only renewals let a shortened lease last for as long as its caller expects.
    if !(may_shorten && request.watchdog) {
        return match purpose {
            Purpose::NoLease => Ok(as_requested),
            _ => Err(limit.refusal(ttl, may_shorten)),
        };
    }
    let key = match purpose {
        Purpose::NewLeaseWithShortKeys => window,
        // The maximum hold applies here already, because a multi-lock lengthens its keys before it has that
        // limit (C6).
        _ => ttl.min(request.max_hold.unwrap_or(Duration::MAX)).max(window),
    };
    Ok(Ttls { lease: window, key })
}

#[cfg(test)]
mod tests {
    use super::Purpose::{ExistingLease, NewLease, NewLeaseWithShortKeys, NoLease};
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Changes a renewed request of 300 s under an own window of 30 s. Returns the lease TTL and the key TTL.
    fn seconds(purpose: Purpose, change: fn(&mut TtlRequest, &mut LeaseLimit)) -> Option<(u64, u64)> {
        let mut request = TtlRequest {
            ttl: 300 * SECOND,
            is_default: false,
            watchdog: true,
            max_hold: None,
        };
        let mut limit = LeaseLimit {
            own: 30 * SECOND,
            stored: None,
            has_restart_guard: true,
        };
        change(&mut request, &mut limit);
        let ttls = ttls(request, limit, purpose).ok()?;
        Some((ttls.lease.as_secs(), ttls.key.as_secs()))
    }

    #[test]
    #[rustfmt::skip]
    fn each_purpose_gets_its_two_ttls() {
        let of_all = |change| [NewLease, NewLeaseWithShortKeys, ExistingLease, NoLease].map(|purpose| seconds(purpose, change));
        let (long, short, whole) = (Some((30, 300)), Some((30, 30)), Some((300, 300)));
        assert_eq!(of_all(|_, _| ()), [long, short, None, long]);
        assert_eq!(of_all(|request, _| request.ttl = 30 * SECOND), [short; 4]);
        assert_eq!(of_all(|request, _| request.is_default = true), [long, short, None, whole]);
        assert_eq!(of_all(|request, _| request.watchdog = false), [None, None, None, whole]);
        assert_eq!(of_all(|_, limit| limit.stored = Some(300 * SECOND)), [whole; 4]);
        assert_eq!(of_all(|_, limit| limit.has_restart_guard = false), [long, short, None, long]);
        assert_eq!(of_all(|request, limit| (request.is_default, limit.has_restart_guard) = (true, false)), [None, None, None, whole]);
    }

    #[test]
    fn the_maximum_hold_cuts_the_keys_but_not_below_the_lease() {
        let minute = seconds(NewLease, |request, _| request.max_hold = Some(60 * SECOND));
        let second = seconds(NewLease, |request, _| request.max_hold = Some(SECOND));
        assert_eq!((minute, second), (Some((30, 60)), Some((30, 30))));
    }
}
