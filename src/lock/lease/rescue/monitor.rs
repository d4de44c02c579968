//! Finds out that a client's runtime has stalled or ended, and decides which leases move to a second client.
//!
//! While a client has leases, the timer thread regularly gives the runtime an empty task, the *probe*. If the probe has
//! not run by the next check, the runtime is stalled. Only then does a check read the leases, so its usual cost does not
//! depend on their number.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Wake, Waker};
use std::time::Duration;

use tokio::time::Instant;

use super::clients::{Connect, SecondClient};
use super::moving::move_to;
use crate::lock::lease::owned::Rescue;
use crate::lock::lease::shared::{LOG_TARGET, Leases, SharedLease};
use crate::node::votes::once_each;
use crate::node::{Fault, NodeState};
use crate::request::NodeHealth;
use crate::request::context::Context;
use crate::sys::mutex::lock;
use crate::sys::runtime::{self, Activity, EndOfTasks, Runtime, Stage, Timer};
use crate::sys::{log, millis, reports};

/// Finding a stall and connecting take three checks, and so a tenth of the shortest TTL.
const CHECKS_PER_TTL: u64 = 30;
const MIN_INTERVAL_MS: u64 = 5;
const MAX_INTERVAL_MS: u64 = 1_000;
/// The interval while no lease needs checks.
const NEVER: u64 = u64::MAX;

/// Watches the runtime of one client. It lives as long as that client or any of its leases.
struct Monitor {
    runtime: Runtime,
    end_of_tasks: EndOfTasks,
    leases: Weak<Leases>,
    /// `None` if the builder allows no second client.
    connect: Option<Connect>,
    max_stall: Option<Duration>,
    /// Wakes [`Check`].
    check: Waker,
    /// Outside the mutex, because each acquire reads it. Written only while `state` is locked.
    interval_ms: AtomicU64,
    is_probe_pending: Arc<AtomicBool>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    next_check: Option<Timer>,
    checks: u64,
    /// When the runtime was given the latest probe, or was later seen to run other tasks.
    stall_began: Option<Instant>,
    activity: Activity,
    /// The leases that were rescued own the second client.
    second: Option<Weak<dyn SecondClient>>,
    /// Keeps the second client while leases wait for it.
    awaited: Option<Arc<dyn SecondClient>>,
    is_logged: bool,
    is_failure_logged: bool,
}

struct Check(Weak<Monitor>);

impl Wake for Check {
    fn wake(self: Arc<Self>) {
        if let Some(monitor) = self.0.upgrade() {
            monitor.check();
        }
    }
}

impl Rescue<SharedLease> for Monitor {
    fn watch(&self, ttl: Duration) {
        let wanted = self.interval_for(ttl);
        if wanted < self.interval_ms.load(SeqCst) {
            let mut state = lock(&self.state);
            if wanted < self.interval_ms.fetch_min(wanted, SeqCst) {
                self.schedule_check(&mut state);
            }
        }
    }

    fn runtime_stage(&self) -> Stage {
        self.runtime.stage(&self.end_of_tasks)
    }

    fn move_now(&self, lease: &Arc<SharedLease>) {
        if lease.clients.has_second() || !lease.is_held() {
            return;
        }
        // Calls and the timer thread need this mutex, and a new second client inherits the way to report.
        reports::without_waiting(|| {
            let mut state = lock(&self.state);
            if let Some(second) = self.second_for(&mut state, lease) {
                self.move_lease(&mut state, lease, &second);
            }
        });
        // The next check lets go of the second client.
        self.watch(lease.lease_ttl());
    }
}

/// Returns an empty list of leases, which a second client from `connect` rescues from `runtime`.
pub(crate) fn monitored_leases(
    runtime: &Runtime,
    connect: Connect,
    max_stall: Option<Duration>,
) -> Arc<Leases> {
    Arc::new_cyclic(|leases| {
        let monitor = Arc::new_cyclic(|monitor| Monitor {
            runtime: runtime.clone(),
            end_of_tasks: EndOfTasks::of(runtime),
            leases: leases.clone(),
            connect: (max_stall != Some(Duration::ZERO)).then_some(connect),
            max_stall: max_stall.filter(|limit| !limit.is_zero()),
            check: Arc::new(Check(monitor.clone())).into(),
            interval_ms: AtomicU64::new(NEVER),
            is_probe_pending: Arc::default(),
            state: Mutex::default(),
        });
        Leases::new(Some(monitor), max_stall)
    })
}

impl Monitor {
    fn interval_for(&self, ttl: Duration) -> u64 {
        if self.connect.is_none() {
            return NEVER;
        }
        let shortest = self.max_stall.map_or(ttl, |limit| limit.min(ttl));
        (millis(shortest) / CHECKS_PER_TTL).clamp(MIN_INTERVAL_MS, MAX_INTERVAL_MS)
    }

    fn schedule_check(&self, state: &mut State) {
        let interval = Some(self.interval_ms.load(SeqCst)).filter(|interval| *interval != NEVER);
        state.next_check = interval.map(|ms| self.runtime.wake_after(Duration::from_millis(ms), &self.check));
    }

    fn check(&self) {
        let Some(leases) = self.leases.upgrade() else {
            return;
        };
        let mut state = lock(&self.state);
        // First, so that a panic below does not end the checks.
        self.schedule_check(&mut state);
        let is_stalled = self.is_probe_pending.load(SeqCst) || self.runtime.has_ended();
        state.checks += 1;
        // Now and then the leases are read anyway, because the one with the shortest TTL may have ended.
        let is_review_due = state.checks.is_multiple_of(CHECKS_PER_TTL) || leases.is_empty();
        let mut stalled_too_long = Vec::new();
        if is_stalled || is_review_due || state.awaited.is_some() {
            let leases = self.review_interval(&mut state, &leases);
            if self.has_reached_max_stall(&mut state) {
                state.awaited = None;
                stalled_too_long = leases;
            } else {
                self.rescue_overdue(&mut state, &leases, is_stalled);
            }
        }
        if state.next_check.is_some() && !self.is_probe_pending.swap(true, SeqCst) {
            state.stall_began = Some(Instant::now());
            let is_pending = self.is_probe_pending.clone();
            let probe = async move { is_pending.store(false, SeqCst) };
            // Not in the watchdogs' pool: waking that from this thread would put it behind a flood of tasks (T7). Another task spawns
            // the probe, because a task from this thread overtakes the runtime's local queue, in which the renewals wait.
            self.runtime.spawn(async move { drop(runtime::spawn(probe)) });
        }
        drop(state);
        for lease in stalled_too_long {
            lease.lose_to_stall();
        }
    }

    fn has_reached_max_stall(&self, state: &mut State) -> bool {
        let Some(limit) = self.max_stall.filter(|_| self.is_probe_pending.load(SeqCst)) else {
            return false;
        };
        // The probe may only be waiting behind many other tasks.
        let earlier = std::mem::replace(&mut state.activity, self.runtime.activity());
        if state.activity.has_run_tasks_since(&earlier) {
            state.stall_began = Some(Instant::now());
        }
        state.stall_began.is_some_and(|began| began.elapsed() >= limit) && !self.runtime.has_own_time()
    }

    /// Returns the leases that a stall may affect, and fits the interval to them.
    fn review_interval(&self, state: &mut State, leases: &Leases) -> Vec<Arc<SharedLease>> {
        // Reset before the leases are read, so that a new lease is either found here, or sets the interval itself.
        self.interval_ms.store(NEVER, SeqCst);
        let leases = leases.all().into_iter();
        let leases: Vec<_> = leases
            .filter(|lease| self.max_stall.is_some() || !lease.clients.has_second())
            .filter(|lease| lease.is_held() && lease.settings().watchdog)
            .collect();
        let shortest = leases
            .iter()
            .map(|lease| self.interval_for(lease.lease_ttl()))
            .min();
        self.interval_ms.store(shortest.unwrap_or(NEVER), SeqCst);
        self.schedule_check(state);
        leases
    }

    fn rescue_overdue(&self, state: &mut State, leases: &[Arc<SharedLease>], is_stalled: bool) {
        // If the runtime stalls only now and then, the second client stays connected for the next stall.
        let awaited = state.awaited.take();
        let has_ended = self.runtime.has_ended();
        let of_first_client = leases.iter().filter(|lease| !lease.clients.has_second());
        for lease in of_first_client.filter(|lease| has_ended || lease.is_renewal_overdue()) {
            if !is_stalled {
                state.awaited = awaited;
                return;
            }
            let Some(second) = self.second_for(state, lease) else {
                return;
            };
            // Until then, the first client keeps the lease. It may resume, and the nodes may admit no new client.
            match obstacles(second.partition(&lease.resource).0, lease) {
                None => self.move_lease(state, lease, &second),
                Some(faults) => record_failure(state, lease, faults),
            }
        }
    }

    /// Returns the second client, which connects to the lease's nodes if it has not done so yet.
    fn second_for(&self, state: &mut State, lease: &SharedLease) -> Option<Arc<dyn SecondClient>> {
        let mut second = state.second.as_ref().and_then(Weak::upgrade);
        // The second client cannot follow a paused clock, so the two clients would disagree about the deadline.
        if second.is_none() && !self.runtime.has_own_time() {
            second = self.connect.as_ref()?();
            state.second = second.as_ref().map(Arc::downgrade);
            state.is_logged = false;
            state.is_failure_logged = false;
        }
        let second = second?;
        let (context, _) = second.partition(&lease.resource);
        let _entered = context.runtime.enter();
        // The configured nodes may have left the set.
        context.set.inherit(lease.clients.first.0.nodes().view());
        state.awaited = Some(second.clone());
        Some(second)
    }

    fn move_lease(&self, state: &mut State, lease: &Arc<SharedLease>, second: &Arc<dyn SecondClient>) {
        if !move_to(lease, second) {
            return;
        }
        if !std::mem::replace(&mut state.is_logged, true) {
            let resource = &*lease.resource;
            let cause = if self.runtime.has_ended() {
                "has ended"
            } else {
                "is blocked or overloaded"
            };
            log::warn!(
                target: LOG_TARGET,
                resource,
                "the client's runtime {cause}, so a thread with its own connections takes over the leases"
            );
        }
    }
}

/// Returns `None` if the client is connected to a quorum, and registered there if the lease's renewals need that
/// (M3). Otherwise describes the nodes that are not.
fn obstacles(client: &Context, lease: &SharedLease) -> Option<String> {
    let (nodes, is_guarded) = (client.nodes(), lease.settings().guard.is_some());
    let fault = |health: NodeHealth| match health.state {
        NodeState::Connecting => Some(Fault::not_connected_yet()),
        NodeState::Down(fault) => Some(fault),
        NodeState::Up { .. } => health.left_out.filter(|_| is_guarded),
    };
    let faults = Vec::from_iter(nodes.iter().map(|node| fault(node.health(None))));
    if nodes.lists().have_quorum(|node| faults[node].is_none()) {
        return None;
    }
    let named = nodes.iter().zip(&faults);
    Some(once_each(named.filter_map(|(node, fault)| {
        Some((&**node.name(), fault.as_ref()?))
    })))
}

/// Keeps the cause for the lease's loss. Warns once the second client has had the time to connect.
fn record_failure(state: &mut State, lease: &SharedLease, faults: String) {
    if lease.remaining() < lease.lease_ttl() / 3 && !std::mem::replace(&mut state.is_failure_logged, true) {
        log::warn!(
            target: LOG_TARGET,
            resource = &*lease.resource,
            "the leases of a blocked or ended runtime may expire, because a thread with its own connections gets no quorum: {faults}"
        );
    }
    lease.lock().record_failed_rescue(faults.into());
}
