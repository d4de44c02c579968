//! Leader election for the blocking client.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use super::driver::{Driver, wait};
use super::lease::Lease;
use crate::error::{AcquireError, ReleaseOutcome};
use crate::lock::inspect::ElectionState;
use crate::lock::lease::leadership::{lost_term, warn_of_dropped_output};
use crate::options::ConfigError;
use crate::protocol::token::FencingToken;

/// A blocking [`Election`](crate::Election).
#[derive(Clone, Debug)]
#[must_use = "nothing happens before campaign, lead or state"]
pub struct Election {
    election: crate::Election,
    driver: Arc<Driver>,
}

impl Election {
    pub(super) fn new(election: crate::Election, driver: Arc<Driver>) -> Election {
        Election { election, driver }
    }

    settings![
        election: Election;
        ttl(ttl: Duration),
        label(label: &'static str),
        note(text: impl AsRef<str>),
        head_start(time: Duration),
    ];

    /// Blocks until this candidate leads, however long that takes. [`shutdown_within`](super::Redlock::shutdown_within) on another thread ends the wait.
    ///
    /// # Errors
    /// As [`crate::Election::campaign`], and [`ConfigError::InAsyncCode`].
    pub fn campaign(&self) -> Result<Leadership, AcquireError> {
        let (lease, term) = wait(self.election.campaign_for_lease())??;
        Ok(Leadership {
            lease: Lease::new(lease, self.driver.clone()),
            term,
        })
    }

    /// Campaigns, and runs `work` while this candidate leads. If `work` returns within its term, resigns and returns its output. If it
    /// returns after the term was lost, drops its output, logs a warning, and campaigns again.
    ///
    /// Nothing can cancel a thread's work. So let it return as soon as [`is_leader`](Leadership::is_leader) is false.
    ///
    /// # Errors
    /// As [`campaign`](Self::campaign).
    pub fn lead<T>(&self, mut work: impl FnMut(&Leadership) -> T) -> Result<T, AcquireError> {
        loop {
            let leadership = self.campaign()?;
            let output = work(&leadership);
            // If the work has forked, the child does not campaign (L12).
            if leadership.is_inherited() {
                return Ok(output);
            }
            let lost = lost_term(&leadership);
            if let Some(lost) = &lost {
                warn_of_dropped_output(lost);
            }
            if leadership.was_stopped_through_token() {
                drop(leadership);
                wait(self.election.yield_to_others())?;
            } else if lost.is_none() {
                return Ok(output);
            }
        }
    }

    /// Reads from the nodes who leads now: see [`crate::Election::state`].
    ///
    /// # Errors
    /// As there, and [`ConfigError::InAsyncCode`].
    pub fn state(&self) -> Result<ElectionState, ConfigError> {
        wait(self.election.state())?
    }
}

/// A blocking [`Leadership`](crate::Leadership). It dereferences to its [`Lease`], and dropping it resigns.
#[derive(Debug)]
#[must_use = "dropping a leadership resigns"]
pub struct Leadership {
    lease: Lease,
    term: FencingToken,
}

impl Leadership {
    /// Returns the term, which is larger than that of every earlier leader under [a token's conditions](FencingToken). Send it with
    /// each write.
    pub fn term(&self) -> FencingToken {
        self.term
    }

    /// Returns whether this process is still the leader. The answer may be out of date when the caller reads it.
    pub fn is_leader(&self) -> bool {
        self.is_held()
    }

    /// Ends the term, as [`Lease::release`] does.
    ///
    /// # Errors
    /// As there.
    pub fn resign(self) -> Result<ReleaseOutcome, ConfigError> {
        self.lease.release()
    }
}

impl Deref for Leadership {
    type Target = Lease;

    fn deref(&self) -> &Lease {
        &self.lease
    }
}
