//! The part of a lease that its owner, its handles and its background tasks share.
//!
//! The lease's state is in one [`LeaseState`] behind one mutex. This file adds what that state machine leaves out: the clock, waking
//! the tasks that wait for a change, and the logs and metrics of a loss.
//!
//! Extensions and repairs (which set the key on a node that lacks it) are sent while the mutex is locked. A release takes the keys out
//! under the same mutex, so no request that sets or extends a key can follow the deletion (E2). The clock is read under the mutex, too, so
//! once any task has seen the deadline pass, no renewal can move the deadline.

use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, SystemTime};

use tokio::sync::SetOnce;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::owned::OwnedLeases;
use super::rescue::clients::LeaseClients;
use super::state::{GivenUp, HeldCounters, LeaseState, NodeView};
use crate::error::{ExtendError, LossReason, Lost, Stall};
use crate::lock::hold::Hold;
use crate::node::OwnerToken;
use crate::node::votes::Votes;
use crate::options::LockSettings;
use crate::protocol::expiry::Expiries;
use crate::protocol::group::Kind;
use crate::protocol::quorum::Lists;
use crate::protocol::token::FencingToken;
use crate::protocol::ttl::{description_ttl, is_renewal_overdue};
use crate::request::context::Context;
use crate::request::key::Dependent;
use crate::request::round::Round;
use crate::request::{Nodes, Request};
use crate::sys::changes::ChangeCount;
use crate::sys::clock::Moment;
use crate::sys::deferred::Deferral;
use crate::sys::fork::{Origin, PerProcess};
use crate::sys::metrics::{self, GaugeGuard, Label};
use crate::sys::mutex::lock;
use crate::sys::reports;
use crate::sys::runtime::Runtime;
use crate::sys::spans::Span;
use crate::sys::timer::sleep_until;
use crate::sys::{log, millis};

pub(super) const LOG_TARGET: &str = "quorlock::lease";

type State = LeaseState<Hold, Nodes>;

/// The leases of one client.
pub(crate) type Leases = OwnedLeases<SharedLease>;

/// The result of a successful acquire, or of attaching a detached lease. A lease starts from this result.
pub(crate) struct Grant {
    pub(crate) leases: Arc<Leases>,
    pub(crate) hold: Hold,
    pub(crate) votes: Votes,
    pub(crate) token: Option<FencingToken>,
    /// The time just before the request was sent.
    pub(crate) started: Moment,
    /// Until when each node that granted the lock keeps the key.
    pub(crate) expiries: Expiries,
    pub(crate) attempts: u32,
    pub(crate) waited: Duration,
}

/// One lease. The fields before `state` are fixed when the lock is acquired.
pub(crate) struct SharedLease {
    pub(crate) resource: Arc<str>,
    /// The lock's key on the nodes.
    pub(super) key: Arc<str>,
    /// The value of that key.
    pub(super) owner: OwnerToken,
    pub(crate) kind: Kind,
    pub(super) label: Label,
    /// The nodes' replies to the acquire.
    pub(super) votes: Votes,
    /// `None` if fencing is off. Extensions do not change the token (F6).
    pub(crate) token: Option<FencingToken>,
    /// The time just before the acquire was sent (A5).
    pub(crate) started: Moment,
    /// `started`, plus the time for which the acquire was parked: stored on the nodes until the previous holder's release executed it.
    held_since: Moment,
    pub(super) attempts: u32,
    pub(super) waited: Duration,
    pub(super) acquired_at: SystemTime,
    pub(super) clients: LeaseClients,
    pub(super) leases: Arc<Leases>,
    pub(super) origin: Origin,
    state: Mutex<State>,
    /// Increases when the deadline moves or the lease ends. Read it before the state, so that no change is missed.
    pub(super) changes: ChangeCount,
    /// `Some` until the watchdog (the task that renews the lease) starts, or the lease ends.
    pub(super) deferred_watchdog: Mutex<Option<DeferredWatchdog>>,
    /// Set when the grace period begins: the last stretch before `run` would drop the work. The value stays even if a renewal succeeds,
    /// because the work has been told to stop (E8).
    pub(super) expected_loss: SetOnce<Box<Lost>>,
    /// The parent of the cancellation tokens that callers get. It is created for the first of them.
    pub(super) cancellation: OnceLock<CancellationToken>,
    /// Whether this forked child has set the alarm that cancels that token (L12).
    pub(super) has_alarm_in_child: PerProcess<AtomicBool>,
    /// Whether an operator's request to stop the work has fired a cancellation token (H5).
    pub(super) has_token_stopped_work: AtomicBool,
    /// Whether the work awaits such a request itself, with `asked_to_stop`, and so decides how to react.
    pub(super) is_stop_awaited: AtomicBool,
    /// Whether the owner has detached the lease: given it up, but left its keys on the nodes.
    pub(super) is_detached: AtomicBool,
    /// How many owners a forked child has dropped. The state still counts them (L12).
    pub(super) dropped_copies: AtomicUsize,
    /// The holder's note, which a task stores on the nodes for inspections to show (H7).
    pub(super) note: OnceLock<Arc<str>>,
    /// Whether a task stores the lease's token on the nodes, as a leader's term.
    pub(super) has_term: AtomicBool,
    /// Whether a leader has been told that the end of its runtime has ended its leadership.
    pub(super) is_end_of_runtime_logged: AtomicBool,
}

/// A watchdog that has not started yet. Dropping it cancels the start.
pub(super) struct DeferredWatchdog {
    pub(super) plan: FirstRenewal,
    pub(super) _deferral: Deferral,
}

/// When the first renewal is due, and the deadline from which that time was computed.
#[derive(Clone, Copy)]
pub(super) struct FirstRenewal {
    pub(super) due: Moment,
    pub(super) deadline: Moment,
}

impl NodeView for Nodes {
    fn version(&self) -> u64 {
        Nodes::version(self)
    }

    fn lists(&self) -> Lists {
        Nodes::lists(self)
    }

    fn name(&self, node: usize) -> Arc<str> {
        self[node].name().clone()
    }

    fn clock_advanced(&self, node: usize) -> Duration {
        self[node].baseline().clock_advanced
    }
}

impl Dependent for SharedLease {
    fn keys_given_up(&self) {
        let has_ended = self.lock().has_ended();
        if !has_ended {
            self.lose(LossReason::Released);
        }
    }
}

impl SharedLease {
    pub(crate) fn new(resource: Arc<str>, settings: LockSettings, grant: Grant) -> Arc<SharedLease> {
        let requester = grant.hold.requester();
        let (context, nodes, tracked) = (
            requester.context().clone(),
            requester.nodes().clone(),
            requester.tracked().clone(),
        );
        let counters = HeldCounters {
            _clock: context.clock.count_lease(),
            _gauge: GaugeGuard::lease(settings.label),
        };
        let lease = Arc::new(SharedLease {
            resource,
            key: requester.key().clone(),
            owner: requester.owner(),
            kind: settings.kind,
            label: settings.label,
            votes: grant.votes,
            token: grant.token,
            started: grant.started,
            held_since: grant.started + settings.held_from.unwrap_or_default(),
            attempts: grant.attempts,
            waited: grant.waited,
            acquired_at: context.clock.wall_time(),
            state: Mutex::new(LeaseState::new(
                grant.hold,
                counters,
                settings,
                grant.started,
                nodes,
                grant.expiries,
                context.clock.slept(),
            )),
            changes: ChangeCount::default(),
            deferred_watchdog: Mutex::new(None),
            expected_loss: SetOnce::new(),
            cancellation: OnceLock::new(),
            has_alarm_in_child: PerProcess::new(),
            has_token_stopped_work: AtomicBool::new(false),
            is_stop_awaited: AtomicBool::new(false),
            is_detached: AtomicBool::new(false),
            dropped_copies: AtomicUsize::new(0),
            note: OnceLock::new(),
            has_term: AtomicBool::new(false),
            is_end_of_runtime_logged: AtomicBool::new(false),
            clients: LeaseClients::new(context),
            leases: grant.leases,
            origin: Origin::default(),
        });
        tracked.add_dependent(Arc::<SharedLease>::downgrade(&lease));
        // A node's clock may have jumped during the acquire.
        drop(lease.lock_current());
        lease
    }

    /// Returns the client that sends the lease's requests, and runs the tasks that send them.
    pub(super) fn client(&self) -> &Context {
        self.clients.current()
    }

    /// If the first client's runtime has ended, moves the lease at once, so that its owner need not wait for
    /// the rescue. Returns whether a second client has the lease in that case. That client may still be connecting.
    pub(super) fn leave_ended_runtime(self: &Arc<Self>) -> bool {
        if !self.runtime().has_ended() {
            return false;
        }
        if let Some(rescue) = &self.leases.rescue {
            rescue.move_now(self);
        }
        self.clients.has_second()
    }

    /// Locks the state. Use [`lock_current`](Self::lock_current) instead to read the deadline.
    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Locks the state, after moving the deadline earlier if nodes' clocks have jumped forward.
    pub(super) fn lock_current(&self) -> MutexGuard<'_, State> {
        let jumps = self.clock_jumps().count();
        let mut state = self.lock();
        let has_moved = state.apply_clock_jumps(jumps, |hold, nodes| hold.requester().late_grants(nodes));
        if !has_moved {
            return state;
        }
        drop(state);
        self.changes.add();
        self.lock()
    }

    pub(crate) fn settings(&self) -> LockSettings {
        *self.lock().settings()
    }

    /// Changes the settings. A new maximum hold may move the deadline earlier.
    pub(super) fn change_settings<T>(&self, change: impl FnOnce(&mut LockSettings) -> T) -> T {
        let mut state = self.lock();
        let result = state.change_settings(change);
        let has_max_hold = state.max_hold_end().is_some();
        drop(state);
        if has_max_hold {
            self.changes.add();
        }
        result
    }

    /// Returns how long the acquire waited on the nodes for the previous holder's release.
    pub(crate) fn parked_for(&self) -> Duration {
        self.held_since.since(self.started)
    }

    /// Keeps the keys until `min_hold` after `started`, even if the lock is released earlier (L4). The keys of a lease that has ended are
    /// not affected.
    pub(crate) fn keep_for(&self, min_hold: Duration) {
        self.change_settings(|settings| settings.min_hold = settings.min_hold.max(min_hold));
        if let Some(hold) = self.lock_current().keys_if_held(self.now()) {
            hold.keep_for(min_hold);
        }
    }

    /// Returns the number of `Lease` values that own the lock. Once it is zero, it stays zero.
    pub(crate) fn owners(&self) -> usize {
        self.lock().owners()
    }

    /// Returns the lease TTL that the nodes have confirmed.
    pub(super) fn lease_ttl(&self) -> Duration {
        self.lock().confirmed_lease_ttl()
    }

    /// Returns the key TTL that the nodes have confirmed.
    pub(super) fn key_ttl(&self) -> Duration {
        self.lock().confirmed_key_ttl()
    }

    /// Returns how long the nodes must keep the lease's note and its term.
    pub(super) fn description_ttl(&self) -> Duration {
        description_ttl(self.key_ttl(), self.lease_ttl())
    }

    pub(super) fn deadline(&self) -> Moment {
        self.lock_current().deadline()
    }

    /// Returns the time until the deadline, or zero if the lease has ended.
    pub(crate) fn remaining(&self) -> Duration {
        self.lock_current().remaining(self.now())
    }

    /// Returns whether the lease has not ended and its deadline has not passed.
    pub(crate) fn is_held(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// Returns whether a renewal could move the deadline, and should have done so by now.
    pub(crate) fn is_renewal_overdue(&self) -> bool {
        let state = self.lock_current();
        !state.is_capped() && is_renewal_overdue(state.remaining(self.now()), state.confirmed_lease_ttl())
    }

    /// Returns the lease's `tracing` span, or a disabled span once the keys have been given up.
    pub(super) fn span(&self) -> Span {
        self.lock()
            .keys()
            .map_or_else(Span::none, |hold| hold.span().clone())
    }

    /// Returns the current nodes. The node set may have changed since the last renewal.
    pub(super) fn nodes(&self) -> Nodes {
        self.client().nodes()
    }

    /// Sends a request to all current nodes. The request must not set or extend the lock's key, because it could arrive after the release.
    pub(super) fn send(&self, request: &Request, timeout: Duration) -> Round {
        Round::start(&self.nodes(), request, timeout, self.client())
    }

    /// Returns the first client's runtime, which may be stalled. Timers work regardless (`sys/timer.rs`).
    pub(super) fn runtime(&self) -> &Runtime {
        self.clients.first.runtime()
    }

    pub(crate) fn now(&self) -> Moment {
        self.clients.first.clock().now()
    }

    pub(super) fn wall_time(&self) -> SystemTime {
        self.clients.first.clock().wall_time()
    }

    /// Converts a moment for use with timers. The result is too late if the machine is suspended afterwards.
    pub(crate) fn instant(&self, moment: Moment) -> Instant {
        self.clients.first.clock().instant(moment)
    }

    /// Returns a count that increases when a node's clock jumps or this machine resumes. Timers must then be set again (R4).
    pub(super) fn clock_jumps(&self) -> &ChangeCount {
        self.client().clock.jumps()
    }

    pub(super) fn held_ms(&self) -> u64 {
        millis(self.now().since(self.held_since))
    }

    /// Marks the lease as lost if its deadline has passed (E3).
    pub(super) fn expire_if_due(&self) {
        let state = self.lock_current();
        if state.is_overdue(self.now()) {
            let reason = self.expiry_reason(&state);
            drop(state);
            self.lose(reason);
        }
    }

    /// Marks the lease as lost and reports the loss, unless the lease has ended already.
    pub(super) fn lose(&self, reason: LossReason) {
        let span = self.span();
        let mut state = self.lock();
        if !state.lose(reason.clone()) {
            return;
        }
        let advice = self.lost(&state, reason.clone()).advice();
        self.announce_end(state);
        let (resource, kind, held_ms) = (self.resource.clone(), reason.kind(), self.held_ms());
        metrics::lost(self.label, kind);
        let cause = reason.clone();
        reports::safely(move || {
            let _entered = span.enter();
            log::warn!(target: LOG_TARGET, resource = &*resource, reason = kind, held_ms, %cause, "lease lost{advice}");
        });
        if reason == LossReason::MaxHold {
            // The lease has reached its maximum hold. Waiters rely on that limit, so the keys are deleted at once (E6).
            let hold = self.lock().take_lost_keys();
            drop(hold);
            return;
        }
        // After any other loss, the remaining keys stay, to keep the next holder out while the work is stopping (E6).
        let waiters = self.lock().keys().and_then(Hold::waiters);
        if let Some(waiters) = waiters {
            waiters.lost();
        }
    }

    /// Tells the lock's queue that the caller has dropped its work, unless a shorter wait would hardly have helped (O7).
    pub(super) fn work_cancelled(&self) {
        let age = self.waited + self.now().since(self.held_since);
        let waiters = self.lock().keys().and_then(Hold::waiters);
        if self.waited >= age / 4
            && let (Some(waiters), Some(since)) = (waiters, Instant::now().checked_sub(age))
        {
            waiters.cancelled(since);
        }
    }

    /// Ends the lease on behalf of its owner, and returns its keys.
    pub(super) fn give_up(&self) -> GivenUp<Hold> {
        self.clients.share_view_with_first();
        self.expire_if_due();
        let mut state = self.lock();
        let given_up = state.give_up();
        if matches!(given_up, GivenUp::Held(_)) {
            self.announce_end(state);
        }
        given_up
    }

    /// Unlocks the state of a lease that has just ended, and then wakes the tasks that wait for a change, and updates the metrics.
    fn announce_end(&self, mut state: MutexGuard<'_, State>) {
        let counters = state.take_counters();
        drop(state);
        drop(counters);
        *lock(&self.deferred_watchdog) = None;
        self.changes.add();
        metrics::hold_ended(self.label, || self.now().since(self.held_since));
    }

    /// Returns how the lease was lost, or else how it would be lost at its deadline.
    pub(crate) fn loss(&self) -> Lost {
        let state = self.lock();
        let reason = state.loss().cloned();
        self.lost(&state, reason.unwrap_or_else(|| self.expiry_reason(&state)))
    }

    /// Returns the error for an extension of a lease that has ended, or whose deadline has passed.
    pub(super) fn ended_error(&self) -> ExtendError {
        self.expire_if_due();
        let state = self.lock();
        match state.loss() {
            Some(reason) => ExtendError::Lost(self.lost(&state, reason.clone())),
            None => ExtendError::Released,
        }
    }

    pub(super) fn lost(&self, state: &State, reason: LossReason) -> Lost {
        // A running watchdog would by now have had a renewal confirmed, or have recorded a failure. If neither has happened, the watchdog
        // was not scheduled, for example because the process was stopped.
        let settings = state.settings();
        let is_long_overdue =
            state.deadline().since(self.now()) + settings.request_timeout < state.confirmed_lease_ttl() / 2;
        let stall = match state.failed_rescue() {
            Some(faults) => Some(Stall::RescueFailed(faults)),
            None => (settings.watchdog && is_long_overdue).then_some(Stall::Unexplained),
        };
        Lost {
            stall: stall.filter(|_| reason == LossReason::Expired { last_failure: None }),
            ..Lost::new(self.resource.clone(), reason)
        }
    }

    fn expiry_reason(&self, state: &State) -> LossReason {
        let slept = self.clients.first.clock().slept();
        state.expiry_reason(self.now(), slept)
    }

    /// Waits until the lease is lost, or has at most `lead` left. Never returns if the lease is released first.
    pub(super) async fn lost_or_within(&self, lead: Duration) -> Lost {
        loop {
            let (changes, jumps) = (self.changes.count(), self.clock_jumps().count());
            let deadline = {
                let state = self.lock_current();
                if let Some(reason) = state.loss() {
                    return self.lost(&state, reason.clone());
                }
                if state.has_ended() {
                    break;
                }
                state.deadline()
            };
            let due = deadline.checked_sub(lead).unwrap_or(self.started);
            tokio::select! {
                biased;
                _ = self.changes.after(changes) => {}
                _ = self.clock_jumps().after(jumps) => {}
                // A timer, so that the loss is reported even if no node replies (E3).
                () = sleep_until(self.runtime(), self.instant(due)) => {
                    self.expire_if_due();
                    let state = self.lock();
                    // The lease may have been renewed, or may have ended, just as the timer fired.
                    if !state.has_ended() && state.deadline() == deadline {
                        return self.lost(&state, self.expiry_reason(&state));
                    }
                }
            }
        }
        std::future::pending().await
    }

    /// Waits until another task has marked the lease as lost or has given it up. This sets no timer for the deadline.
    pub(super) async fn marked_as_ended(&self) {
        loop {
            let changes = self.changes.count();
            if self.lock().has_ended() {
                return;
            }
            self.changes.after(changes).await;
        }
    }

    /// Waits until the lease is lost, released or dropped.
    pub(super) async fn ended(&self) {
        tokio::select! {
            biased;
            _ = self.lost_or_within(Duration::ZERO) => {}
            () = self.marked_as_ended() => {}
        }
    }
}
