//! The mutable state of a lease, as a state machine that does no I/O and reads no clock.
//!
//! ```text
//!        lose()          give_up()
//! Held ---------> Lost -------------> Lost, without its keys
//!   |
//!   | give_up()
//!   v
//! Released
//! ```
//!
//! While the lease is `Held`, its *deadline* is the time until which a quorum's votes are trusted. A confirmed extension
//! moves the deadline later. A maximum hold, or a node's clock that jumps forward, moves it earlier.
//!
//! [`SharedLease`](super::shared::SharedLease) keeps this state behind its one mutex and passes in the current time.

#[cfg(test)]
mod tests;

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use crate::error::LossReason;
use crate::node::votes::Votes;
use crate::options::LockSettings;
use crate::protocol::expiry::Expiries;
use crate::protocol::quorum::Lists;
use crate::sys::clock::{LeaseCount, Moment};
use crate::sys::metrics::GaugeGuard;

/// A view: one version of the node set. A node's index is valid only within its view.
pub(super) trait NodeView: Clone {
    /// Increases with each change of the node set.
    fn version(&self) -> u64;
    fn lists(&self) -> Lists;
    fn name(&self, node: usize) -> Arc<str>;
    /// Returns how far the node's clock has jumped forward in total. Its keys expire that much earlier.
    fn clock_advanced(&self, node: usize) -> Duration;
}

/// The state of one lease. `K` is the lease's `Hold`: the guard that deletes the lock's keys on the nodes when it is dropped.
///
/// No method drops a `K`, because that sends requests. The keys are returned to the caller, who drops them after unlocking.
pub(super) struct LeaseState<K, V> {
    phase: Phase<K>,
    /// `None` once the lease has ended, and the counters have been taken.
    counters: Option<HeldCounters>,
    /// The number of `Lease` values that own the lock. It exceeds 1 if a scope acquires the same resource again (S1).
    owners: usize,
    settings: LockSettings,
    /// The time just before the acquire was sent. `expiries` and the minimum and maximum hold count from here (A5).
    started: Moment,
    deadline: Moment,
    /// The view of the last confirmed extension, or of the acquire.
    view: V,
    is_view_of_former_client: bool,
    /// Until when each node in `view` keeps the key.
    expiries: Expiries,
    /// The number of clock jumps that `deadline` accounts for.
    seen_clock_jumps: u64,
    acquire: AcquireTerms,
    last_confirmed: LastConfirmed,
    renewals: u64,
    /// The replies to the last extension, if that extension failed.
    last_failure: Option<Box<Votes>>,
    /// Why the second client could not rescue the lease, if it has tried since the last renewal (L10).
    failed_rescue: Option<Arc<str>>,
    /// Whether the last renewal that was logged had failed. Only the first failure in a row causes a warning.
    is_renewal_failing: bool,
    /// Replies that prove that another client had the lock before the deadline (E7). Boxed, because they are rare.
    taken_over: Option<Box<Votes>>,
}

/// A lease starts as `Held` and leaves that phase once.
enum Phase<K> {
    Held {
        keys: K,
    },
    /// The remaining keys stay until the owner gives the lease up. They keep the next holder out while the work is stopping (E6).
    Lost {
        reason: LossReason,
        keys: Option<K>,
    },
    /// Released, dropped or detached by its owner.
    Released,
}

/// Guards that count the lease as held until they are dropped.
pub(super) struct HeldCounters {
    /// While the client counts any lease, its clock checks whether the machine was suspended.
    pub(super) _clock: LeaseCount,
    pub(super) _gauge: GaugeGuard,
}

/// The acquire's view and validity, which are needed to count a slow node's grant that arrives after the lease began.
struct AcquireTerms {
    view_version: u64,
    validity: Duration,
}

/// Facts about the last request that a quorum confirmed: an extension, or the acquire.
struct LastConfirmed {
    /// The deadline that resulted. If the current deadline is earlier, a node's clock has jumped since.
    deadline: Moment,
    /// The total time for which this machine had been suspended by then.
    slept: Duration,
    /// The longest TTLs confirmed so far. `settings` may already ask for longer ones.
    lease_ttl: Duration,
    key_ttl: Duration,
}

/// An extension that was sent to the nodes.
pub(super) struct Extension<'a, V> {
    pub(super) view: &'a V,
    /// The time just before the extension was sent.
    pub(super) sent: Moment,
    pub(super) lease_ttl: Duration,
    /// As in the lease's settings. The maximum hold may have shortened the time that was sent.
    pub(super) key_ttl: Duration,
    /// The lease TTL minus the allowance for clock drift.
    pub(super) validity: Duration,
}

/// What the owner gets when it gives up a lease.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum GivenUp<K> {
    /// The lease was held until now.
    Held(K),
    /// The lease had been lost. These are its remaining keys.
    Lost(K),
    /// The keys had already been taken.
    NoKeys,
}

impl<K, V: NodeView> LeaseState<K, V> {
    /// Returns the state of a lease that has just been granted. `slept` is the total time for which this machine has been suspended.
    #[inline(always)]
    pub(super) fn new(
        keys: K,
        counters: HeldCounters,
        settings: LockSettings,
        started: Moment,
        view: V,
        expiries: Expiries,
        slept: Duration,
    ) -> Self {
        let deadline = started + settings.first_validity();
        LeaseState {
            phase: Phase::Held { keys },
            counters: Some(counters),
            owners: 1,
            settings,
            started,
            deadline,
            acquire: AcquireTerms {
                view_version: view.version(),
                validity: settings.validity,
            },
            view,
            is_view_of_former_client: false,
            expiries,
            seen_clock_jumps: 0,
            last_confirmed: LastConfirmed {
                deadline,
                slept,
                lease_ttl: settings.lease_ttl,
                key_ttl: settings.key_ttl,
            },
            renewals: 0,
            last_failure: None,
            failed_rescue: None,
            is_renewal_failing: false,
            taken_over: None,
        }
    }

    // Settings and owners.

    pub(super) fn settings(&self) -> &LockSettings {
        &self.settings
    }

    /// Changes the settings. A new maximum hold may move the deadline earlier.
    pub(super) fn change_settings<T>(&mut self, change: impl FnOnce(&mut LockSettings) -> T) -> T {
        let result = change(&mut self.settings);
        debug_assert!(
            self.settings.lease_ttl >= self.last_confirmed.lease_ttl,
            "a lease's TTL never shrinks"
        );
        if let Some(end) = self.max_hold_end() {
            self.deadline = self.deadline.min(end);
        }
        result
    }

    pub(super) fn owners(&self) -> usize {
        self.owners
    }

    /// Counts one more `Lease` value as an owner, for a re-entrant acquire. Returns `false` if the last owner has already left,
    /// because the lock is then being released.
    pub(super) fn add_owner(&mut self) -> bool {
        if self.owners == 0 {
            return false;
        }
        self.owners += 1;
        true
    }

    /// Removes an owner. Returns whether it was the last one.
    pub(super) fn remove_owner(&mut self) -> bool {
        debug_assert!(self.owners > 0, "each owner leaves once");
        self.owners -= 1;
        self.owners == 0
    }

    // The deadline.

    pub(super) fn deadline(&self) -> Moment {
        self.deadline
    }

    /// Returns the time until the deadline, or zero if the lease has ended.
    pub(super) fn remaining(&self, now: Moment) -> Duration {
        if self.has_ended() {
            return Duration::ZERO;
        }
        self.deadline.since(now)
    }

    /// Returns whether the deadline has passed although the lease has not been marked as lost yet.
    pub(super) fn is_overdue(&self, now: Moment) -> bool {
        !self.has_ended() && now >= self.deadline
    }

    /// Returns the end of the maximum hold, which the deadline never exceeds (E5).
    pub(super) fn max_hold_end(&self) -> Option<Moment> {
        self.started.checked_add(self.settings.max_hold?)
    }

    /// Returns whether the deadline is at the end of the maximum hold, so that no extension can move it.
    pub(super) fn is_capped(&self) -> bool {
        self.max_hold_end().is_some_and(|end| self.deadline >= end)
    }

    /// Recomputes the deadline if the number of clock jumps has changed. Returns whether the deadline moved earlier.
    ///
    /// Keys expire by the node's clock, so they expire early on a node whose clock has jumped forward. Slow nodes may make up for those
    /// keys: `late_grants` returns the nodes that granted the acquire after a quorum had, each with its clock's total jump before the
    /// acquire.
    pub(super) fn apply_clock_jumps(
        &mut self,
        jumps: u64,
        late_grants: impl FnOnce(&K, &V) -> Vec<(usize, Duration)>,
    ) -> bool {
        if jumps == self.seen_clock_jumps {
            return false;
        }
        self.seen_clock_jumps = jumps;
        // The grants refer to nodes by their index in the acquire's view, so they count only if the view has not changed.
        if self.view.version() == self.acquire.view_version
            && let Some(keys) = self.keys()
        {
            for (node, clock_advanced) in late_grants(keys, &self.view) {
                self.expiries.confirm(node, self.acquire.validity, clock_advanced);
            }
        }
        let kept_until = self.kept_until();
        if kept_until >= self.deadline {
            return false;
        }
        self.deadline = kept_until;
        true
    }

    /// Returns until when a quorum keeps the key, limited by the maximum hold.
    fn kept_until(&self) -> Moment {
        let kept_for = self.expiries.quorum_until(|node| self.view.clock_advanced(node));
        self.started + self.settings.cap_at_max_hold(kept_for)
    }

    // Extensions.

    pub(super) fn view(&self) -> &V {
        &self.view
    }

    pub(super) fn confirmed_lease_ttl(&self) -> Duration {
        self.last_confirmed.lease_ttl
    }

    pub(super) fn confirmed_key_ttl(&self) -> Duration {
        self.last_confirmed.key_ttl
    }

    pub(super) fn renewals(&self) -> u64 {
        self.renewals
    }

    /// Returns the keys for sending an extension or a repair. `None` if the lease has ended or its deadline has passed.
    pub(super) fn keys_if_held(&mut self, now: Moment) -> Option<&mut K> {
        match &mut self.phase {
            Phase::Held { keys } if now < self.deadline => Some(keys),
            _ => None,
        }
    }

    /// Records an extension that a quorum has confirmed (E1). `confirmed` yields each confirming node, and how far its clock had jumped
    /// forward when the extension was sent.
    ///
    /// Returns `false`, and changes nothing, if the lease has ended or its deadline has passed: its loss may have been reported already.
    pub(super) fn record_renewal(
        &mut self,
        extension: &Extension<'_, V>,
        confirmed: impl IntoIterator<Item = (usize, Duration)>,
        now: Moment,
        slept: Duration,
    ) -> bool {
        if self.remaining(now).is_zero() {
            return false;
        }
        if mem::take(&mut self.is_view_of_former_client) || extension.view.version() > self.view.version() {
            self.view = extension.view.clone();
            self.expiries = Expiries::new(self.view.lists());
        }
        for (node, clock_advanced) in confirmed {
            self.record_confirmation(extension, node, clock_advanced);
        }
        self.deadline = self.deadline.max(self.kept_until());
        debug_assert!(self.max_hold_end().is_none_or(|end| self.deadline <= end));
        self.last_confirmed = LastConfirmed {
            deadline: self.deadline,
            slept,
            lease_ttl: self.last_confirmed.lease_ttl.max(extension.lease_ttl),
            key_ttl: self.last_confirmed.key_ttl.max(extension.key_ttl),
        };
        self.settings.ttl_confirmed(extension.lease_ttl);
        self.renewals += 1;
        self.last_failure = None;
        self.failed_rescue = None;
        true
    }

    /// Records that another client renews the lease from now on (L10). Each client counts clock jumps from its own start, so
    /// the confirmations of the two cannot be compared. The deadline stays until the next renewal.
    pub(super) fn change_client(&mut self) {
        self.is_view_of_former_client = true;
        self.failed_rescue = None;
        self.seen_clock_jumps = u64::MAX;
    }

    /// Records that one node has extended the key. This does not move the deadline, but counts when the deadline is next computed.
    pub(super) fn record_confirmation(
        &mut self,
        extension: &Extension<'_, V>,
        node: usize,
        clock_advanced: Duration,
    ) {
        // In another view, the same index may mean another node.
        if extension.view.version() == self.view.version() && !self.is_view_of_former_client {
            let kept_for = extension.sent.since(self.started) + extension.validity;
            self.expiries.confirm(node, kept_for, clock_advanced);
        }
    }

    /// Records the replies to an extension that no quorum has confirmed, to report them if the lease expires. The deadline does not move
    /// (E1).
    pub(super) fn record_failure(&mut self, votes: Votes) {
        self.last_failure = Some(Box::new(votes));
    }

    pub(super) fn record_failed_rescue(&mut self, faults: Arc<str>) {
        self.failed_rescue = Some(faults);
    }

    pub(super) fn failed_rescue(&self) -> Option<Arc<str>> {
        self.failed_rescue.clone()
    }

    /// Sets whether renewals are failing, and returns the previous value.
    pub(super) fn replace_is_renewal_failing(&mut self, is_failing: bool) -> bool {
        mem::replace(&mut self.is_renewal_failing, is_failing)
    }

    /// Keeps the replies to a refused extension or release if they prove that the lock was taken over: a quorum has another client's key although the
    /// deadline has not passed (E7).
    pub(super) fn record_denial(&mut self, votes: &Votes, now: Moment) {
        if votes.show_other_holder() && now < self.deadline {
            self.taken_over = Some(Box::new(votes.clone()));
        }
    }

    pub(super) fn taken_over(&self) -> Option<&Votes> {
        self.taken_over.as_deref()
    }

    // The end.

    /// Returns whether the lease has been marked as lost, or was given up. This does not look at the deadline.
    pub(super) fn has_ended(&self) -> bool {
        !matches!(self.phase, Phase::Held { .. })
    }

    /// Returns why the lease was lost, if it has been marked as lost.
    pub(super) fn loss(&self) -> Option<&LossReason> {
        match &self.phase {
            Phase::Lost { reason, .. } => Some(reason),
            Phase::Held { .. } | Phase::Released => None,
        }
    }

    /// Returns the reason to report if the lease ends at its deadline.
    pub(super) fn expiry_reason(&self, now: Moment, slept: Duration) -> LossReason {
        if self.is_capped() {
            return LossReason::MaxHold;
        }
        if self.deadline < self.last_confirmed.deadline {
            let nodes = self.expiries.shortened(|node| self.view.clock_advanced(node));
            return LossReason::ClockPutForward {
                nodes: nodes.map(|node| self.view.name(node)).collect(),
            };
        }
        // A suspension is to blame if the deadline would not have passed without it.
        let slept = slept.saturating_sub(self.last_confirmed.slept);
        let now_if_awake = now.checked_sub(slept);
        if !slept.is_zero() && now_if_awake.is_some_and(|now| now < self.deadline) {
            return LossReason::Suspended { slept };
        }
        LossReason::Expired {
            last_failure: self.last_failure.as_deref().cloned(),
        }
    }

    /// Returns the keys of a held or lost lease, unless they have been taken.
    pub(super) fn keys(&self) -> Option<&K> {
        match &self.phase {
            Phase::Held { keys } => Some(keys),
            Phase::Lost { keys, .. } => keys.as_ref(),
            Phase::Released => None,
        }
    }

    /// Marks the lease as lost. Returns `false` if it had ended already.
    pub(super) fn lose(&mut self, reason: LossReason) -> bool {
        let Some(keys) = self.end_hold() else {
            return false;
        };
        self.phase = Phase::Lost {
            reason,
            keys: Some(keys),
        };
        true
    }

    /// Ends the lease on behalf of its owner, and returns the keys. A lost lease stays lost.
    pub(super) fn give_up(&mut self) -> GivenUp<K> {
        if let Some(keys) = self.end_hold() {
            return GivenUp::Held(keys);
        }
        self.take_lost_keys().map_or(GivenUp::NoKeys, GivenUp::Lost)
    }

    /// Takes the counters once the lease has ended. Dropping them calls the user's metrics recorder, so the caller unlocks the mutex first.
    pub(super) fn take_counters(&mut self) -> Option<HeldCounters> {
        if self.has_ended() {
            self.counters.take()
        } else {
            None
        }
    }

    /// Takes the remaining keys of a lost lease.
    pub(super) fn take_lost_keys(&mut self) -> Option<K> {
        match &mut self.phase {
            Phase::Lost { keys, .. } => keys.take(),
            Phase::Held { .. } | Phase::Released => None,
        }
    }

    /// Goes from `Held` to `Released`, and returns the keys. In any other phase, changes nothing.
    fn end_hold(&mut self) -> Option<K> {
        match mem::replace(&mut self.phase, Phase::Released) {
            Phase::Held { keys } => Some(keys),
            ended => {
                self.phase = ended;
                None
            }
        }
    }
}
