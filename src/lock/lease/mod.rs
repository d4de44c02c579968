//! A held lock: deadline, loss signal, extension, release.
//!
//! Entry point: [`Lease`]. This folder knows nothing of waiting. Rules: E, L, H5, C5, C6, S1, S2, V2.
//!
//! | file | job |
//! |---|---|
//! | `state/` | the deadline, and the end |
//! | `renew.rs`, `watchdog.rs` | one renewal; the task that renews |
//! | `deletion.rs` | listens for deletions by other clients |
//! | `release.rs` | a release while the set of nodes is changing |
//! | `scoped.rs` | runs work under leases |
//! | `once/` | marks work as done |
//! | `multi.rs`, `provisional.rs` | the leases of several resources; a lease whose set is incomplete |
//! | `detached.rs`, `nested.rs`, `leadership.rs` | a lease without a process; with several owners; of a leader |

mod deletion;
mod detached;
pub(crate) mod leadership;
pub(crate) mod multi;
mod nested;
pub(crate) mod once;
mod provisional;
pub(crate) mod release;
pub(crate) mod renew;
pub(crate) mod scoped;
pub(crate) mod state;
mod watchdog;

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use tokio_util::sync::CancellationToken;
use tracing::{Instrument, Span};

use crate::error::{ExtendError, Lost, ReleaseOutcome};
use crate::lock::keys::claim::Deletion;
use crate::node::OwnerToken;
use crate::node::votes::Votes;
use crate::options::{ConfigError, LockSettings};
use crate::protocol::group::Kind;
use crate::protocol::token::{FencingToken, ReadToken};
use crate::sys::metrics::{self, OutcomeGuard};
use crate::sys::spans;
pub use detached::{DetachedLease, NotAHandle};
use renew::renew;
use state::{Ended, LeaseState};

const LOG_TARGET: &str = "quorlock::lease";

/// A lock that is held, until it is released, dropped or lost.
///
/// It is a *lease*: it ends by itself at its [`deadline`](LeaseHandle::deadline), whether this process notices or not. By
/// default a watchdog renews it every third of its TTL. When [`lost`](LeaseHandle::lost) returns, stop
/// the protected work, and *then* drop the lease: its remaining keys keep other clients out meanwhile. Where it matters, let the
/// protected store check the fencing token as well.
///
/// Dropping a lease releases it in the background; [`release`](Self::release) waits, and returns the
/// outcome. Either way, a later acquire through the same `Redlock` is ordered after the deletion on each node that answers.
/// Of the nested leases of a [`Scope`](crate::Scope), only the last one releases the lock.
/// Everything that needs no ownership is on [`LeaseHandle`], to which a lease dereferences.
#[must_use = "dropping a lease releases the lock"]
pub struct Lease {
    handle: LeaseHandle,
    /// Whether this lease still counts in `LeaseState::owners`.
    is_owner: bool,
}

impl Lease {
    pub(crate) fn start(state: LeaseState) -> Lease {
        let state = Arc::new(state);
        if state.settings().watchdog {
            watchdog::start(&state);
        }
        Lease {
            handle: LeaseHandle { state },
            is_owner: true,
        }
    }

    pub(crate) fn state(&self) -> &Arc<LeaseState> {
        &self.handle.state
    }

    /// Returns a handle to this lease, for other tasks.
    pub fn handle(&self) -> LeaseHandle {
        self.handle.clone()
    }

    /// Releases the lock: stops the watchdog, then deletes the key on all nodes if it is still ours. Returns when a
    /// quorum has answered. Of the nested leases of a [`Scope`](crate::Scope), only the last one releases.
    ///
    /// Whatever the outcome, this lease has ended. The outcome is a value and not an error, because no caller can do anything about
    /// it. After [`AlreadyGone`](ReleaseOutcome::AlreadyGone), a handle's [`taken_over`](LeaseHandle::taken_over) tells whether
    /// another client had the lock before the deadline.
    ///
    /// # Cancel safety
    /// If the future is dropped, the release goes on in the background.
    pub async fn release(mut self) -> ReleaseOutcome {
        // Read first: afterwards, the last owner may release it.
        let was_held = self.is_held();
        match self.leave() {
            true => self.handle.release().await,
            false if was_held => ReleaseOutcome::StillHeld,
            false => ReleaseOutcome::AlreadyGone,
        }
    }

    /// Keeps the lock for at least this time, as [`LockRequest::min_hold`](crate::LockRequest::min_hold) does. For work that may turn
    /// out not to be due: call this when it starts. Never shortens a minimum, and does nothing once the lease has ended.
    ///
    /// # Errors
    /// [`ConfigError::MinHold`] or [`ConfigError::ShortenedTtl`] if `least` is longer than the TTL.
    pub fn min_hold(&self, least: Duration) -> Result<(), ConfigError> {
        let state = &self.handle.state;
        // The TTL that the nodes have confirmed: a nested lease may be asking for a longer one.
        let confirmed = LockSettings {
            ttl: state.ttl(),
            ..state.settings()
        };
        confirmed.check_min_hold(least)?;
        state.keep_for(least);
        Ok(())
    }

    /// Detaches the lease from this process: it is neither renewed nor released any more, and its lock stays held until
    /// its TTL is over. Another process may [go on with it](crate::Redlock::attach). Returns `None` if the lease had ended,
    /// or if another lease of its [`Scope`](crate::Scope) still has the lock. The remaining keys of a lost lease are left to expire.
    ///
    /// For locks that outlive a process, such as the steps of a script. If no process goes on with it, the lock blocks the
    /// resource for the rest of the TTL. The minimum and the maximum hold [stay in force](DetachedLease#limits).
    ///
    /// If the guard window has [shortened the TTL](crate::LockRequest::ttl), the lock would end earlier than the caller expects. The result is
    /// then `None`, with an error in the log, and the lock is left to expire. [`try_detach`](Self::try_detach) returns that error.
    pub fn detach(self) -> Option<DetachedLease> {
        let resource = self.state().resource.clone();
        self.try_detach().unwrap_or_else(|error| {
            tracing::error!(target: LOG_TARGET, resource = &*resource, "not detached, but left to expire: {error}");
            None
        })
    }

    /// Detaches the lease as [`detach`](Self::detach) does.
    ///
    /// # Errors
    /// [`ConfigError::ShortenedTtl`] if the guard window has shortened the TTL. The lock is left to expire.
    pub fn try_detach(self) -> Result<Option<DetachedLease>, ConfigError> {
        let settings = self.state().settings();
        // The keys stay even after a refusal: the caller's work may be under way.
        let detached = self.leave_keys();
        if detached.is_some() {
            settings.check_full_ttl("a detached lease")?;
        }
        Ok(detached)
    }

    fn leave_keys(mut self) -> Option<DetachedLease> {
        // The hold goes on elsewhere, so its length is unknown.
        self.mark_unused();
        if !self.leave() {
            return None;
        }
        let state = &self.handle.state;
        let claim = match state.end() {
            Ended::Held(claim) => claim,
            Ended::Lost(claim) => {
                claim.detach();
                return None;
            }
            Ended::NoKeys => return None,
        };
        claim.context().clock.lease_detached();
        claim.detach();
        metrics::released(state.settings().label, "detached");
        Some(DetachedLease::of(state))
    }
}

impl Deref for Lease {
    type Target = LeaseHandle;

    fn deref(&self) -> &LeaseHandle {
        &self.handle
    }
}

impl Drop for Lease {
    /// Releases in the background. Neither blocks nor panics, also outside of a runtime.
    fn drop(&mut self) {
        if !self.leave() {
            return;
        }
        let state = &self.handle.state;
        if let Ended::Held(claim) = state.end() {
            metrics::released(state.settings().label, "dropped");
            let _entered = claim.span().enter();
            tracing::debug!(
                target: LOG_TARGET,
                held_ms = state.held_ms(),
                "dropped: is released in the background"
            );
        }
    }
}

/// Logs the outcome of a release, in its span.
fn report_release(state: &LeaseState, outcome: &ReleaseOutcome) {
    Span::current().record("outcome", outcome.kind());
    match outcome {
        ReleaseOutcome::Released => {
            tracing::debug!(target: LOG_TARGET, held_ms = state.held_ms(), "released")
        }
        ReleaseOutcome::StillHeld => {}
        // The lease was lost unnoticed.
        ReleaseOutcome::AlreadyGone => {
            let (resource, held_ms) = (&*state.resource, state.held_ms());
            tracing::warn!(target: LOG_TARGET, resource, held_ms, "gone before it was released");
            metrics::lost(state.settings().label, "gone");
        }
        ReleaseOutcome::Uncertain(votes) => {
            tracing::debug!(target: LOG_TARGET, held_ms = state.held_ms(), cause = %votes, "release not confirmed");
        }
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.handle.fmt_as("Lease", f)
    }
}

/// A view of a [`Lease`]: may watch and extend it, but not release it. Cheap to clone.
#[derive(Clone)]
pub struct LeaseHandle {
    state: Arc<LeaseState>,
}

impl LeaseHandle {
    /// Returns the locked resource.
    pub fn resource(&self) -> &str {
        &self.state.resource
    }

    /// Returns the value of the lock's keys on the nodes. A client that knows it can delete them.
    pub fn owner(&self) -> OwnerToken {
        self.state.owner
    }

    /// Returns the fencing token. It is larger than the token of every lease on this resource that was acquired before this
    /// attempt began. Extensions do not change it. `None` with [`fencing(false)`](crate::LockRequest::fencing), and
    /// for a [reader](Self::read_token).
    ///
    /// Send it with every write, and have the store refuse a token that is smaller than the largest it has seen. No lock can keep a
    /// holder that was paused for longer than its lease from writing; the store can. `docs/stores.md` has patterns for
    /// databases; [`FenceGate`](crate::FenceGate) is one for data in the process.
    ///
    /// ```
    /// # fn show(lease: &quorlock::Lease) {
    /// // As a parameter of a statement that ends in `AND fencing_token <= $1`. NULL, where there is none, updates nothing.
    /// let parameter: Option<i64> = lease.fencing_token().map(i64::from);
    /// # }
    /// ```
    pub fn fencing_token(&self) -> Option<FencingToken> {
        self.state.token.filter(|_| !self.is_shared())
    }

    /// Returns the token for reads: a [reader's](crate::LockRequest::shared), or a writer's own. `None` with
    /// [`fencing(false)`](crate::LockRequest::fencing).
    pub fn read_token(&self) -> Option<ReadToken> {
        self.state.token.map(ReadToken)
    }

    /// Returns whether this is a [reader's](crate::LockRequest::shared) lease. A reader that nests in a writer of its
    /// [`Scope`](crate::Scope) shares the writer's lease.
    pub fn is_shared(&self) -> bool {
        self.state.settings().kind == Kind::Reader
    }

    /// Returns the number of a [semaphore's](crate::Redlock::semaphore) permit, from 0. `None` for a lock.
    pub fn permit(&self) -> Option<usize> {
        let limit = self.state.settings().kind.limit();
        limit.map(|_| self.state.owner.permit().into())
    }

    /// Returns the moment at which the lock counts as lost. An extension moves it, to `t0 + TTL - drift` at most, where `t0` is from
    /// before the last successful request was sent.
    ///
    /// The deadline may also move earlier, if the machine was suspended, or if nodes' clocks were put forward.
    /// So call this again instead of keeping the value, or wait for [`lost`](Self::lost) or [`expiring`](Self::expiring).
    pub fn deadline(&self) -> Instant {
        self.state.instant(self.state.deadline()).into_std()
    }

    /// Returns the time until the deadline; zero once the lease has ended.
    pub fn remaining(&self) -> Duration {
        self.state.remaining()
    }

    /// Returns whether the lease is held: neither lost nor released, and its deadline has not passed.
    ///
    /// The answer may be out of date when the caller reads it. Use it to give up early, not to justify a write.
    pub fn is_held(&self) -> bool {
        self.state.is_held()
    }

    /// Returns how many attempts it took to acquire the lock; 1 if it was attached.
    pub fn attempts(&self) -> u32 {
        self.state.taken.attempts
    }

    /// Returns how long it took to acquire the lock, from the call on.
    pub fn waited(&self) -> Duration {
        self.state.taken.waited
    }

    /// Returns when the lock was acquired, by this machine's clock.
    pub fn acquired_at(&self) -> SystemTime {
        self.state.taken.at
    }

    /// Returns how often the lease was renewed or extended so far.
    pub fn renewals(&self) -> u64 {
        self.state.renewals()
    }

    /// Returns the TTL that is set on the nodes.
    pub fn ttl(&self) -> Duration {
        self.state.ttl()
    }

    /// Returns the nodes' answers to the acquire. Nodes that it did not wait for have none.
    pub fn votes(&self) -> &Votes {
        &self.state.votes
    }

    /// Waits until the lease is lost: at the deadline at the latest, also if no node answers. Earlier if a quorum of nodes denies
    /// a renewal or an extension. Never returns if the lease is released or dropped first.
    ///
    /// A lease with a watchdog and a TTL above three seconds listens for a [break](crate::Redlock::break_lock), from a second
    /// after the acquire. Any other lease notices a break only when it is next renewed or extended.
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
        self.state.lost_or_within(Duration::ZERO).await
    }

    /// Returns the loss if another client is known to have taken the lock before the deadline: a quorum of nodes said so to a renewal,
    /// or to the release. The work may then have overlapped with that client's. Call this after the release, on a
    /// [handle](Lease::handle); [`run`](crate::LockRequest::run) does.
    ///
    /// `None` proves nothing. Nodes that are silent or were emptied name no other client.
    pub fn taken_over(&self) -> Option<Lost> {
        self.state.taken_over()
    }

    /// Waits until the lease is lost *or has no more than `lead` left*: time to stop the work while the lock is still held.
    ///
    /// With a watchdog, a lease that is renewed in time always has about 60 % of its TTL left. With a longer `lead`, this returns
    /// although nothing is wrong.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn expiring(&self, lead: Duration) -> Lost {
        self.state.lost_or_within(lead).await
    }

    /// Returns a token that is cancelled when the lease ends: when it is lost, as [`lost`](Self::lost) tells, and when it is released or
    /// dropped. For work that is spread over tasks. It is cancelled too when the runtime ends on which the manager was connected.
    ///
    /// Each call starts a task that ends with the lease: call it once, and clone the token.
    pub fn cancellation_token(&self) -> CancellationToken {
        let token = CancellationToken::new();
        self.cancel_at_end(&token);
        token
    }

    fn cancel_at_end(&self, token: &CancellationToken) {
        let (state, cancels) = (self.state.clone(), token.clone().drop_guard());
        self.state.runtime().spawn(async move {
            state.ended().await;
            drop(cancels);
        });
    }

    /// Asks all nodes to keep the lock for a full TTL from now. Returns the time until the new deadline.
    ///
    /// Not needed with a watchdog. Never shortens a lease.
    ///
    /// # Errors
    /// [`ExtendError::NoQuorum`] changes nothing: the old deadline stands, and the call may be repeated.
    /// [`ExtendError::Lost`] if the lease has been lost, also if a quorum of nodes says so now.
    ///
    /// # Cancel safety
    /// Cancel safe: nodes may extend, but the deadline stays where it was.
    pub async fn extend(&self) -> Result<Duration, ExtendError> {
        renew(&self.state).await?;
        Ok(self.remaining())
    }

    /// Returns how the lease has ended; `None` while it is held. For its owner, who has not released it.
    pub(crate) fn loss_if_ended(&self) -> Option<Lost> {
        (!self.is_held()).then(|| self.state.loss())
    }

    /// Releases the lock, whichever leases own it.
    pub(crate) async fn release(&self) -> ReleaseOutcome {
        let state = &self.state;
        let pending = OutcomeGuard::release(state.settings().label);
        let Ended::Held(claim) = state.end() else {
            pending.ended(ReleaseOutcome::AlreadyGone.kind());
            return ReleaseOutcome::AlreadyGone;
        };
        let span = spans::release(claim.span());
        let kept_until = state.instant(state.started + state.settings().min_hold);
        let release = release::on_all_lists(claim, state.is_of_joint_view(), kept_until);
        let Deletion { outcome, denial } = release.instrument(span.clone()).await;
        if let Some(votes) = denial {
            state.record_denial(&votes);
        }
        pending.ended(outcome.kind());
        span.in_scope(|| report_release(state, &outcome));
        outcome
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
