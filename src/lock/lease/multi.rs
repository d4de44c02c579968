//! The lease of a multi-lock: one lease for each resource, which are extended and released together.

use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures_util::future::{BoxFuture, select_all};
use tokio_util::sync::CancellationToken;

use super::cancellation::AnyToken;
use super::renew::lengthen;
use super::rescue::clients::FirstClient;
use super::{Lease, LeaseHandle};
use crate::error::{ExtendError, Lost, ReleaseOutcome};
use crate::protocol::token::FencingToken;
use crate::request::Nodes;
use crate::sys::coop::cooperative;
use crate::sys::join::join_all;

/// The locks of several resources, from [`lock_all`](crate::Redlock::lock_all).
///
/// It has one deadline, the earliest, and is lost with the first of its locks. The other locks stay held until the release, so
/// that the work can stop. Dropping it releases all in the background. It dereferences to [`MultiLeaseHandle`].
#[derive(Debug)]
#[must_use = "dropping a lease releases the locks"]
pub struct MultiLease {
    leases: Vec<Lease>,
    handle: MultiLeaseHandle,
}

impl MultiLease {
    /// `leases` must not be empty.
    pub(crate) fn new(leases: Vec<Lease>) -> MultiLease {
        debug_assert!(!leases.is_empty());
        let handle = MultiLeaseHandle(Arc::new(Handles {
            leases: leases.iter().map(Lease::handle).collect(),
            cancellation: OnceLock::new(),
        }));
        MultiLease { leases, handle }
    }

    /// Returns a handle to this lease, for other tasks.
    pub fn handle(&self) -> MultiLeaseHandle {
        self.handle.clone()
    }

    /// Releases all locks in one round trip, as [`Lease::release`] does. Returns the worst outcome:
    /// [`AlreadyGone`](ReleaseOutcome::AlreadyGone) before [`Uncertain`](ReleaseOutcome::Uncertain) before the others.
    /// With a [TTL above the guard window](crate::LockRequest::ttl), `Uncertain` is the worst, because keys may
    /// then block a lock for long.
    ///
    /// # Cancel safety
    /// If the future is dropped, the release goes on in the background.
    #[doc(alias = "unlock")]
    pub async fn release(self) -> ReleaseOutcome {
        self.release_boxed().await
    }

    #[inline(never)]
    fn release_boxed(mut self) -> BoxFuture<'static, ReleaseOutcome> {
        Box::pin(async move {
            let has_long_keys = self
                .leases
                .iter()
                .any(|lease| lease.shared.settings().has_long_keys());
            let releases = join_all(std::mem::take(&mut self.leases).into_iter().map(Lease::release));
            let outcomes = self
                .first_client()
                .batch_mutex()
                .begin_in_one_call(&self.nodes(), releases)
                .await;
            let worst = outcomes.into_iter().max_by_key(|outcome| match outcome {
                ReleaseOutcome::Released => 0,
                ReleaseOutcome::StillHeld => 1,
                ReleaseOutcome::Uncertain(_) if !has_long_keys => 2,
                ReleaseOutcome::AlreadyGone => 3,
                ReleaseOutcome::Uncertain(_) => 4,
            });
            worst.unwrap_or(ReleaseOutcome::Released)
        })
    }
}

impl Deref for MultiLease {
    type Target = MultiLeaseHandle;

    fn deref(&self) -> &MultiLeaseHandle {
        &self.handle
    }
}

impl Drop for MultiLease {
    fn drop(&mut self) {
        // Once the runtime has ended, each lease waits for its own release, which a batch would hold back (L10).
        // A forked child sends nothing, and must not wait for the batch of a thread that it lacks (L12).
        let is_own = |lease: &Lease| !lease.is_inherited();
        if self.leases.iter().any(is_own) && !self.handle.first_client().runtime().has_ended() {
            self.handle
                .first_client()
                .batch_mutex()
                .in_one_call(&self.handle.nodes(), || self.leases.clear());
        }
    }
}

/// A view of a [`MultiLease`]: may watch and extend it, but not release it. Cheap to clone.
#[derive(Clone, Debug)]
pub struct MultiLeaseHandle(Arc<Handles>);

#[derive(Debug)]
struct Handles {
    leases: Box<[LeaseHandle]>,
    /// The parent of the cancellation tokens that callers get. It is created for the first of them.
    cancellation: OnceLock<AnyToken>,
}

impl MultiLeaseHandle {
    /// Returns the lease of each resource, in the order of their names. Never empty.
    pub fn leases(&self) -> &[LeaseHandle] {
        &self.0.leases
    }

    /// Returns the [fencing token](LeaseHandle::fencing_token) of one resource. `None` if the resource is not one of the locked ones, or
    /// fencing is off. Tokens of different resources cannot be compared.
    pub fn fencing_token(&self, resource: impl AsRef<str>) -> Option<FencingToken> {
        let lease = self
            .leases()
            .iter()
            .find(|lease| lease.resource() == resource.as_ref())?;
        lease.fencing_token()
    }

    /// Returns the earliest [deadline](LeaseHandle::deadline).
    pub fn deadline(&self) -> Instant {
        let deadlines = self.leases().iter().map(LeaseHandle::deadline);
        deadlines.fold(self.leases()[0].deadline(), Instant::min)
    }

    /// Returns the time until the earliest deadline; zero once a lease has ended.
    #[doc(alias("validity", "validity_time"))]
    pub fn remaining(&self) -> Duration {
        self.leases()
            .iter()
            .map(LeaseHandle::remaining)
            .min()
            .unwrap_or_default()
    }

    /// Returns whether all locks are [held](LeaseHandle::is_held).
    pub fn is_held(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// Fails unless all locks are held: see [`LeaseHandle::check`].
    ///
    /// # Errors
    /// The loss of the first lease that has ended, in the order of the names.
    pub fn check(&self) -> Result<(), Lost> {
        self.leases().iter().try_for_each(LeaseHandle::check)
    }

    /// Waits until one of the locks is [lost](LeaseHandle::lost). Never returns if the lease is released or dropped first.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn lost(&self) -> Lost {
        self.expiring(Duration::ZERO).await
    }

    /// Waits until one of the locks is lost or has no more than `lead` left: see [`LeaseHandle::expiring`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn expiring(&self, lead: Duration) -> Lost {
        select_all(self.leases().iter().map(|lease| Box::pin(lease.expiring(lead))))
            .await
            .0
    }

    /// Returns a token that is cancelled when one of the leases ends: see [`LeaseHandle::cancellation_token`].
    pub fn cancellation_token(&self) -> CancellationToken {
        // Each call asks all leases, which cancels the token of a lease that has just ended.
        let parts: Vec<_> = self
            .leases()
            .iter()
            .map(LeaseHandle::cancellation_token)
            .collect();
        let any = self.0.cancellation.get_or_init(|| AnyToken::of(parts));
        any.token.child_token()
    }

    /// Asks all nodes to keep all locks for a full TTL from now, in one round trip. Returns the time until the new deadline.
    ///
    /// # Errors
    /// As [`LeaseHandle::extend`]; a loss is reported before a missing quorum. The other locks may have been extended.
    ///
    /// # Cancel safety
    /// Cancel safe.
    #[doc(alias = "renew")]
    pub async fn extend(&self) -> Result<Duration, ExtendError> {
        self.extend_boxed(None).await
    }

    /// Asks all nodes to keep all locks for `ttl` from now: see [`LeaseHandle::extend_with_ttl`]. Returns the time until the new deadline.
    ///
    /// # Errors
    /// As [`extend`](Self::extend). [`ExtendError::Config`] if one of the locks may not have this TTL; no lock is extended then.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn extend_with_ttl(&self, ttl: Duration) -> Result<Duration, ExtendError> {
        self.extend_boxed(Some(ttl)).await
    }

    #[inline(never)]
    fn extend_boxed(&self, ttl: Option<Duration>) -> BoxFuture<'_, Result<Duration, ExtendError>> {
        Box::pin(cooperative(async move {
            // All locks are checked first, because their partitions may store different guard windows.
            let settings_of = |lease: &LeaseHandle| {
                ttl.map_or_else(|| Ok(lease.shared.settings()), |ttl| lease.settings_with(ttl))
            };
            let wanted = self
                .leases()
                .iter()
                .map(settings_of)
                .collect::<Result<Vec<_>, _>>()?;
            let extensions = join_all(
                self.leases()
                    .iter()
                    .zip(&wanted)
                    .map(|(lease, wanted)| lengthen(&lease.shared, wanted)),
            );
            let outcomes = self
                .first_client()
                .batch_mutex()
                .begin_in_one_call(&self.nodes(), extensions)
                .await;
            let errors = outcomes.into_iter().filter_map(Result::err);
            let worst = errors.min_by_key(|error| matches!(error, ExtendError::NoQuorum { .. }));
            worst.map_or_else(|| Ok(self.remaining()), Err)
        }))
    }

    fn first_client(&self) -> &FirstClient {
        &self.leases()[0].shared.clients.first
    }

    fn nodes(&self) -> Vec<Nodes> {
        Nodes::distinct(self.leases().iter().map(|lease| lease.shared.nodes()))
    }
}
