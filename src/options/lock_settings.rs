//! The validated settings that an acquire and its lease run with.

use std::panic::Location;
use std::time::Duration;

use super::error::{ConfigError, LONG_MIN_HOLD};
use crate::protocol::group::Kind;
use crate::protocol::validity::{Drift, default_request_timeout};
use crate::sys::metrics::Label;

/// Validated [`LockOptions`](super::LockOptions), with defaults applied and derived values computed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LockSettings {
    /// How long a grant or a renewal is trusted, in whole milliseconds. At most the guard window (M2),
    /// unless the settings are for [no lease](super::Purpose::NoLease).
    pub(crate) lease_ttl: Duration,
    /// How long the nodes keep the keys after a grant or a renewal. At least `lease_ttl` (E11).
    pub(crate) key_ttl: Duration,
    /// The TTL that the request asked for, if the lease TTL was shortened to the guard window.
    pub(crate) requested_ttl: Option<Duration>,
    /// The limit for lengthening this lease while the nodes store no guard window.
    pub(crate) own_longest_lease_ttl: Duration,
    pub(crate) drift: Drift,
    /// The lease TTL minus the allowance for clock drift. A lease's deadline is this long after the start of the attempt that
    /// acquired or renewed it (A5).
    pub(crate) validity: Duration,
    /// The timeout of each request to a node (A3).
    pub(crate) request_timeout: Duration,
    /// Whether the user has set `request_timeout`. Otherwise that timeout follows the lease TTL.
    pub(crate) is_timeout_chosen: bool,
    pub(crate) watchdog: bool,
    pub(crate) max_hold: Option<Duration>,
    /// How long the lock stays held after the start of the successful attempt, even if it is released earlier (L4).
    pub(crate) min_hold: Duration,
    /// How long before its cancellation the work is told to stop (E8).
    pub(crate) grace_period: Duration,
    pub(crate) kind: Kind,
    /// Whether a reader may acquire the lock although a writer is waiting for it (B7).
    pub(crate) overtakes: bool,
    pub(crate) fencing: bool,
    /// How long the fencing counter is kept after a grant, in whole milliseconds. `None` means forever (F5).
    pub(crate) retention: Option<Duration>,
    /// Whether the fencing counter is a cell in each node's table of shared counters. False if the user has chosen a retention, because
    /// only a separate key can expire (F7).
    pub(crate) counts_in_table: bool,
    /// The guard window: the longest lease TTL in use. A node that may have lost locks grants none for at
    /// least this long (M2). `None` if that restart guard is off.
    pub(crate) guard: Option<Duration>,
    /// When the caller got the lease, as an offset from the start of the successful attempt. Hold times are measured
    /// from then. `None` if the hold time is not recorded: the lease is provisional, unused or detached.
    pub(crate) held_from: Option<Duration>,
    pub(crate) label: Label,
    /// The place in the source where the request was made.
    pub(crate) location: Option<&'static Location<'static>>,
}

impl LockSettings {
    /// Returns the settings for a lock that `lock_all` holds while it still waits for the others. Renewal by the
    /// watchdog and the hold limits start only when all locks are acquired (C5).
    pub(crate) fn provisional(self) -> LockSettings {
        LockSettings {
            held_from: None,
            watchdog: false,
            max_hold: None,
            min_hold: Duration::ZERO,
            ..self
        }
    }

    /// Returns whether the keys outlast a lease that is not renewed (E11).
    pub(crate) fn has_long_keys(&self) -> bool {
        self.key_ttl > self.lease_ttl
    }

    /// Returns the key TTL for a request that is sent `age` after the acquire. Waiters rely on the maximum hold,
    /// so the keys outlast that limit only as far as the lease TTL needs (E11).
    pub(crate) fn key_ttl_at(&self, age: Duration) -> Duration {
        let hold_left = self.max_hold.unwrap_or(Duration::MAX).saturating_sub(age);
        self.key_ttl.min(hold_left).max(self.lease_ttl)
    }

    /// Returns whether the nodes may park a waiter's acquire, for the holder's release to execute. The minimum and the maximum hold count
    /// from the attempt's start, so the time spent parked would shorten them. A provisional lease may get such limits later.
    /// Long keys would block the lock for their whole TTL if the waiter has vanished before the release (E11).
    pub(crate) fn may_park(&self) -> bool {
        self.held_from.is_some()
            && !self.has_long_keys()
            && self.min_hold.is_zero()
            && self.max_hold.is_none_or(|limit| limit >= self.lease_ttl)
    }

    /// Fails if the lease TTL was shortened to the guard window. `relying` names the feature that needs the
    /// full TTL, for the error message.
    pub(crate) fn check_full_ttl(&self, relying: &'static str) -> Result<(), ConfigError> {
        match self.requested_ttl {
            Some(ttl) => Err(ConfigError::ShortenedTtl {
                ttl,
                window: self.lease_ttl,
                relying,
                has_restart_guard: self.guard.is_some(),
            }),
            None => Ok(()),
        }
    }

    /// Fails if this minimum hold exceeds the lease TTL, beyond which a restart of the nodes could end it.
    pub(crate) fn check_min_hold(&self, min_hold: Duration) -> Result<(), ConfigError> {
        if min_hold <= self.lease_ttl {
            return Ok(());
        }
        self.check_full_ttl(LONG_MIN_HOLD)?;
        Err(ConfigError::MinHold {
            min_hold,
            ttl: self.lease_ttl,
        })
    }

    /// Raises both TTLs to those of `wanted`, unless they are longer already (E9).
    pub(crate) fn lengthen(&mut self, wanted: &LockSettings) {
        self.lease_ttl = self.lease_ttl.max(wanted.lease_ttl);
        self.key_ttl = self.key_ttl.max(wanted.key_ttl);
        // Long keys must never get a handle, even if no quorum confirms them (G6).
        self.requested_ttl = self.requested_ttl.max(wanted.requested_ttl);
        self.validity = self.validity.max(wanted.validity);
        // Only the default retention follows the TTL (F5).
        if self.counts_in_table && wanted.counts_in_table {
            self.retention = self.retention.max(wanted.retention);
        }
        if wanted.is_timeout_chosen && wanted.request_timeout >= self.request_timeout {
            self.request_timeout = wanted.request_timeout;
            self.is_timeout_chosen = true;
        }
    }

    /// Lets the default request timeout (A3) grow with a lease TTL that a quorum has confirmed (E9). If it
    /// grew before the confirmation, one hung node could use up what is left of the shorter TTL.
    pub(crate) fn ttl_confirmed(&mut self, lease_ttl: Duration) {
        if !self.is_timeout_chosen {
            self.request_timeout = self.request_timeout.max(default_request_timeout(lease_ttl));
        }
        self.requested_ttl.take_if(|requested| *requested <= lease_ttl);
    }

    /// Returns how long after the start of the successful attempt a lease ends if it is not renewed.
    pub(crate) fn first_validity(&self) -> Duration {
        self.cap_at_max_hold(self.validity)
    }

    /// Returns `time`, or `max_hold` if that is shorter (E5).
    pub(crate) fn cap_at_max_hold(&self, time: Duration) -> Duration {
        self.max_hold.map_or(time, |limit| time.min(limit))
    }
}
