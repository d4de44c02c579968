//! The watchdog: a task that renews a lease every third of its lease TTL (E2), and marks it as lost at its
//! deadline (E3).
//!
//! It renews earlier after a failed renewal, after a node's clock has jumped forward, and when a node announces that the lease's key
//! was deleted.
//!
//! Most leases end long before their first renewal, so the start of the task is deferred.

use std::mem;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::Lease;
use super::breaking::{DeletionWatch, SUBSCRIBE_DELAY, subscription_time};
use super::renew::renew_with_timeout;
use super::retry::{are_nodes_busy, retry_delay, timeout_at_busy_nodes};
use super::shared::{DeferredWatchdog, FirstRenewal, SharedLease};
use crate::error::ExtendError;
use crate::request::Nodes;
use crate::sys::clock::Moment;
use crate::sys::deferred::{DeferredTask, MAX_DELAY};
use crate::sys::mutex::lock;
use crate::sys::spans::Instrument;

/// A pub/sub message that the key was deleted triggers a renewal to verify that, but no sooner than TTL/30 after the last one, or
/// after the last false alarm if enough nodes have announced it to end the lease. This is the upper limit of that gap.
const MAX_RECHECK_DELAY: Duration = Duration::from_secs(1);

impl Lease {
    /// Gives the lease a watchdog, unless it has one.
    pub(crate) fn start_watchdog(&self) {
        let lease = self.shared();
        let had_watchdog = lease.change_settings(|own| mem::replace(&mut own.watchdog, true));
        if !had_watchdog {
            start(lease);
        }
    }
}

/// Gives the lease a watchdog, and watches that watchdog's runtime (L10). Call it at most once for each
/// lease, once the lease has an owner.
pub(super) fn start(lease: &Arc<SharedLease>) {
    if let Some(rescue) = &lease.leases.rescue {
        rescue.watch(lease.lease_ttl());
    }
    let first = &lease.clients.first;
    let jumps = lease.clock_jumps().count();
    let state = lease.lock_current();
    let plan = FirstRenewal {
        due: lease.started + state.confirmed_lease_ttl() / 3,
        deadline: lease.started + state.settings().first_validity(),
    };
    let is_deadline_as_planned = state.deadline() == plan.deadline;
    drop(state);
    let first_work = plan.due.min(plan.deadline).min(subscription_time(lease));
    if is_deadline_as_planned && first.clock().roughly(Instant::now() + MAX_DELAY) < first_work {
        // Locked first, because another thread may start the deferred task at once.
        let mut deferred = lock(&lease.deferred_watchdog);
        let task: Weak<SharedLease> = Arc::downgrade(lease);
        if let Some(_deferral) = first.deferred().defer(task, jumps) {
            *deferred = Some(DeferredWatchdog { plan, _deferral });
            return;
        }
    }
    spawn(lease, plan);
}

/// Replaces the watchdog of a lease that a second client has rescued (L10). The new one renews at once.
pub(super) fn resume(lease: &Arc<SharedLease>) {
    if lease.settings().watchdog {
        let (due, deadline) = (lease.now(), lease.deadline());
        spawn(lease, FirstRenewal { due, deadline });
    }
}

impl DeferredTask for SharedLease {
    fn start(self: Arc<Self>) {
        let deferred = lock(&self.deferred_watchdog).take();
        if let Some(deferred) = deferred {
            spawn(&self, deferred.plan);
        }
    }
}

fn spawn(lease: &Arc<SharedLease>, plan: FirstRenewal) {
    let watchdog = Watchdog::new(lease.clone(), plan).run().instrument(lease.span());
    lease.client().runtime.spawn_pooled(watchdog);
}

/// Each held lease has a watchdog, so its future is kept small: it has one timer, and boxes its renewals.
struct Watchdog {
    lease: Arc<SharedLease>,
    next_renewal: Moment,
    last_renewal: Moment,
    /// The deadline that `next_renewal` assumes.
    deadline: Moment,
    deletions: Option<DeletionWatch>,
    is_deletion_announced: bool,
    /// Whether so many nodes have announced a deletion that no quorum would be left.
    is_alarm: bool,
    last_false_alarm: Option<Moment>,
    is_of_second_client: bool,
    /// Whether the last renewal has timed out at nodes that have answered other requests meanwhile.
    are_nodes_busy: bool,
}

/// What the watchdog's timer is set for. The order breaks ties.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Expire,
    Subscribe,
    Renew,
}

impl Watchdog {
    fn new(lease: Arc<SharedLease>, plan: FirstRenewal) -> Box<Watchdog> {
        // Boxed, because the future of an `async fn` has room for its arguments twice.
        Box::new(Watchdog {
            next_renewal: plan.due,
            last_renewal: lease.started,
            deadline: plan.deadline,
            deletions: None,
            is_deletion_announced: false,
            is_alarm: false,
            last_false_alarm: None,
            is_of_second_client: lease.clients.has_second(),
            are_nodes_busy: false,
            lease,
        })
    }

    /// Renews the lease until it ends.
    async fn run(mut self: Box<Self>) {
        loop {
            let changes = self.lease.changes.count();
            let jumps = self.lease.clock_jumps().count();
            let Some((due, step)) = self.next_step() else {
                return;
            };
            tokio::select! {
                biased;
                _ = self.lease.changes.after(changes) => {}
                _ = self.lease.clock_jumps().after(jumps) => {}
                ends_lease = deletion_announced(self.deletions.as_ref()) => self.plan_check(ends_lease),
                () = sleep_until(self.lease.instant(due)) => match step {
                    // A forked child may go on running its parent's tasks (L12).
                    _ if self.lease.is_abandoned() => _ = self.lease.detach(),
                    Step::Subscribe if self.lease.is_held() => self.deletions = Some(DeletionWatch::subscribe(&self.lease)),
                    Step::Renew if self.lease.is_held() => self.renew().await,
                    // Any timer may fire after the deadline, if the process was frozen.
                    _ => self.lease.expire_if_due(),
                },
            }
        }
    }

    /// Returns the earliest step and its time. `None` once the lease has ended, or another watchdog has it.
    fn next_step(&mut self) -> Option<(Moment, Step)> {
        let lease = &self.lease;
        let state = lease.lock_current();
        if state.has_ended() || lease.clients.has_second() != self.is_of_second_client {
            return None;
        }
        // The TTL is read each time, because the lease may have been lengthened (E9).
        let ttl = state.confirmed_lease_ttl();
        let deadline = state.deadline();
        // Once the deadline is at the maximum hold, a renewal cannot move the deadline. It is only needed to verify a pub/sub
        // message that the key was deleted.
        let should_renew = !state.is_capped() || self.is_deletion_announced;
        drop(state);
        // If nodes' clocks have jumped forward, the deadline has moved earlier. Move the next renewal by the same amount, so that it
        // arrives while a quorum still has the key.
        let jump = self.deadline.since(deadline);
        self.next_renewal = self.next_renewal.checked_sub(jump).unwrap_or(lease.started);
        self.deadline = deadline;
        // Subscribe again if the node set has changed.
        self.deletions
            .take_if(|watch| watch.view_version != lease.nodes().version());
        // With frequent renewals, a deletion is noticed soon enough without a subscription.
        let should_subscribe = ttl / 3 > SUBSCRIBE_DELAY && self.deletions.is_none();
        let steps = [
            Some((deadline, Step::Expire)),
            should_subscribe.then_some((subscription_time(lease), Step::Subscribe)),
            should_renew.then_some((self.next_renewal, Step::Renew)),
        ];
        steps.into_iter().flatten().min()
    }

    /// Pub/sub messages about a deletion can be forged, so a renewal checks whether the key is really gone. The gap after the last
    /// renewal limits the load that forged messages can cause.
    fn plan_check(&mut self, ends_lease: bool) {
        self.is_alarm |= ends_lease;
        self.is_deletion_announced = true;
        let last_check = if self.is_alarm {
            self.last_false_alarm
        } else {
            Some(self.last_renewal)
        };
        let gap = (self.lease.lease_ttl() / 30).min(MAX_RECHECK_DELAY);
        let earliest = last_check.map_or(self.lease.started, |last| last + gap);
        self.next_renewal = self.next_renewal.min(self.lease.now().max(earliest));
    }

    async fn renew(&mut self) {
        let (ttl, began) = (self.lease.lease_ttl(), Instant::now());
        let long_timeout = self
            .are_nodes_busy
            .then(|| timeout_at_busy_nodes(self.lease.settings().request_timeout, self.lease.remaining()));
        let renewal = tokio::select! {
            biased;
            () = self.lease.marked_as_ended() => return,
            renewal = renew_with_timeout(&self.lease, long_timeout) => renewal,
        };
        self.are_nodes_busy = match &renewal {
            Err(ExtendError::NoQuorum { votes }) => {
                are_nodes_busy(votes, |node| has_replied_since(&self.lease.nodes(), node, began))
            }
            _ => false,
        };
        self.last_renewal = self.lease.now();
        self.is_deletion_announced = false;
        if mem::take(&mut self.is_alarm) {
            self.last_false_alarm = Some(self.last_renewal);
        }
        self.next_renewal = match renewal {
            // Counted from when the extension was sent, so that slow replies do not add up (E2).
            Ok(sent) => sent + ttl / 3,
            Err(_) => self.lease.now() + retry_delay(ttl),
        };
    }
}

fn has_replied_since(nodes: &Nodes, name: &str, time: Instant) -> bool {
    let node = nodes.iter().find(|node| &**node.name() == name);
    node.and_then(|node| node.load(None))
        .is_some_and(|load| load.last_reply > time)
}

/// Waits until a pub/sub message reports that the lease's key may have been deleted. Never returns without a subscription.
async fn deletion_announced(deletions: Option<&DeletionWatch>) -> bool {
    match deletions {
        Some(deletions) => deletions.announced().await,
        None => std::future::pending().await,
    }
}
