//! The state of one lease: its deadline, and how it ends.

mod ending;

use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

use tokio::sync::watch;
use tokio::time::Instant;
use tracing::Span;

use crate::error::{ExtendError, LossReason, Lost};
use crate::lock::context::Context;
use crate::lock::keys::claim::Claim;
use crate::lock::keys::late_grants::LateGrants;
use crate::lock::round::{NodeBaseline, Outstanding, Round, may_retry};
use crate::node::votes::Votes;
use crate::node::{Action, Nodes, OwnerToken, Reply, Request, SetMark};
use crate::options::LockSettings;
use crate::protocol::expiry::Expiries;
use crate::protocol::token::FencingToken;
use crate::schedule::occurrence::MarkKey;
use crate::sys::changes::ChangeCount;
use crate::sys::clock::{LeaseCount, Moment};
use crate::sys::metrics::GaugeGuard;
use crate::sys::millis;
use crate::sys::mutex::lock;
use crate::sys::runtime::Runtime;

/// One lease. Shared by its owner, its handles, its watchdog, and the tasks that follow up renewals.
pub(crate) struct LeaseState {
    pub(crate) resource: Arc<str>,
    /// The lock's key on the nodes, and its value.
    pub(super) key: Arc<str>,
    pub(super) owner: OwnerToken,
    settings: Mutex<LockSettings>,
    /// The nodes' answers to the acquire.
    pub(crate) votes: Votes,
    /// Never changes (F6). `None` with fencing off.
    pub(crate) token: Option<FencingToken>,
    /// `t0`: from before the acquire was sent (A5).
    pub(crate) started: Moment,
    pub(crate) taken: Taken,
    /// The number of leases that share this state (S1).
    pub(super) owners: AtomicUsize,
    /// The validity that the acquire asked for.
    granted_for: Duration,
    /// Grants that came late, and each node's state before it was asked.
    late_grants: (LateGrants, Vec<NodeBaseline>),
    /// The version of the view that numbers the nodes in `late_grants`.
    first_version: u64,
    /// The keys on the nodes. Taken out when the owner gives the lease up, or at the end of `max_hold` (E6).
    claim: Mutex<Option<Box<Claim>>>,
    context: Context,
    state: watch::Sender<State>,
    /// Whether the log says that renewals fail.
    pub(super) renewal_fails: AtomicBool,
    /// Keeps the clock watched until the lease ends.
    lease_count: Mutex<Option<(LeaseCount, GaugeGuard)>>,
}

/// The attempts and the time that a lease took to acquire.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Taken {
    pub(crate) attempts: u32,
    pub(crate) waited: Duration,
    pub(crate) at: SystemTime,
}

impl Taken {
    pub(crate) fn now(attempts: u32, waited: Duration, context: &Context) -> Taken {
        let at = context.clock.wall_time();
        Taken { attempts, waited, at }
    }
}

/// The mutable part of a lease.
#[derive(Clone, Debug)]
pub(crate) struct State {
    pub(crate) phase: Phase,
    /// Until when a quorum of nodes is known to keep the key.
    pub(crate) deadline: Moment,
    /// The deadline that the last renewal set, and how long this machine had been suspended by then.
    renewed: (Moment, Duration),
    /// The nodes of the last confirmed round, and until when they keep the key.
    nodes: Nodes,
    expiries: Expiries,
    /// The longest TTL that a quorum has confirmed.
    ttl: Duration,
    /// The number of clock jumps that `deadline` takes into account.
    jumps: u64,
    last_failure: Option<Votes>,
    /// The votes that show another client's lock before the deadline (E7). Boxed, because few leases have them.
    taken_over: Option<Box<Votes>>,
    pub(crate) renewals: u64,
}

/// A lease starts as held and ends once.
#[derive(Clone, Debug)]
pub(crate) enum Phase {
    Held,
    Lost(Lost),
    /// Released or dropped by its owner. This is no loss, so `lost()` does not return.
    Released,
}

/// What a lease had when its owner ended it.
pub(crate) enum Ended {
    Held(Box<Claim>),
    /// The lease was lost before. The claim is on the keys that remain (E6).
    Lost(Box<Claim>),
    /// The keys were given up before.
    NoKeys,
}

impl LeaseState {
    pub(crate) fn new(
        resource: Arc<str>,
        settings: LockSettings,
        votes: Votes,
        token: Option<FencingToken>,
        expiries: Expiries,
        mut claim: Box<Claim>,
        taken: Taken,
    ) -> Self {
        let started = claim.t0();
        let deadline = started + settings.first_validity();
        let (context, nodes) = (claim.context().clone(), claim.nodes().clone());
        let lease = LeaseState {
            resource,
            key: claim.key().clone(),
            owner: claim.owner(),
            settings: Mutex::new(settings),
            votes,
            token,
            started,
            taken,
            first_version: nodes.version(),
            owners: AtomicUsize::new(1),
            granted_for: settings.validity,
            late_grants: claim.take_late_grants(),
            claim: Mutex::new(Some(claim)),
            renewal_fails: AtomicBool::new(false),
            lease_count: Mutex::new(Some((
                context.clock.count_lease(),
                GaugeGuard::lease(settings.label),
            ))),
            state: watch::Sender::new(State {
                phase: Phase::Held,
                deadline,
                renewed: (deadline, context.clock.slept()),
                nodes,
                expiries,
                ttl: settings.ttl,
                jumps: 0,
                last_failure: None,
                taken_over: None,
                renewals: 0,
            }),
            context,
        };
        lease.apply_clock_steps();
        lease
    }

    pub(crate) fn settings(&self) -> LockSettings {
        *lock(&self.settings)
    }

    /// Returns the TTL that the nodes have confirmed. The settings may ask for a longer one already.
    pub(super) fn ttl(&self) -> Duration {
        self.state.borrow().ttl
    }

    /// Changes the settings, and brings the deadline forward to a new `max_hold`.
    pub(super) fn change_settings<T>(&self, change: impl FnOnce(&mut LockSettings) -> T) -> T {
        let changed = change(&mut lock(&self.settings));
        if let Some(cap) = self.cap() {
            self.state
                .send_modify(|state| state.deadline = state.deadline.min(cap));
        }
        changed
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<State> {
        self.state.subscribe()
    }

    /// Returns a count that rises when a clock has jumped. Deadlines and timers must then be computed anew.
    pub(crate) fn jumps(&self) -> &ChangeCount {
        self.context.clock.jumps()
    }

    pub(crate) fn deadline(&self) -> Moment {
        self.apply_clock_steps();
        self.state.borrow().deadline
    }

    /// Returns the time until the deadline; zero once the lease has ended.
    pub(crate) fn remaining(&self) -> Duration {
        self.apply_clock_steps();
        let state = self.state.borrow();
        match state.phase {
            Phase::Held => state.deadline.since(self.context.clock.now()),
            Phase::Lost(_) | Phase::Released => Duration::ZERO,
        }
    }

    /// Returns whether the lease is held and its deadline has not passed.
    pub(crate) fn is_held(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// Returns the nodes of the latest view.
    pub(super) fn nodes(&self) -> Nodes {
        self.context.nodes()
    }

    /// Returns whether the set of nodes has changed since the last confirmed round.
    pub(super) fn is_of_earlier_view(&self) -> bool {
        self.context.set.version() > self.state.borrow().nodes.version()
    }

    /// Returns whether the last confirmed round needed a quorum of two lists (N3).
    pub(super) fn is_of_joint_view(&self) -> bool {
        self.state.borrow().nodes.lists().is_joint()
    }

    pub(crate) fn now(&self) -> Moment {
        self.context.clock.now()
    }

    pub(crate) fn wall_time(&self) -> SystemTime {
        self.context.clock.wall_time()
    }

    pub(crate) fn runtime(&self) -> &Runtime {
        &self.context.runtime
    }

    /// Returns the timers' instant for a moment. A clock jump makes it wrong.
    pub(crate) fn instant(&self, moment: Moment) -> Instant {
        self.context.clock.instant(moment)
    }

    /// Brings the deadline forward if nodes' clocks were put forward: keys expire earlier there.
    fn apply_clock_steps(&self) {
        let jumps = self.jumps().count();
        if self.state.borrow().jumps == jumps {
            return;
        }
        self.state.send_if_modified(|state| {
            state.jumps = jumps;
            let (late_grants, before) = &self.late_grants;
            let is_first_view = state.nodes.version() == self.first_version;
            for node in late_grants.nodes().into_iter().filter(|_| is_first_view) {
                state
                    .expiries
                    .confirm(node, self.granted_for, before[node].advanced);
            }
            let before = state.deadline;
            state.deadline = before.min(self.kept_until(state));
            state.deadline < before
        });
    }

    fn kept_until(&self, state: &State) -> Moment {
        let until = state
            .expiries
            .quorum_until(|node| state.nodes[node].clock_advanced());
        self.started + self.settings().cap_at_max_hold(until)
    }

    /// Returns whether `max_hold` keeps every extension from moving the deadline.
    pub(crate) fn is_capped(&self) -> bool {
        self.cap().is_some_and(|cap| self.deadline() >= cap)
    }

    pub(super) fn cap(&self) -> Option<Moment> {
        self.settings()
            .max_hold
            .and_then(|most| self.started.checked_add(most))
    }

    /// Sends an extension with these settings to all nodes (E1).
    pub(crate) fn send_extension(&self, settings: &LockSettings) -> Result<Round, ExtendError> {
        self.expire_if_due();
        // The claim is locked while sending, so that a deletion is ordered after the extension on every node (E2).
        let round = self.claim().as_mut().filter(|_| self.is_held()).map(|claim| {
            claim.move_to_latest_view();
            claim.extend(settings, settings.node_budget.min(self.remaining()))
        });
        round.ok_or_else(|| {
            self.expire_if_due();
            self.how_it_ended()
        })
    }

    /// Keeps the keys for this time from `t0` on (L4). Does nothing once the lease has ended.
    pub(crate) fn keep_for(&self, least: Duration) {
        self.change_settings(|own| own.min_hold = own.min_hold.max(least));
        if let Some(claim) = self.claim().as_mut()
            && self.is_held()
        {
            claim.keep_for(least);
        }
    }

    /// Sends a request under the lease's owner token to all nodes.
    pub(super) fn ask(&self, action: Action, budget: Duration) -> Round {
        let request = Request::new(self.key.clone(), self.owner, action);
        Round::start(&self.nodes(), &request, budget, &self.context)
    }

    pub(super) fn send(&self, request: &Request, budget: Duration) -> Round {
        Round::start(&self.nodes(), request, budget, &self.context)
    }

    /// Starts a round that reads a mark, or sets it.
    pub(super) fn ask_mark(
        &self,
        mark_key: Option<Arc<MarkKey>>,
        set: Option<SetMark>,
        budget: Duration,
    ) -> Round {
        let request = Request {
            mark_key,
            ..Request::new(self.key.clone(), self.owner, Action::Mark { set })
        };
        Round::start(&self.nodes(), &request, budget, &self.context)
    }

    /// Returns whether an extension that failed with these votes is worth another attempt; see [`may_retry`].
    pub(crate) async fn may_retry(&self, votes: &Votes) -> bool {
        let limit = self.settings().node_budget.min(self.remaining());
        may_retry(votes, limit, &self.context).await
    }

    /// Records an extension that a quorum has confirmed.
    pub(crate) fn renewed(&self, round: &Round, sent_with: &LockSettings) -> Result<(), ExtendError> {
        let LockSettings { ttl, validity, .. } = *sent_with;
        // A confirmation after the deadline does not bring back a lease that was announced as lost.
        self.expire_if_due();
        let slept = self.context.clock.slept();
        let renewed = self.state.send_if_modified(|state| {
            // Check again under the lock: another task may have observed the expiry.
            let held = matches!(state.phase, Phase::Held) && self.context.clock.now() < state.deadline;
            if held {
                if round.nodes().version() > state.nodes.version() {
                    (state.nodes, state.expiries) =
                        (round.nodes().clone(), Expiries::new(round.nodes().lists()));
                }
                for (node, answer) in round.answers().enumerate() {
                    if answer == Some(&Ok(Reply::Extended)) {
                        self.confirm(state, node, round, validity);
                    }
                }
                state.deadline = state.deadline.max(self.kept_until(state));
                state.renewed = (state.deadline, slept);
                state.ttl = state.ttl.max(ttl);
                state.renewals += 1;
                state.last_failure = None;
            }
            held
        });
        if renewed {
            return Ok(());
        }
        self.expire_if_due();
        Err(self.how_it_ended())
    }

    /// Records an extension without a quorum. The deadline stays (E1).
    pub(crate) fn not_renewed(&self, votes: Votes) -> ExtendError {
        self.state.send_if_modified(|state| {
            state.last_failure = Some(votes.clone());
            false
        });
        ExtendError::NoQuorum { votes }
    }

    pub(super) fn renewals(&self) -> u64 {
        self.state.borrow().renewals
    }

    /// Ends the lease: so many nodes deny it that no quorum is left (E3).
    pub(crate) fn gone(&self, votes: Votes) -> ExtendError {
        self.record_denial(&votes);
        self.end_as(LossReason::Gone(votes))
    }

    /// Records a node's confirmation that came after the verdict.
    pub(crate) fn renewed_late(&self, node: usize, round: &Round, validity: Duration) {
        self.state.send_if_modified(|state| {
            self.confirm(state, node, round, validity);
            false
        });
    }

    fn confirm(&self, state: &mut State, node: usize, round: &Round, validity: Duration) {
        let until = round.t0.since(self.started) + validity;
        if round.nodes().version() == state.nodes.version() {
            state.expiries.confirm(node, until, round.before[node].advanced);
        }
    }

    /// Sends a request to set the key again on a node that has lost it (E4). `None` once the lease has ended, or has moved to
    /// a later view than that of `nodes`.
    pub(crate) fn heal(&self, nodes: &Nodes, node: usize) -> Option<Outstanding> {
        // Under the claim's lock, as extensions are.
        self.claim()
            .as_mut()
            .filter(|claim| self.is_held() && claim.nodes().version() == nodes.version())
            .map(|claim| claim.heal(node, &self.settings()))
    }

    /// Returns the lease's span. A disabled one, once the claim is gone.
    pub(crate) fn span(&self) -> Span {
        self.claim()
            .as_ref()
            .map_or_else(Span::none, |claim| claim.span().clone())
    }

    /// Returns how long the lease has been held, in milliseconds.
    pub(crate) fn held_ms(&self) -> u64 {
        millis(self.now().since(self.started))
    }

    fn claim(&self) -> MutexGuard<'_, Option<Box<Claim>>> {
        lock(&self.claim)
    }
}
