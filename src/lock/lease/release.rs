//! How an owner ends a lease: by releasing, dropping or detaching it (L1, L2, H6).
//!
//! All three have the same steps:
//! 1. The `Lease` stops being an owner. Only the last owner of a nested lock goes on.
//! 2. `SharedLease::give_up` ends the lease, which stops the watchdog, and returns the `Hold` on the keys.
//! 3. The hold is released, dropped or detached, as `src/lock/hold.rs` shows.

use std::mem;
use std::pin::pin;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::shared::{LOG_TARGET, SharedLease};
use super::state::GivenUp;
use super::{DetachedLease, Lease, LeaseHandle, Left};
use crate::error::ReleaseOutcome;
use crate::lock::hold::Hold;
use crate::options::LockSettings;
use crate::protocol::ttl::{is_tight, ttl_for_hold, whole_seconds};
use crate::request::Request;
use crate::request::claim::ReleaseResult;
use crate::request::context::Recurring;
use crate::request::round::Round;
use crate::sys::heap::pin_in_place;
use crate::sys::metrics::{self, OutcomeGuard};
use crate::sys::runtime::Stage;
use crate::sys::spans::Instrument;
use crate::sys::timer::timeout;
use crate::sys::{log, millis, reports, spans};

/// How long a drop blocks for the second client's release, once the first client's runtime has ended (L18).
const MAX_DROP_WAIT: Duration = Duration::from_secs(1);

impl Lease {
    /// Gives up this value's ownership.
    pub(super) fn leave(&mut self) -> Left {
        if !mem::take(&mut self.is_owner) {
            return Left::Earlier;
        }
        let lease = self.shared();
        let mut state = lease.lock_current();
        if !state.remove_owner() {
            // Read under the mutex: afterwards, another owner may release the lock at any time.
            let was_held = !state.remaining(lease.now()).is_zero();
            return Left::OtherOwners { was_held };
        }
        // Without a label and with a watchdog, nothing uses the hold time.
        if lease.label.is_some() || !state.settings().watchdog {
            let settings = *state.settings();
            drop(state);
            record_hold_time(lease, &settings);
        }
        Left::AsLastOwner
    }

    /// Ends the lease without deleting its keys. Returns `None` if it was not held, or if it has other owners.
    pub(super) fn leave_keys(mut self) -> Option<DetachedLease> {
        // The hold continues in another process, so its duration is unknown.
        self.mark_unused();
        if self.leave() != Left::AsLastOwner {
            return None;
        }
        let lease = self.shared();
        lease.detach().then(|| DetachedLease::of(lease))
    }

    /// Leaks a forked child's copy of its parent's lease. Ending it would take mutexes, which one of the
    /// parent's threads may have held at the fork (L12).
    #[cold]
    fn abandon_copy(&mut self) {
        self.shared().dropped_copies.fetch_add(1, SeqCst);
        mem::forget(self.handle());
        // If the client goes on here, the lease leaves its list, or a daemon's drain would wait for it.
        let has_lost_threads = self.shared().runtime().has_lost_threads();
        mem::forget(
            self.ownership
                .take_if(|listed| has_lost_threads || listed.is_list_locked()),
        );
    }
}

impl SharedLease {
    /// Returns whether a forked child has dropped all owners that are left.
    pub(super) fn is_abandoned(&self) -> bool {
        let dropped = self.dropped_copies.load(SeqCst);
        dropped > 0 && dropped == self.owners()
    }

    /// Ends the lease without deleting its keys. Returns whether it was held.
    pub(super) fn detach(&self) -> bool {
        self.is_detached.store(true, SeqCst);
        match self.give_up() {
            GivenUp::Held(mut hold) => {
                self.clients.first.clock().lease_detached();
                self.client().clock.lease_detached();
                hold.detach();
                metrics::released(self.label, "detached");
                true
            }
            GivenUp::Lost(mut hold) => {
                hold.detach();
                false
            }
            GivenUp::NoKeys => false,
        }
    }

    /// Returns whether the lease's keys may still block the lock. Short keys expire with a lost lease, or soon after it.
    fn may_block_lock(&self) -> bool {
        if self.is_held() {
            return true;
        }
        let state = self.lock();
        state
            .keys()
            .is_some_and(|hold| has_long_keys_left(hold, state.settings()))
    }

    /// Returns the time since the start of the successful attempt.
    pub(super) fn age(&self) -> Duration {
        self.now().since(self.started)
    }

    /// Returns for how long the keys may block the lock, at most, if nobody deletes them.
    pub(crate) fn longest_block(&self) -> Duration {
        self.settings().key_ttl_at(self.age())
    }

    /// Makes a drain fail until the keys have expired.
    fn report_unreleased(&self) {
        let expiry = Instant::now() + self.longest_block();
        self.leases.add_unreleased(self.resource.clone(), expiry);
    }
}

impl Drop for Lease {
    /// Releases in the background. Does not panic, also outside of a runtime. Blocks only if the client's runtime has ended, for a
    /// second at most. A lease that is dropped with that runtime's tasks keeps its lock until the TTL is over.
    fn drop(&mut self) {
        if self.is_owner && self.is_inherited() {
            return self.abandon_copy();
        }
        if self.leave() != Left::AsLastOwner {
            return;
        }
        let lease = self.shared();
        let rescue = lease.leases.rescue.as_ref();
        match rescue.map_or(Stage::Running, |rescue| rescue.runtime_stage()) {
            Stage::Running => {}
            // The runtime waits for its blocking threads, so one that the owner has started may still be working.
            Stage::DroppingTasks => {
                let may_block_lock = lease.may_block_lock();
                lease.detach();
                if may_block_lock {
                    lease.report_unreleased();
                }
            }
            Stage::Ended => {
                if lease.may_block_lock() && !self.release_blocking() {
                    lease.report_unreleased();
                }
            }
        }
        let given_up = lease.give_up();
        if let GivenUp::Held(hold) = &given_up {
            metrics::released(lease.label, "dropped");
            let (span, held_ms) = (hold.span().clone(), lease.held_ms());
            reports::safely(move || {
                let _entered = span.enter();
                log::debug!(target: LOG_TARGET, held_ms, "lease dropped; releasing it in the background");
            });
        }
        // Dropping `given_up` deletes the keys, also the remaining keys of a lost lease.
        drop(given_up);
    }
}

impl LeaseHandle {
    /// Returns for how long the keys may block the lock if nobody deletes them. `None` unless they are long (E11).
    #[cfg(feature = "_tool")]
    pub(crate) fn time_of_long_keys(&self) -> Option<Duration> {
        let lease = &self.shared;
        lease.settings().has_long_keys().then(|| lease.longest_block())
    }

    /// Lets the second client release the lock, and returns whether a quorum has replied in time. This waits because the process
    /// may exit right afterwards.
    fn release_blocking(&self) -> bool {
        let (lease, (done, outcome)) = (self.clone(), mpsc::channel());
        // On a new thread, because this one may be exiting, and could then not enter a runtime.
        let _ = thread::Builder::new().name("quorlock".into()).spawn(move || {
            if lease.shared.leave_ended_runtime() {
                let runtime = lease.shared.client().runtime.clone();
                runtime.spawn(async move { done.send(lease.release().await) });
            }
        });
        matches!(
            outcome.recv_timeout(MAX_DROP_WAIT),
            Ok(ReleaseOutcome::Released | ReleaseOutcome::AlreadyGone)
        )
    }

    /// Releases the lock, regardless of how many `Lease` values own it.
    #[inline(never)]
    pub(crate) fn release(&self) -> BoxFuture<'_, ReleaseOutcome> {
        let lease = &self.shared;
        pin_in_place(move || async move {
            let metric = OutcomeGuard::release(lease.label);
            let may_be_connecting = lease.leave_ended_runtime();
            let (mut hold, was_lost) = match lease.give_up() {
                GivenUp::Held(hold) => (hold, false),
                // The process may exit next, and a deletion in the background would end with it (E11).
                GivenUp::Lost(hold) if has_long_keys_left(&hold, &lease.settings()) => (hold, true),
                // Dropping a lost lease's hold deletes the remaining keys in the background.
                GivenUp::Lost(_) | GivenUp::NoKeys => {
                    metric.ended(ReleaseOutcome::AlreadyGone.kind());
                    return ReleaseOutcome::AlreadyGone;
                }
            };
            if may_be_connecting {
                Box::pin(lease.client().connected()).await;
            }
            // The first client's deletion must follow the outcome, or this release might find no key (E7).
            let former = hold.take_former();
            let span = spans::release(hold.span());
            let ReleaseResult { outcome, denial } = if lease.lock().view().lists().is_joint() {
                let keep_until = lease.instant(lease.started + lease.settings().min_hold);
                // Boxed, so that this rare case does not make every release's future larger.
                Box::pin(release_on_old_and_new_nodes(hold, keep_until).instrument(span.clone())).await
            } else {
                // Pinned first, so that `instrument` does not copy the large future.
                pin!(hold.release()).instrument(span.clone()).await
            };
            drop(former);
            if matches!(outcome, ReleaseOutcome::Uncertain(_)) && lease.runtime().has_ended() {
                lease.report_unreleased();
            }
            // The loss has been reported already, and a confirmed deletion does not undo it.
            if was_lost && !matches!(outcome, ReleaseOutcome::Uncertain(_)) {
                metric.ended(ReleaseOutcome::AlreadyGone.kind());
                span.record("outcome", ReleaseOutcome::AlreadyGone.kind());
                return ReleaseOutcome::AlreadyGone;
            }
            if let Some(votes) = denial {
                lease.lock_current().record_denial(&votes, lease.now());
            }
            metric.ended(outcome.kind());
            span.record("outcome", outcome.kind());
            let _entered = span.enter();
            log_release(lease, &outcome);
            outcome
        })
    }
}

/// Returns whether a lease that has ended may have left long keys, which this process must delete (E11). In a
/// forked child, the keys are those of the parent, which may still be renewing them (L12).
fn has_long_keys_left(hold: &Hold, settings: &LockSettings) -> bool {
    settings.has_long_keys() && hold.is_responsible() && !hold.has_expired()
}

/// Deletes the keys of a lease. `keep_until` is the end of its minimum hold.
///
/// While the node set is changing, keys on either the old or the new nodes block the lock (N3). The key may have been copied to the
/// new nodes, so the release also waits for a quorum of them.
pub(crate) async fn release_on_old_and_new_nodes(hold: Hold, keep_until: Instant) -> ReleaseResult {
    let requester = hold.requester();
    if !requester.context().nodes().lists().is_joint() {
        return hold.release().await;
    }
    let (context, limit) = (requester.context().clone(), requester.release_timeout);
    let request = Request::silent_deletion(requester.key().clone(), requester.owner(), Some(keep_until));
    let result = hold.release().await;
    if result.outcome != ReleaseOutcome::Released {
        return result;
    }
    // The release above waited only for the old nodes. Send a second deletion: any reply to it shows that the node has executed the
    // release.
    let mut round = Round::start(&context.nodes(), &request, limit, &context);
    let replies = async { while !has_quorum_replied(&round) && round.next_answer().await.is_some() {} };
    timeout(&context.runtime, limit, replies).await;
    if has_quorum_replied(&round) {
        return result;
    }
    round.time_out();
    ReleaseResult {
        outcome: ReleaseOutcome::Uncertain(round.votes()),
        denial: None,
    }
}

fn has_quorum_replied(round: &Round) -> bool {
    round
        .nodes()
        .lists()
        .have_quorum(|node| round.outcome(node).is_some())
}

/// Logs the outcome of a release. Call it in the release's span.
fn log_release(lease: &SharedLease, outcome: &ReleaseOutcome) {
    match outcome {
        ReleaseOutcome::Released => {
            log::debug!(target: LOG_TARGET, held_ms = lease.held_ms(), "released")
        }
        ReleaseOutcome::StillHeld => {}
        // The lease had been lost without anybody noticing.
        ReleaseOutcome::AlreadyGone => {
            let (resource, held_ms) = (&*lease.resource, lease.held_ms());
            log::warn!(target: LOG_TARGET, resource, held_ms, "the lock was gone before it was released");
            metrics::lost(lease.label, "gone");
        }
        ReleaseOutcome::Uncertain(votes)
            if lease.settings().has_long_keys()
                && lease
                    .clients
                    .first
                    .history()
                    .mark_due(Recurring::UncertainRelease, Instant::now()) =>
        {
            let blocked = humantime::format_duration(whole_seconds(lease.longest_block()));
            log::warn!(
                target: LOG_TARGET,
                resource = &*lease.resource,
                cause = %votes,
                "release not confirmed: if this process exits before the nodes answer, the lock may stay blocked for \
                 up to {blocked}. Call drain before the exit"
            );
        }
        ReleaseOutcome::Uncertain(votes) => {
            log::debug!(target: LOG_TARGET, held_ms = lease.held_ms(), cause = %votes, "release not confirmed");
        }
    }
}

/// Records how long the owner kept the lease, including any time after its loss. Warns, once for each label, if a lease without a
/// watchdog came close to its TTL.
fn record_hold_time(lease: &SharedLease, settings: &LockSettings) {
    let Some(held_from) = settings.held_from else {
        return;
    };
    let (ttl, label, now) = (settings.lease_ttl, lease.label, lease.now());
    let held = now.since(lease.started + held_from);
    // Locks without a label are unrelated to each other, so their hold times predict nothing.
    if let Some(label) = label {
        lease.clients.first.history().record_hold(label, held);
    }
    if settings.watchdog || !is_tight(held, ttl) {
        return;
    }
    // The owner may have called `extend`, so check how much of the latest TTL was used.
    let used = ttl.saturating_sub(lease.deadline().since(now));
    if is_tight(used, ttl) && lease.clients.first.history().mark_tight_ttl_warned(label) {
        let (resource, held_ms, ttl_ms) = (lease.resource.clone(), millis(held), millis(ttl));
        let advised = humantime::format_duration(whole_seconds(ttl_for_hold(held)));
        reports::safely(move || {
            log::warn!(
                target: LOG_TARGET,
                resource = &*resource,
                label,
                held_ms,
                ttl_ms,
                "held for most of its TTL or longer: use the watchdog, or a TTL of {advised}"
            );
        });
    }
}
