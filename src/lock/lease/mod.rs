//! A lease: a held lock, with a deadline by which it must be renewed.
//!
//! This file has the public API, [`Lease`] and [`LeaseHandle`]. Both point to one `SharedLease`. This directory does not depend on
//! waiting. The rules are in `docs/design/leases.md`.
//!
//! | file | job |
//! |---|---|
//! | `state/` | the state machine: phase, deadline and owners |
//! | `shared.rs` | that state behind its mutex; reports a loss, and lets tasks wait for one |
//! | `renew.rs` | one renewal, and the repair of nodes that have lost the key |
//! | `watchdog.rs` | the task that decides when to renew |
//! | `retry.rs` | the delay and the timeout of a renewal that follows a failed one |
//! | `release.rs` | releasing, dropping and detaching |
//! | `breaking.rs` | notices that an operator asks the holder to stop, or deletes its keys |
//! | `scoped.rs` | runs work under leases, and cancels it before they expire |
//! | `long_poll.rs` | ends the leases of such work if it does not yield for `max_stall` |
//! | `blocking_work.rs` | runs work on a thread that owns the lease, too |
//! | `cancellation.rs` | the token that tells work to stop |
//! | `once/` | marks scheduled work as done |
//! | `multi.rs`, `provisional.rs` | the leases of a multi-lock, once it is complete and before |
//! | `nested.rs` | several owners of one lock in a scope |
//! | `detached.rs` | the handle with which another process can resume a lease |
//! | `owned.rs` | lists a client's leases, for its shutdown and for the rescue |
//! | `rescue/` | moves a lease to a second client, if its own client's runtime stalls or ends |
//! | `note.rs` | keeps the holder's note on the nodes |
//! | `leadership.rs` | the lease of an elected leader |

mod blocking_work;
mod breaking;
mod cancellation;
mod detached;
pub(crate) mod leadership;
mod long_poll;
pub(crate) mod multi;
mod nested;
pub(crate) mod note;
pub(crate) mod once;
pub(crate) mod owned;
mod provisional;
pub(crate) mod release;
pub(crate) mod renew;
pub(crate) mod rescue;
mod retry;
pub(crate) mod scoped;
pub(crate) mod shared;
mod state;
mod watchdog;

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use futures_util::future::FutureExt;

use crate::error::{ExtendError, LossReason, Lost, ReleaseOutcome};
use crate::node::OwnerToken;
use crate::node::votes::Votes;
use crate::options::{ConfigError, LockOptions, LockSettings};
use crate::protocol::group::Kind;
use crate::protocol::token::{FencingToken, ReadToken};
use crate::sys::coop::cooperative;
pub use detached::{DetachedLease, NotAHandle};
use owned::Ownership;
use renew::{lengthen, renew};
use shared::SharedLease;

/// A lock that is held, until it is released, dropped or lost.
///
/// It is a *lease*: it ends by itself at its [`deadline`](LeaseHandle::deadline), whether this process notices or not. By default
/// a [watchdog](crate::docs::design::glossary) renews it every third of its TTL. When [`check`](LeaseHandle::check) fails or
/// [`lost`](LeaseHandle::lost) returns, stop the protected work, and *then* drop the lease: its remaining keys keep
/// other clients out meanwhile. Where it matters, let the protected store check the fencing token as well.
///
/// Dropping a lease releases it in the background; [`release`](Self::release) waits, and returns the
/// outcome. Either way, a later acquire through the same `Redlock` is ordered after the deletion on each node that answers.
/// The nested leases of a [`Scope`](crate::Scope), and the threads of [`spawn_blocking`](LeaseHandle::spawn_blocking),
/// own the lock together, and the last of them releases it. A forked child that drops its copy releases nothing.
/// Everything that needs no ownership is on [`LeaseHandle`], to which a lease dereferences.
#[must_use = "dropping a lease releases the lock"]
pub struct Lease {
    handle: LeaseHandle,
    /// Whether this lease is still counted as an owner of the lock.
    is_owner: bool,
    /// `None` only at the end of a forked child's drop.
    ownership: Option<Ownership<SharedLease>>,
}

/// What became of a lock when one of its owners left.
#[derive(PartialEq, Eq)]
enum Left {
    /// The caller must end the lease.
    AsLastOwner,
    /// Other leases of a scope, or threads, still own the lock.
    OtherOwners { was_held: bool },
    /// This owner had left already.
    Earlier,
}

impl Left {
    /// Returns the outcome of this owner's release, or `None` if the nodes must be asked.
    fn outcome(self) -> Option<ReleaseOutcome> {
        match self {
            Left::AsLastOwner => None,
            Left::OtherOwners { was_held: true } => Some(ReleaseOutcome::StillHeld),
            Left::OtherOwners { was_held: false } | Left::Earlier => Some(ReleaseOutcome::AlreadyGone),
        }
    }
}

impl Lease {
    /// Returns the first owner of a new lease, and starts its watchdog.
    pub(crate) fn start(shared: Arc<SharedLease>) -> Lease {
        let lease = Lease::owner_of(shared);
        if lease.shared.lock().settings().watchdog {
            watchdog::start(&lease.shared);
        }
        lease
    }

    fn owner_of(shared: Arc<SharedLease>) -> Lease {
        Lease {
            ownership: Some(shared.leases.insert(
                shared.resource.clone(),
                Arc::downgrade(&shared),
                shared.runtime(),
            )),
            handle: LeaseHandle { shared },
            is_owner: true,
        }
    }

    pub(crate) fn shared(&self) -> &Arc<SharedLease> {
        &self.handle.shared
    }

    pub(crate) fn keep_note(&self, text: Arc<str>) -> impl Future<Output = ()> + use<> {
        note::start(self.shared().clone(), text)
    }

    /// Returns a handle to this lease, for other tasks.
    pub fn handle(&self) -> LeaseHandle {
        self.handle.clone()
    }

    /// Releases the lock: stops the watchdog, then deletes the key on all nodes where it still holds this lease's owner token. Returns when
    /// a quorum has answered. If the lock has other owners, the last one releases it.
    ///
    /// Whatever the outcome, this lease has ended. The outcome is a value and not an error, because no caller can do anything about
    /// it. After [`AlreadyGone`](ReleaseOutcome::AlreadyGone), a handle's [`taken_over`](LeaseHandle::taken_over) tells whether
    /// another client had the lock before the deadline.
    ///
    /// A lease that was lost answers `AlreadyGone` at once, and deletes its remaining keys in the background. But with
    /// a [TTL above the guard window](crate::LockRequest::ttl), those keys may still block the lock. The call then
    /// waits for their deletion, and answers [`Uncertain`](ReleaseOutcome::Uncertain) if too few nodes confirm it.
    ///
    /// # Cancel safety
    /// If the future is dropped, the release goes on in the background.
    #[doc(alias = "unlock")]
    pub async fn release(mut self) -> ReleaseOutcome {
        if let Some(outcome) = self.leave().outcome() {
            return outcome;
        }
        self.handle.release().await
    }

    /// Keeps the lock for at least this time, as [`LockRequest::min_hold`](crate::LockRequest::min_hold) does. For work that may turn
    /// out not to be due: call this when it starts. Never shortens a minimum, and does nothing once the lease has ended.
    ///
    /// # Errors
    /// [`ConfigError::MinHold`] or [`ConfigError::ShortenedTtl`] if `least` is longer than the [lease TTL](LeaseHandle::ttl).
    pub fn min_hold(&self, least: Duration) -> Result<(), ConfigError> {
        let lease = self.shared();
        // Check against the TTL that the nodes have confirmed. Another task may be asking for a longer one right now.
        let confirmed = LockSettings {
            lease_ttl: lease.lease_ttl(),
            ..lease.settings()
        };
        confirmed.check_min_hold(least)?;
        // The time for which the request was parked is no part of the hold.
        lease.keep_for(least + lease.parked_for());
        Ok(())
    }

    /// Detaches the lease from this process: it is neither renewed nor released any more, and its lock stays held until
    /// its TTL is over. Another process may [attach it](crate::Redlock::attach). Returns `None` if the lease had ended,
    /// or if the lock [has other owners](ReleaseOutcome::StillHeld). The remaining keys of a lost lease are left to expire.
    ///
    /// For locks that outlive a process, such as the steps of a script. If no process attaches it, the lock blocks the
    /// resource for the rest of the TTL. The minimum and the maximum hold [stay in force](DetachedLease#limits).
    ///
    /// # Errors
    /// [`ConfigError::ShortenedTtl`] if the [guard window](crate::docs::design::glossary) has
    /// [shortened the lease TTL](crate::LockRequest::ttl), so that the lease would end earlier than the caller expects. The
    /// keys are left to expire, after the whole TTL.
    #[doc(alias = "detach")]
    pub fn try_detach(self) -> Result<Option<DetachedLease>, ConfigError> {
        let settings = self.shared().settings();
        // The keys stay even if the check below fails, because the caller's work may be under way.
        let detached = self.leave_keys();
        if detached.is_some() {
            settings.check_full_ttl("a detached lease")?;
        }
        Ok(detached)
    }
}

impl Deref for Lease {
    type Target = LeaseHandle;

    fn deref(&self) -> &LeaseHandle {
        &self.handle
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.handle.fmt_as("Lease", f)
    }
}

/// A view of a [`Lease`]: may watch and extend it, but not release it. A handle does not keep the lock held. Cheap to clone.
#[derive(Clone)]
pub struct LeaseHandle {
    shared: Arc<SharedLease>,
}

impl LeaseHandle {
    /// Returns the locked resource.
    pub fn resource(&self) -> &str {
        &self.shared.resource
    }

    /// Returns the value of the lock's keys on the nodes. A client that knows it can delete them.
    ///
    /// For an exclusive lock on a single server, a script of yours can compare the key with this value. With
    /// several nodes, any one node may lack a valid holder's key, so check the
    /// [fencing token](Self::fencing_token) instead.
    pub fn owner(&self) -> OwnerToken {
        self.shared.owner
    }

    /// Returns the fencing token. It is larger than the token of every lease on this resource that was acquired before this
    /// attempt began, [while no node loses its counters](crate::docs::guarantees#the-promises). Extensions do not change it.
    /// `None` with [`fencing(false)`](crate::LockRequest::fencing), and for a [reader](Self::read_token).
    ///
    /// Send it with every write, and have the store refuse a token that is smaller than the largest it has seen. No lock can keep a
    /// holder that was paused for longer than its lease from writing; the store can. `docs/reference/stores.md` has patterns for
    /// databases; [`FenceGate`](crate::FenceGate) is one for data in the process.
    ///
    /// ```
    /// # fn show(lease: &quorlock::Lease) {
    /// // As a parameter of a statement that ends in `AND fencing_token <= $1`. NULL, where there is none, updates nothing.
    /// let parameter: Option<i64> = lease.fencing_token().map(i64::from);
    /// # }
    /// ```
    pub fn fencing_token(&self) -> Option<FencingToken> {
        if self.is_shared() { None } else { self.shared.token }
    }

    /// Returns the token for reads: a [reader's](crate::LockRequest::shared), or a writer's own. `None` with
    /// [`fencing(false)`](crate::LockRequest::fencing).
    pub fn read_token(&self) -> Option<ReadToken> {
        self.shared.token.map(ReadToken)
    }

    /// Returns whether this is a [reader's](crate::LockRequest::shared) lease. A reader that nests in a writer of its
    /// [`Scope`](crate::Scope) shares the writer's lease.
    pub fn is_shared(&self) -> bool {
        self.shared.kind == Kind::Reader
    }

    /// Returns the number of a [semaphore's](crate::Redlock::semaphore) permit, from 0. `None` for a lock.
    pub fn permit(&self) -> Option<usize> {
        let limit = self.shared.kind.limit();
        limit.map(|_| self.shared.owner.permit().into())
    }

    /// Returns the moment at which the lock counts as lost. An extension moves it, to `t0 + TTL - drift` at most, where `t0` is from
    /// before the last successful request was sent, and `TTL` is the [lease TTL](Self::ttl).
    ///
    /// The deadline may also move earlier, if the machine was suspended, or if nodes' clocks jumped forward.
    /// So call this again instead of keeping the value, or wait for [`lost`](Self::lost) or [`expiring`](Self::expiring).
    pub fn deadline(&self) -> Instant {
        self.shared.instant(self.shared.deadline()).into_std()
    }

    /// Returns the time until the deadline; zero once the lease has ended.
    #[doc(alias("validity", "validity_time"))]
    pub fn remaining(&self) -> Duration {
        self.shared.remaining()
    }

    /// Returns whether the lease is held: neither lost nor released, and its deadline has not passed.
    ///
    /// The answer may be out of date when the caller reads it. Use it to give up early, not to justify a write.
    pub fn is_held(&self) -> bool {
        self.shared.is_held()
    }

    /// Fails unless the lease [is held](Self::is_held). A loss does not interrupt the code that keeps a [`Lease`], so
    /// call this between the steps of the work, and after the last one.
    ///
    /// ```no_run
    /// # async fn import(_: u32) {}
    /// # async fn example(redlock: quorlock::Redlock) -> quorlock::Result<()> {
    /// let lease = redlock.lock("import").await?;
    /// for batch in 0..100 {
    ///     import(batch).await;
    ///     lease.check()?;
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Why the lease was lost, or [`LossReason::Released`] if its owner has given it up.
    pub fn check(&self) -> Result<(), Lost> {
        if self.is_held() {
            return Ok(());
        }
        Err(match self.shared.ended_error() {
            ExtendError::Lost(lost) => lost,
            _ => Lost::new(self.shared.resource.clone(), LossReason::Released),
        })
    }

    /// Returns how many attempts it took to acquire the lock; 1 if it was attached.
    pub fn attempts(&self) -> u32 {
        self.shared.attempts
    }

    /// Returns how long it took to acquire the lock, from the call on.
    pub fn waited(&self) -> Duration {
        self.shared.waited
    }

    /// Returns when the lock was acquired, by this machine's clock.
    pub fn acquired_at(&self) -> SystemTime {
        self.shared.acquired_at
    }

    /// Returns how often the lease was renewed or extended so far.
    pub fn renewals(&self) -> u64 {
        self.shared.lock().renewals()
    }

    /// Returns the *lease TTL*: how long a grant or a renewal is trusted. This is the request's
    /// [`ttl`](crate::LockRequest::ttl), but at most the guard window. The keys on the nodes get the whole TTL.
    pub fn ttl(&self) -> Duration {
        self.shared.lease_ttl()
    }

    /// Returns the nodes' answers to the acquire. Nodes that it did not wait for have none.
    pub fn votes(&self) -> &Votes {
        &self.shared.votes
    }

    /// Waits until the lease is lost: at the deadline at the latest, also if no node answers. Earlier if a quorum of nodes denies
    /// a renewal or an extension. Never returns if the lease is released or dropped first.
    ///
    /// An operator can [delete the lock by force](crate::Redlock::break_lock). A lease that has a
    /// [watchdog](crate::docs::design::glossary) and a TTL above three seconds, and is at least a second old, hears of that at once, by
    /// pub/sub. Any other lease finds out at its next renewal or extension.
    ///
    /// ```no_run
    /// # async fn work() {}
    /// # async fn example(lease: quorlock::Lease) -> Result<(), quorlock::Lost> {
    /// tokio::select! {
    ///     biased; // a loss comes before a result
    ///     lost = lease.lost() => return Err(lost),
    ///     () = work() => {}
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn lost(&self) -> Lost {
        self.shared.lost_or_within(Duration::ZERO).await
    }

    /// Returns the loss if another client is known to have taken the lock before the deadline: a quorum of nodes said so to a renewal,
    /// or to the release. The work may then have overlapped with that client's. Call this after the release, on a
    /// [handle](Lease::handle); [`run`](crate::LockRequest::run) does.
    ///
    /// `None` proves nothing. A node that does not reply, or that was flushed, cannot report another client.
    pub fn taken_over(&self) -> Option<Lost> {
        let state = self.shared.lock();
        let votes = state.taken_over()?.clone();
        Some(self.shared.lost(&state, LossReason::Gone(votes)))
    }

    /// Waits until the lease is lost *or has no more than `lead` left*: time to stop the work while the lock is still held.
    ///
    /// With a [watchdog](crate::docs::design::glossary), a lease that is renewed in time always has about 60 % of its
    /// [lease TTL](Self::ttl) left. With a longer `lead`, this returns although nothing is wrong.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn expiring(&self, lead: Duration) -> Lost {
        self.shared.lost_or_within(lead).await
    }

    /// Asks all nodes to keep the lock for a full TTL from now. Returns the time until the new deadline.
    ///
    /// Not needed with a [watchdog](crate::docs::design::glossary). Never shortens a lease. For a longer TTL, call
    /// [`extend_with_ttl`](Self::extend_with_ttl).
    ///
    /// # Errors
    /// [`ExtendError::NoQuorum`] changes nothing: the old deadline still applies, and the call may be repeated.
    /// [`ExtendError::Lost`] if the lease has been lost, also if a quorum of nodes says so now.
    ///
    /// # Cancel safety
    /// Cancel safe: nodes may extend, but the deadline moves only once a quorum has confirmed.
    #[doc(alias = "renew")]
    pub async fn extend(&self) -> Result<Duration, ExtendError> {
        cooperative(renew(&self.shared)).boxed().await?;
        Ok(self.remaining())
    }

    /// Asks all nodes to keep the lock for `ttl` from now. Returns the time until the new deadline, which
    /// [`max_hold`](crate::LockRequest::max_hold) still limits.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(redlock: quorlock::Redlock) -> quorlock::Result<()> {
    /// let lease = redlock.lock("job").ttl(Duration::from_secs(2)).watchdog(false).await?;
    /// let validity = lease.extend_with_ttl(Duration::from_secs(20)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// The call never shortens a lease: with a valid TTL that is shorter than the lease's, it does the same as [`extend`](Self::extend).
    /// Later extensions and renewals use the longer TTL, also if this call has found no quorum or was cancelled. So a holder that crashes blocks
    /// the lock for that long. [`ttl`](Self::ttl) and a [detached](Lease::try_detach) lease get the longer TTL once a quorum has confirmed it.
    /// Until then, requests keep the timeout of the old TTL. A [`node_budget`](crate::LockRequest::node_budget) always stays.
    /// If the lease has a [note](crate::LockRequest::note), a longer TTL takes one more round trip, to store the note for that TTL.
    ///
    /// If the request's [`ttl`](crate::LockRequest::ttl) is above the [guard window](crate::docs::design::glossary), any TTL up to
    /// that one also does the same as `extend`: the keys get the request's TTL, and the lease gets one window.
    ///
    /// # Errors
    /// As [`extend`](Self::extend). [`ExtendError::Config`] if the TTL is out of bounds, or too long for the lease's retention. A TTL
    /// above the present guard window is also refused if it exceeds the request's TTL, or what is left of `max_hold`.
    ///
    /// # Cancel safety
    /// Cancel safe: nodes may extend, but the deadline moves only once a quorum has confirmed.
    pub async fn extend_with_ttl(&self, ttl: Duration) -> Result<Duration, ExtendError> {
        let call = async move { lengthen(&self.shared, &self.settings_with(ttl)?).await };
        cooperative(call).boxed().await?;
        Ok(self.remaining())
    }

    /// Returns whether this is a forked child, and an ancestor has acquired the lock (L12).
    pub(crate) fn is_inherited(&self) -> bool {
        self.shared.origin.is_inherited()
    }

    fn settings_with(&self, ttl: Duration) -> Result<LockSettings, ConfigError> {
        let stored_window = self.shared.client().set.connector.window();
        LockOptions::lengthened(&self.shared.settings(), self.shared.age(), ttl, stored_window)
    }

    fn fmt_as(&self, name: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct(name)
            .field("resource", &self.resource())
            .field("held", &self.is_held())
            .field("fencing_token", &self.fencing_token())
            .field("remaining", &self.remaining())
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for LeaseHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.fmt_as("LeaseHandle", f)
    }
}
