//! The watchdog: a task that renews a lease every third of its TTL (E2), and marks it as lost at its deadline (E3).
//!
//! It renews earlier after a failed renewal, after a node's clock has jumped forward, and when a node announces that the lease's key
//! was deleted.
//!
//! Most leases end long before their first renewal, so the start of the task is deferred.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::breaking::{DeletionWatch, SUBSCRIBE_DELAY};
use super::renew::renew;
use super::shared::{DeferredWatchdog, FirstRenewal, SharedLease};
use crate::sys::deferred::{DeferredTask, MAX_DELAY};
use crate::sys::mutex::lock;
use crate::sys::spans::Instrument;

/// A pub/sub message that the key was deleted triggers a renewal to verify that, but no sooner than TTL/30 after the last one, or
/// after the last false alarm if enough nodes have announced it to end the lease. This is the upper limit of that gap.
const MAX_RECHECK_DELAY: Duration = Duration::from_secs(1);

/// Gives the lease a watchdog. Call it at most once for each lease.
pub(super) fn start(lease: &Arc<SharedLease>) {
    let context = &lease.context;
    let jumps = lease.clock_jumps().count();
    let state = lease.lock_current();
    let plan = FirstRenewal {
        due: lease.started + state.confirmed_ttl() / 3,
        deadline: lease.started + state.settings().first_validity(),
    };
    let is_deadline_as_planned = state.deadline() == plan.deadline;
    drop(state);
    let first_work = plan.due.min(plan.deadline).min(lease.started + SUBSCRIBE_DELAY);
    if is_deadline_as_planned && context.clock.roughly(Instant::now() + MAX_DELAY) < first_work {
        // Locked first, because another thread may start the deferred task at once.
        let mut deferred = lock(&lease.deferred_watchdog);
        let task: Weak<SharedLease> = Arc::downgrade(lease);
        if let Some(_deferral) = context.deferred.defer(task, jumps) {
            *deferred = Some(DeferredWatchdog { plan, _deferral });
            return;
        }
    }
    spawn(lease, plan);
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
    lease
        .runtime()
        .spawn_pooled(run(lease.clone(), plan).instrument(lease.span()));
}

/// Renews the lease until it ends.
async fn run(lease: Arc<SharedLease>, plan: FirstRenewal) {
    let mut next_renewal = plan.due;
    let mut last_renewal = lease.started;
    let mut last_deadline = plan.deadline;
    let mut deletions: Option<DeletionWatch> = None;
    let mut is_deletion_announced = false;
    let (mut is_alarm, mut last_false_alarm) = (false, None);
    loop {
        let (changes, jumps) = (lease.changes.count(), lease.clock_jumps().count());
        // The TTL is read each time, because a re-entrant acquire of the same lock may have raised it.
        let (ttl, deadline, is_capped) = {
            let state = lease.lock_current();
            if state.has_ended() {
                return;
            }
            (state.confirmed_ttl(), state.deadline(), state.is_capped())
        };
        // If nodes' clocks have jumped forward, the deadline has moved earlier. Move the next renewal by the same amount, so that it
        // arrives while a quorum still has the key.
        next_renewal = next_renewal
            .checked_sub(last_deadline.since(deadline))
            .unwrap_or(lease.started);
        last_deadline = deadline;
        // Subscribe again if the node set has changed.
        deletions.take_if(|watch| watch.view_version != lease.nodes().version());
        // With frequent renewals, a deletion is noticed soon enough without a subscription.
        let should_subscribe = ttl / 3 > SUBSCRIBE_DELAY && deletions.is_none();
        // Once the deadline is at the maximum hold, a renewal cannot move the deadline. It is only needed to verify a pub/sub
        // message that the key was deleted.
        let should_renew = !is_capped || is_deletion_announced;
        tokio::select! {
            biased;
            _ = lease.changes.after(changes) => {}
            _ = lease.clock_jumps().after(jumps) => {}
            // Pub/sub messages about a deletion can be forged, so a renewal checks whether the key is really gone. The gap after
            // the last renewal limits the load that forged messages can cause.
            ends_lease = deletion_announced(deletions.as_ref()) => {
                is_alarm |= ends_lease;
                let last_check = if is_alarm { last_false_alarm } else { Some(last_renewal) };
                let earliest = last_check.map_or(lease.started, |last| last + (ttl / 30).min(MAX_RECHECK_DELAY));
                next_renewal = next_renewal.min(lease.now().max(earliest));
                is_deletion_announced = true;
            }
            () = sleep_until(lease.instant(deadline)) => lease.expire_if_due(),
            () = sleep_until(lease.instant(lease.started + SUBSCRIBE_DELAY)), if should_subscribe => {
                deletions = Some(DeletionWatch::subscribe(&lease));
            }
            () = sleep_until(lease.instant(next_renewal)), if should_renew => {
                let renewal = tokio::select! {
                    biased;
                    () = lease.marked_as_ended() => return,
                    // Boxed to keep the task small: most leases end before their first renewal.
                    renewal = Box::pin(renew(&lease)) => renewal,
                };
                last_renewal = lease.now();
                is_deletion_announced = false;
                if std::mem::take(&mut is_alarm) {
                    last_false_alarm = Some(last_renewal);
                }
                next_renewal = match renewal {
                    // Counted from when the extension was sent, so that slow replies do not add up (E2).
                    Ok(sent) => sent + ttl / 3,
                    Err(_) => lease.now() + retry_delay(ttl),
                };
            }
        }
    }
}

/// Returns the delay after a failed renewal. It has jitter, so that leases do not all retry at once during an outage (E2).
pub(super) fn retry_delay(ttl: Duration) -> Duration {
    (ttl / 30).mul_f64(0.5 + fastrand::f64())
}

/// Waits until a pub/sub message reports that the lease's key may have been deleted. Never returns without a subscription.
async fn deletion_announced(deletions: Option<&DeletionWatch>) -> bool {
    match deletions {
        Some(deletions) => deletions.announced().await,
        None => std::future::pending().await,
    }
}
