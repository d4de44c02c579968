//! When heartbeats run (M3).

use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout_at};

use super::Heartbeat;
use super::availability::Availability;
use super::time_limits::TimeLimits;
use crate::protocol::quorum::quorum;
use crate::protocol::set::restart_guard::MAX_HEARTBEAT_PERIOD;
use crate::protocol::timeouts::{FIRST_HEARTBEAT_DELAY, MIN_HEARTBEAT_TIMEOUT};
use crate::redis::admin::handle::NodeHandle;
use crate::request::NodeSet;
use crate::sys::mutex::lock;

/// The interval of an idle client, with the longest heartbeat period. If a node hangs, the heartbeat goes on without it a second later,
/// just before the other nodes' votes would expire.
const IDLE_INTERVAL_MILLIS: Range<u64> = 3_750..3_850;
/// How soon an idle client returns to the regular interval.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl Heartbeat {
    /// Sends heartbeats until the future is dropped. Changes of the node set that the nodes report are passed to `set`.
    pub(crate) async fn run(self: Arc<Self>, set: Weak<NodeSet>) {
        self.wait_for_first_connections().await;
        let clock = &self.uptime.clock;
        let mut seen_jumps = clock.jumps().count();
        let mut availability = Availability::default();
        let mut previous = None;
        loop {
            let started = Instant::now();
            let time_limits = TimeLimits::new(self.period(), started, previous.replace(started));
            let in_progress = self.in_progress.lock().await;
            // Leases outlive a shutdown. While they do, keep registering, so that no client with other nodes takes the same
            // locks.
            let is_needed = !self.closed.is_cancelled() || clock.has_leases();
            let must_retry = is_needed && self.beat(&set, time_limits).await;
            drop(in_progress);
            let targets = self.targets();
            let guard = self.rules.guard(self.window.seen());
            for node in &targets.nodes {
                node.pipeline.record_metrics(guard);
            }
            // During a change of the set, the targets are the nodes of two lists, and their majority means nothing.
            let is_changing = targets.agreed.as_ref().is_some_and(|view| view.target.is_some());
            if is_needed && !self.only_observes() && !is_changing {
                availability.update(&targets.nodes, guard);
            }
            tokio::select! {
                biased;
                () = self.triggered.notified() => {}
                // After a suspension of this machine, the last heartbeat is older than the timers show.
                count = clock.jumps().after(seen_jumps) => seen_jumps = count,
                () = self.next_is_due(started, must_retry) => {}
            }
        }
    }

    /// Waits until the heartbeat after the one that was `started` is due.
    ///
    /// An idle client of healthy masters needs no spare heartbeat: it has no lease to lose if one fails. A planned failover must be
    /// noticed soon, so groups and clusters keep the regular interval.
    async fn next_is_due(&self, started: Instant, must_retry: bool) {
        let clock = &self.uptime.clock;
        let leases_before = clock.leases_so_far();
        let was_smooth = !must_retry && started.elapsed() < MIN_HEARTBEAT_TIMEOUT;
        sleep_until(started + self.interval(started, must_retry)).await;

        let guard = self.rules.guard(self.window.seen());
        let is_healthy_master = |node: &NodeHandle| {
            node.endpoint.discovery.is_none()
                && node.is_connected()
                && node.pipeline.left_out(guard).is_none()
        };
        let is_idle = || {
            !clock.may_have_leases()
                && clock.leases_so_far() == leases_before
                && self.targets().nodes.iter().all(is_healthy_master)
        };
        if was_smooth && self.period() == MAX_HEARTBEAT_PERIOD && !self.only_observes() {
            let due = started + Duration::from_millis(fastrand::u64(IDLE_INTERVAL_MILLIS));
            while Instant::now() < due && is_idle() {
                sleep_until(due.min(Instant::now() + IDLE_CHECK_INTERVAL)).await;
            }
        }
    }

    /// Returns the time from the start of one heartbeat to the start of the next.
    fn interval(&self, started: Instant, must_retry: bool) -> Duration {
        let mut interval = self.regular_interval(started);
        if must_retry {
            // Random, so that the competing clients do not collide again.
            interval = interval.min(started.elapsed() + Duration::from_millis(fastrand::u64(50..250)));
        }
        // A client with a never-used node list waits a while for nodes that have not replied. Send a heartbeat as soon as
        // that wait is over, so that locks are not delayed further.
        if let Some(wait) = lock(&self.membership).first_use_in(self.uptime.now())
            && !wait.is_zero()
        {
            interval = interval.min(started.elapsed() + wait + Duration::from_millis(1));
        }
        interval
    }

    /// Spaces heartbeats at a quarter to a half of the heartbeat period, so that one may fail without votes expiring.
    fn regular_interval(&self, started: Instant) -> Duration {
        let Some(origin) = self.schedule_origin else {
            return self.period().mul_f64(0.25 + fastrand::f64() / 4.0);
        };
        let step = self.period() * 3 / 8;
        let past_step = (started - origin).as_nanos() % step.as_nanos().max(1);
        step.saturating_sub(Duration::from_nanos(u64::try_from(past_step).unwrap_or(0)))
    }

    /// Delays the first heartbeat until every node has connected or failed, so that one heartbeat covers all nodes. Slow nodes get only
    /// a short time after the first connection.
    async fn wait_for_first_connections(&self) {
        let started = Instant::now();
        let mut deadline: Option<Instant> = None;
        loop {
            let targets = self.targets();
            if targets.nodes.iter().all(NodeHandle::has_connected_or_failed) {
                return;
            }
            let connected = targets.nodes.iter().filter(|node| node.is_connected()).count();
            if connected > 0 {
                let mut wait = FIRST_HEARTBEAT_DELAY;
                if connected >= quorum(targets.nodes.len()) {
                    // On a slow network or machine, the nodes also connect further apart.
                    wait = wait.min(self.connect_grace.max(started.elapsed() / 2));
                }
                let end = Instant::now() + wait;
                deadline = Some(deadline.map_or(end, |earlier| earlier.min(end)));
            }
            // Each node triggers a heartbeat when it connects or fails.
            let triggered = self.triggered.notified();
            match deadline {
                None => triggered.await,
                Some(deadline) => {
                    if timeout_at(deadline, triggered).await.is_err() {
                        return;
                    }
                }
            }
        }
    }
}
