//! Separate calls to lock and unlock, with the leases in a map. Nothing renews their TTL of 60 s, which the client's
//! `guard_window` must cover.
//!
//! Cancelling `lock` or `unlock` leaves no lock behind. At shutdown, clear the map once the requests have ended,
//! because `drain` waits for every lease.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

pub(crate) struct Locks {
    pub(crate) redlock: quorlock::Redlock,
    pub(crate) leases: Mutex<HashMap<String, quorlock::Lease>>,
}

impl Locks {
    /// Returns `false` if the lock is held.
    pub(crate) async fn lock(&self, key: &str) -> quorlock::Result<bool> {
        let request = self
            .redlock
            .lock(key)
            .ttl(Duration::from_secs(60))
            .watchdog(false);
        let lease = match request.try_acquire().await {
            Ok(lease) => lease,
            Err(error) if error.is_held() => return Ok(false),
            Err(error) => return Err(error.into()),
        };
        let mut leases = self.leases.lock().unwrap_or_else(PoisonError::into_inner);
        if leases.len() == leases.capacity() {
            // Forget the leases that have ended. Room for twice the held leases keeps this scan rare.
            leases.retain(|_, lease| lease.is_held());
            let held = leases.len();
            leases.shrink_to_fit();
            leases.reserve(held);
        }
        leases.insert(key.to_owned(), lease);
        Ok(true)
    }

    /// After the TTL, this can release the lock of the next caller in the same process.
    pub(crate) async fn unlock(&self, key: &str) {
        let lease = self
            .leases
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .remove(key);
        if let Some(lease) = lease {
            let _outcome = lease.release().await;
        }
    }
}
