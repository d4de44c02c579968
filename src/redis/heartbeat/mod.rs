//! The heartbeat: a client periodically registers its node list on every node, and learns which nodes' votes count (M3 to M6, M8).
//!
//! Two quorums exclude each other only if their clients use the same servers. A node therefore rejects a registration while an
//! incompatible list is registered there. So clients with different lists notice each other on any node that both reach, and the later
//! client takes no locks.
//!
//! | file | job |
//! |---|---|
//! | `mod.rs` | the state of the heartbeats, their schedule, and operators' changes to what they store |
//! | `beat.rs` | one heartbeat on all nodes |
//! | `membership/` | decides from the replies, without I/O |
//! | `register.rs` | the commands that a heartbeat sends to one node |
//! | `succession.rs` | stores what the proof of a planned fail-over needs |
//! | `handle.rs` | what the heartbeat has of each node |
//! | `availability.rs` | logs when locks stop and return, on one node or on the whole set |

mod availability;
mod beat;
mod handle;
mod membership;
pub(crate) mod register;
mod succession;

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::node::{Fault, ListConflict, NodeSet};
use crate::protocol::quorum::quorum;
use crate::protocol::set::agreed_view::AgreedView;
use crate::protocol::set::record::MembershipRecord;
use crate::protocol::set::restart_guard::{MAX_HEARTBEAT_PERIOD, Window};
use crate::protocol::set::view::View;
use crate::protocol::timeouts::{FIRST_HEARTBEAT_DELAY, MIN_HEARTBEAT_TIMEOUT};
use crate::redis::config::rules::{Participation, Rules};
use crate::redis::config::settings::Settings;
use crate::redis::connection::link::time::UptimeClock;
use crate::redis::connection::link::window::StoredWindow;
use crate::sys::mutex::lock;
use availability::Availability;
pub(super) use handle::NodeHandle;
use membership::Membership;
use register::{Mode, Registrar, Registration, date_back};

/// The limit for attempts of a step that another client's concurrent write can invalidate.
const MAX_ATTEMPTS: u32 = 4;
/// The interval of an idle client, with the longest heartbeat period. If a node hangs, its connection is given up a second later (T4),
/// just before the other nodes' votes would expire.
const IDLE_INTERVAL_MILLIS: Range<u64> = 3_750..3_850;
/// How soon an idle client returns to the regular interval.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The heartbeats of one client on one node set.
pub(super) struct Heartbeat {
    roster: Mutex<Arc<Roster>>,
    registrar: Registrar,
    rules: Rules,
    /// How long the first heartbeat waits for the remaining nodes once a quorum has connected.
    connect_grace: Duration,
    pub(super) window: Arc<StoredWindow>,
    uptime: UptimeClock,
    /// Cancelled when the client shuts down.
    closed: CancellationToken,
    /// The common start of the heartbeat schedules of all node sets on one cluster. Simultaneous heartbeats can share their
    /// queries for the current masters (G9).
    schedule_origin: Option<Instant>,
    /// Whether this client has itself changed the TTL limit on the nodes (guard window), so that it need not warn about the change.
    has_stored_window: AtomicBool,
    /// Whether a node has been seen past its restart guard, or with data from an earlier server.
    pub(super) was_used: AtomicBool,
    /// Whether a quorum has answered a heartbeat.
    has_beaten: AtomicBool,
    /// How many heartbeats have not waited for slow nodes.
    times_cut_short: AtomicU32,
    triggered: Notify,
    /// Held during a heartbeat, so that a heartbeat in progress cannot write the client's entry again after `leave` has deleted it.
    in_progress: tokio::sync::Mutex<()>,
    membership: Mutex<Membership>,
}

/// The nodes that heartbeats go to. A change of the node set replaces the roster.
#[derive(Default)]
pub(super) struct Roster {
    pub(super) nodes: Vec<NodeHandle>,
    /// The node list that resulted from the last change of the node set. `None` while the client uses its configured list.
    pub(super) agreed: Option<Arc<AgreedView>>,
    /// Set if a change of the node set has added nodes that the client's settings forbid it to connect to. The client
    /// then takes no new locks (rule N13 in `docs/design/`).
    pub(super) conflict: Option<Arc<ListConflict>>,
}

impl Heartbeat {
    pub(super) fn new(
        settings: &Settings,
        uptime: UptimeClock,
        closed: CancellationToken,
        schedule_origin: Option<Instant>,
    ) -> Heartbeat {
        Heartbeat {
            roster: Mutex::default(),
            registrar: Registrar::new(settings.client.clone()),
            rules: settings.rules,
            connect_grace: settings.grace,
            window: Arc::default(),
            uptime,
            closed,
            schedule_origin,
            has_stored_window: AtomicBool::new(false),
            was_used: AtomicBool::new(false),
            has_beaten: AtomicBool::new(false),
            times_cut_short: AtomicU32::new(0),
            triggered: Notify::new(),
            in_progress: tokio::sync::Mutex::default(),
            membership: Mutex::new(Membership::new(settings.rules)),
        }
    }

    /// Sends heartbeats until the future is dropped. Changes of the node set that the nodes report are passed to `set`.
    pub(super) async fn run(self: Arc<Self>, set: Weak<NodeSet>) {
        self.wait_for_first_connections().await;
        let clock = &self.uptime.clock;
        let mut seen_jumps = clock.jumps().count();
        let mut availability = Availability::default();
        loop {
            let started = Instant::now();
            let in_progress = self.in_progress.lock().await;
            // Leases outlive a shutdown. While they do, keep announcing the node list, so that no client with other nodes
            // takes the same locks.
            let is_needed = !self.closed.is_cancelled() || clock.has_leases();
            let must_retry = is_needed && self.beat(&set).await;
            drop(in_progress);
            for node in &self.roster().nodes {
                node.pipeline.record_metrics(self.rules.guard(self.window.seen()));
            }
            // During a change of the set, the roster has the nodes of two lists, and its majority means nothing.
            let is_changing = self
                .roster()
                .agreed
                .as_ref()
                .is_some_and(|view| view.target.is_some());
            if is_needed && !self.only_observes() && !is_changing {
                availability.update(&self.roster().nodes, self.rules.guard(self.window.seen()));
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

    /// Starts a heartbeat now, or right after the one in progress.
    pub(super) fn trigger(&self) {
        self.triggered.notify_one();
    }

    pub(super) fn set_roster(&self, roster: Roster) {
        *lock(&self.roster) = Arc::new(roster);
        self.trigger();
    }

    pub(super) fn only_observes(&self) -> bool {
        self.rules.participation == Participation::Observer
    }

    /// Returns whether the client should delete its entry on the nodes at shutdown: the entry is long-lived and not shared,
    /// and no lease needs it.
    pub(super) fn has_to_leave(&self) -> bool {
        self.rules.registers_alone(self.window.seen()) && !self.uptime.clock.may_have_leases()
    }

    /// Deletes the entry that announces this client's node list from all nodes. Where that fails, the entry expires.
    pub(super) async fn leave(self: Arc<Self>) {
        let _in_progress = self.in_progress.lock().await;
        let roster = self.roster();
        let mut withdrawals = Vec::new();
        for node in &roster.nodes {
            withdrawals.push(timeout(self.reply_timeout(), self.registrar.leave(node)));
        }
        join_all(withdrawals).await;
    }

    /// Stores the longest TTL that clients may use (guard window) on one node.
    pub(crate) async fn store_window(self: Arc<Self>, node: NodeHandle, window: Window) -> Result<(), Fault> {
        node.endpoint.store_partition_count().await?;
        self.has_stored_window.store(true, Relaxed);
        self.edit_record(&node, |record| record.window = Some(window))
            .await
    }

    /// Lets a new node grant locks at once, without the usual wait after a start (restart guard). Backdates the times
    /// stored on the node, as if it had always been in this client's list.
    pub(crate) async fn declare_new(self: Arc<Self>, node: NodeHandle) -> Result<(), Fault> {
        node.endpoint.store_partition_count().await?;
        let view = self.own_view();
        self.edit_record(&node, |record| record.reset_to_founder(view.clone()))
            .await?;
        date_back(&node).await
    }

    /// Reads whether clients used a node before it last restarted or otherwise began to refuse locks (restart guard). Such
    /// a node is not new, and may have lost locks.
    pub(crate) async fn was_used_before_guard(self: Arc<Self>, node: NodeHandle) -> Result<bool, Fault> {
        let link = node.pipeline.connected()?;
        let view = self.own_view();
        let read = self.registration(Mode::Read, &view);
        let seen = self.registrar.register(&node.pipeline, &link, &read).await?.node;
        Ok(seen.updated_record().was_used_before_guard(&seen.record, &view))
    }

    /// Returns the client's node list, with the ID of the server data (incarnation) that it last saw at each address.
    fn own_view(&self) -> View {
        let roster = self.roster();
        let nodes = roster.nodes.iter();
        View::new(nodes.map(|node| (node.pipeline.incarnation(), node.address().clone())))
    }

    /// Changes a node's membership record for an operator (M8). Heartbeats write the same record, so this is a compare-and-set.
    async fn edit_record(
        &self,
        node: &NodeHandle,
        edit: impl Fn(&mut MembershipRecord),
    ) -> Result<(), Fault> {
        let link = node.pipeline.connected()?;
        let read = self.registration(Mode::Read, &View::new([]));
        for _ in 0..MAX_ATTEMPTS {
            let seen = self.registrar.register(&node.pipeline, &link, &read).await?.node;
            let mut new = seen.updated_record();
            edit(&mut new);
            if self
                .registrar
                .swap(&node.pipeline, &link, seen.set_record.as_ref(), &new)
                .await?
            {
                self.trigger();
                return Ok(());
            }
        }
        Err(Fault::Server {
            message: "other clients keep changing the node's membership record; try again".into(),
        })
    }

    fn roster(&self) -> Arc<Roster> {
        lock(&self.roster).clone()
    }

    /// Returns the heartbeat period: how long a node's votes count after a successful heartbeat.
    fn period(&self) -> Duration {
        self.rules.heartbeat_period(self.window.seen())
    }

    /// Returns how long a node may take to reply. A slower node misses this heartbeat.
    fn reply_timeout(&self) -> Duration {
        MIN_HEARTBEAT_TIMEOUT.max(self.period() / 4)
    }

    /// Waits until the heartbeat after the one that was `started` is due.
    ///
    /// An idle client of healthy masters needs no spare heartbeat: it has no lease to lose if one fails. A planned fail-over must be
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
                && self.roster().nodes.iter().all(is_healthy_master)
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

    /// Spaces heartbeats at a quarter to a half of the time for which one stays valid, so that one may fail without votes expiring.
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
            let roster = self.roster();
            if roster.nodes.iter().all(NodeHandle::has_connected_or_failed) {
                return;
            }
            let connected = roster.nodes.iter().filter(|node| node.is_connected()).count();
            if connected > 0 {
                let mut wait = FIRST_HEARTBEAT_DELAY;
                if connected >= quorum(roster.nodes.len()) {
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

    fn registration(&self, mode: Mode, view: &View) -> Registration {
        let stored = self.window.seen();
        let period = self.period();
        Registration {
            mode,
            lifetime: self.rules.longest_ttl(stored) + period,
            fresh: period,
            view: view.to_string(),
            compatible: lock(&self.membership).compatible(),
            is_own: self.rules.registers_alone(stored),
            window: if self.rules.is_window_set && stored.is_some() {
                self.rules.window
            } else {
                self.rules.window(stored)
            },
            locks: self.uptime.clock.leases(),
            has_held_lock: self.uptime.clock.leases_so_far() > 0,
        }
    }
}
