//! The heartbeat: a client periodically registers its node list on every node, and learns which nodes' votes count (M3 to M6, M8).
//!
//! Two quorums exclude each other only if their clients use the same servers. A node therefore rejects a registration while an
//! incompatible list is registered there. So clients with different lists notice each other on any node that both reach, and the later
//! client takes no locks.
//!
//! | file | job |
//! |---|---|
//! | `mod.rs` | the schedule of the heartbeats, their I/O on all nodes, and operators' changes to what they store |
//! | `membership/` | decides from the replies, without I/O |
//! | `patience.rs` | how long a heartbeat waits for slow nodes |
//! | `register.rs` | the commands that a heartbeat sends to one node |
//! | `succession.rs` | stores what the proof of a planned fail-over needs |
//! | `availability.rs` | logs when locks stop and return, on one node or on the whole set |

mod availability;
mod membership;
mod patience;
pub(crate) mod register;
mod succession;

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::{join_all, ready};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::{Notify, SetOnce};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::node::{Fault, ListConflict, LocalClient, Swap};
use crate::options::DEFAULT_GUARD_WINDOW;
use crate::protocol::node::admission::Admission;
use crate::protocol::node::event::Event;
use crate::protocol::quorum::quorum;
use crate::protocol::set::acceptor::Acceptor;
use crate::protocol::set::agreed_view::AgreedView;
use crate::protocol::set::record::MembershipRecord;
use crate::protocol::set::restart_guard::{MAX_HEARTBEAT_PERIOD, Window};
use crate::protocol::set::view::View;
use crate::protocol::timeouts::{FIRST_HEARTBEAT_DELAY, MIN_HEARTBEAT_TIMEOUT};
use crate::redis::admin::handle::NodeHandle;
use crate::redis::config::rules::{Participation, Rules};
use crate::redis::config::settings::Settings;
use crate::redis::connection::link::Link;
use crate::redis::connection::link::time::UptimeClock;
use crate::redis::connection::link::window::StoredWindow;
use crate::redis::scripts::client_info::FurtherNodes;
use crate::request::NodeSet;
use crate::sys::millis;
use crate::sys::mutex::lock;
use availability::{Availability, Guarded, log_guarded};
use membership::{Decision, HeartbeatAnswer, HeartbeatStart, Membership};
use patience::Patience;
use register::{Mode, Registered, Registration, date_back};

const LOG_TARGET: &str = "quorlock::redis::heartbeat::beat";
const FAIL_OVER_LOG_TARGET: &str = "quorlock::redis::link";

/// How many heartbeats may leave out slow nodes. If those have given no quorum, a connected node refuses heartbeats,
/// and the slow one is needed.
const MAX_TIMES_CUT_SHORT: u32 = 2;
/// The limit for attempts of a step that another client's concurrent write can invalidate.
const MAX_ATTEMPTS: u32 = 4;
/// The interval of an idle client, with the longest heartbeat period. If a node hangs, the heartbeat goes on without it a second later,
/// just before the other nodes' votes would expire.
const IDLE_INTERVAL_MILLIS: Range<u64> = 3_750..3_850;
/// How soon an idle client returns to the regular interval.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The heartbeats of one client on one node set.
pub(super) struct Heartbeat {
    roster: Mutex<Arc<Roster>>,
    client: Arc<LocalClient>,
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
    /// Whether this client has itself changed the stored guard window, so that it need not warn about the change.
    has_stored_window: AtomicBool,
    /// Whether a node has been seen past its restart guard, or with data from an earlier server.
    pub(super) was_used: AtomicBool,
    /// Whether a quorum has answered a heartbeat.
    has_beaten: AtomicBool,
    /// How many heartbeats have not waited for slow nodes.
    times_cut_short: AtomicU32,
    triggered: Notify,
    /// Held during a heartbeat, so that a heartbeat in progress cannot write the client's registration again after `leave` has
    /// deleted it.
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
    pub(super) further_nodes: FurtherNodes,
}

/// The nodes of one heartbeat, as they were when it began.
struct Recipients {
    roster: Arc<Roster>,
    /// The connection of each node, in the order of `roster.nodes`. `None` if the node is not connected.
    links: Vec<Option<Arc<Link>>>,
    patience: Patience,
}

impl Recipients {
    fn get(&self, number: usize) -> Option<(&NodeHandle, &Arc<Link>)> {
        Some((&self.roster.nodes[number], self.links[number].as_ref()?))
    }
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
            client: Arc::new(settings.client.clone()),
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
        let mut previous = None;
        loop {
            let started = Instant::now();
            let patience = Patience::new(self.period(), started, previous.replace(started));
            let in_progress = self.in_progress.lock().await;
            // Leases outlive a shutdown. While they do, keep registering, so that no client with other nodes takes the same
            // locks.
            let is_needed = !self.closed.is_cancelled() || clock.has_leases();
            let must_retry = is_needed && self.beat(&set, patience).await;
            drop(in_progress);
            let roster = self.roster();
            let guard = self.rules.guard(self.window.seen());
            for node in &roster.nodes {
                node.pipeline.record_metrics(guard);
            }
            // During a change of the set, the roster has the nodes of two lists, and its majority means nothing.
            let is_changing = roster.agreed.as_ref().is_some_and(|view| view.target.is_some());
            if is_needed && !self.only_observes() && !is_changing {
                availability.update(&roster.nodes, guard);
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

    /// Returns whether the client should delete its registration at shutdown: the registration is long-lived and not shared, and
    /// no lease needs it.
    pub(super) fn has_to_leave(&self) -> bool {
        self.rules.registers_alone(self.window.seen()) && !self.uptime.clock.may_have_leases()
    }

    /// Deletes this client's registration from all nodes. Where that fails, the registration expires.
    pub(super) async fn leave(self: Arc<Self>) {
        let _in_progress = self.in_progress.lock().await;
        let roster = self.roster();
        let mut withdrawals = Vec::new();
        for node in &roster.nodes {
            let withdrawal = register::shorten(node, Duration::ZERO, Some(self.client.id));
            withdrawals.push(timeout(self.write_timeout(), withdrawal));
        }
        join_all(withdrawals).await;
    }

    /// Stores the guard window on one node.
    pub(crate) async fn store_window(self: Arc<Self>, node: NodeHandle, window: Window) -> Result<(), Fault> {
        node.endpoint.store_partition_count().await?;
        self.has_stored_window.store(true, Relaxed);
        self.edit_record(&node, |record| record.window = Some(window))
            .await
    }

    /// Lets a new node grant locks at once, without the restart guard. Backdates the times stored on the node, as if it had
    /// always been in this client's list.
    pub(crate) async fn declare_new(self: Arc<Self>, node: NodeHandle) -> Result<(), Fault> {
        node.endpoint.store_partition_count().await?;
        let view = self.own_view();
        self.edit_record(&node, |record| record.reset_to_founder(view.clone()))
            .await?;
        date_back(&node).await
    }

    /// Reads whether clients used a node before its latest restart guard began. Such a node is not new, and may have lost locks.
    pub(crate) async fn was_used_before_guard(self: Arc<Self>, node: NodeHandle) -> Result<bool, Fault> {
        let link = node.pipeline.connected()?;
        let view = self.own_view();
        let read = self.registration(Mode::Read, &view);
        let seen = read.send(&node.pipeline, &link).await?.node;
        Ok(seen.updated_record().was_used_before_guard(&seen.record, &view))
    }

    /// Returns the client's view, with the incarnation that it last saw at each address.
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
            let seen = read.send(&node.pipeline, &link).await?.node;
            let mut new = seen.updated_record();
            edit(&mut new);
            if register::swap(&node.pipeline, &link, seen.set_record.as_ref(), &new).await? {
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

    /// Returns how long the client waits for a write that no vote depends on. A slower node still executes the write.
    fn write_timeout(&self) -> Duration {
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
            client: self.client.clone(),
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
            further_nodes: self.roster().further_nodes.clone(),
        }
    }

    /// Runs one heartbeat. Returns whether it must be repeated soon, because other clients' concurrent writes kept a node from
    /// storing this client's registration.
    async fn beat(&self, set: &Weak<NodeSet>, patience: Patience) -> bool {
        let started = self.uptime.now();
        let roster = self.roster();
        let links = roster.nodes.iter().map(|node| node.pipeline.link()).collect();
        let recipients = Recipients {
            roster,
            links,
            patience,
        };
        let roster = &recipients.roster;
        let mut connected = Vec::new();
        for (number, link) in recipients.links.iter().enumerate() {
            if let Some(link) = link {
                connected.push((number, link.incarnation().id));
            }
        }
        let start = {
            let mut membership = lock(&self.membership);
            let addresses = roster.nodes.iter().map(|node| node.address().clone());
            membership.set_nodes(addresses, roster.agreed.clone());
            membership.begin(started, connected.iter().copied())
        };
        let Some(mut answers) = self.register_everywhere(&recipients, &start, set).await else {
            // The node set has changed, which has already triggered the next heartbeat.
            lock(&self.membership).abandon(start.was_paused);
            return false;
        };
        // If a node's restart guard begins, store the start time on the node before reporting it. A short-lived client may exit
        // at the report, and the next client would start the wait anew.
        self.update_records(&recipients, &start.view, &mut answers).await;
        let decisions =
            lock(&self.membership).decide(started, self.uptime.now(), &start.view, &connected, &answers);
        let must_retry = decisions.len() < answers.len();
        self.window.admit();
        if answers.len() >= quorum(roster.nodes.len()) && !self.has_beaten.swap(true, Relaxed) {
            self.warn_about_ttl();
        }
        self.report_decisions(&recipients, decisions);
        if let Some(view) = &roster.agreed
            && self.rules.participation.registers()
        {
            let installs = answers
                .iter()
                .map(|answer| self.install_view(view, &roster.nodes[answer.number], answer));
            join_all(installs).await;
        }
        for answer in answers.iter().filter(|answer| answer.registered.is_declared_new) {
            // The next probe reads the new date, which ends the restart guard.
            if let Some((node, link)) = recipients.get(answer.number) {
                node.pipeline.report(Event::ServerChanged(link.id));
            }
        }
        must_retry
    }

    /// Reads the other clients' views on all connected nodes, and registers this client's view there unless another client uses
    /// different nodes. Returns the nodes' last answers, or `None` if the node set has changed meanwhile.
    async fn register_everywhere(
        &self,
        recipients: &Recipients,
        start: &HeartbeatStart,
        set: &Weak<NodeSet>,
    ) -> Option<Vec<HeartbeatAnswer>> {
        let registers = self.rules.participation.registers();
        // A new client only reads at first. If its node list is wrong, storing that list would block the clients that
        // already hold locks.
        let mut mode = if start.must_read_first || !registers {
            Mode::Read
        } else {
            Mode::Add
        };
        let mut numbers: Vec<usize> = (0..recipients.links.len()).collect();
        let mut answers = Vec::new();
        for _ in 0..MAX_ATTEMPTS {
            let registration = self.registration(mode, &start.view);
            let timed_out = SetOnce::new();
            let requests = numbers
                .iter()
                .map(|number| self.ask(recipients, *number, &registration, start.was_paused, &timed_out));
            answers = self.collect(requests.collect(), recipients, &timed_out).await;
            answers.sort_unstable_by_key(|answer| answer.number);
            if let Some(set) = set.upgrade() {
                set.learn_from(&stored_views(&answers));
            }
            if !Arc::ptr_eq(&recipients.roster, &self.roster()) {
                return None;
            }
            // A node that has failed is not asked again within this heartbeat.
            numbers = answers.iter().map(|answer| answer.number).collect();
            let has_conflict =
                lock(&self.membership).check_conflicts(self.uptime.now(), &start.view, &answers);
            // This client's registration lasts as long as the guard window, so it must be written again if the window has
            // changed.
            let is_window_new = self.adopt_window(&answers);
            let is_complete = !is_window_new && answers.iter().all(|answer| answer.registered.is_final());
            let may_hold_leases = self.may_hold_leases();
            if has_conflict {
                if !may_hold_leases || mode == Mode::Force {
                    break;
                }
                // Register despite the conflict: clients with other lists must see the registration while this client holds
                // leases, or they could take the same locks (M5).
                mode = Mode::Force;
                continue;
            }
            if is_complete || !registers {
                break;
            }
            if !may_hold_leases && lock(&self.membership).waits_for_joining_nodes(&start.view, &answers) {
                break;
            }
            mode = Mode::Add;
        }
        Some(answers)
    }

    /// Waits for the nodes' answers. Ends the remaining requests by storing their timeout in `timed_out`.
    ///
    /// Until a quorum votes, a short-lived client leaves slow nodes to the next heartbeat, as if they had connected later (M6).
    async fn collect<T>(
        &self,
        mut requests: FuturesUnordered<impl Future<Output = Option<T>>>,
        recipients: &Recipients,
        timed_out: &SetOnce<Duration>,
    ) -> Vec<T> {
        let (roster, quorum) = (&recipients.roster, quorum(recipients.roster.nodes.len()));
        let is_hasty = self.connect_grace <= FIRST_HEARTBEAT_DELAY
            && !self.has_beaten.load(Relaxed)
            && self.times_cut_short.load(Relaxed) < MAX_TIMES_CUT_SHORT;
        let (started, mut answers, mut others_took) = (Instant::now(), Vec::new(), Duration::ZERO);
        while !requests.is_empty() {
            let is_needed = answers.len() < quorum && answers.len() + requests.len() >= quorum;
            let limit = recipients.patience.timeout(started, is_needed, others_took);
            let mut wakes_at = started + limit;
            if is_hasty && !answers.is_empty() {
                wakes_at = wakes_at.min(Instant::now() + FIRST_HEARTBEAT_DELAY.max(2 * started.elapsed()));
            }
            if let Ok(answer) = timeout_at(wakes_at, requests.next()).await {
                if is_needed {
                    others_took = started.elapsed();
                }
                answers.extend(answer.flatten());
                continue;
            }
            if started.elapsed() >= limit {
                let _ = timed_out.set(Duration::from_millis(millis(limit)));
                answers.extend(requests.filter_map(ready).collect::<Vec<T>>().await);
                break;
            }
            // Nodes that have connected since this heartbeat began count, too.
            let connected = roster.nodes.iter().filter(|node| node.is_connected()).count();
            if connected >= quorum + requests.len() {
                self.times_cut_short.fetch_add(1, Relaxed);
                self.trigger();
                break;
            }
        }
        answers
    }

    fn may_hold_leases(&self) -> bool {
        self.uptime.clock.has_leases() && lock(&self.membership).is_admitted_anywhere()
    }

    /// Sends the heartbeat to one node. Returns `None` if the node is not connected or has failed, or if its data or its
    /// clock has gone back in time.
    async fn ask(
        &self,
        recipients: &Recipients,
        number: usize,
        registration: &Registration,
        was_paused: bool,
        timed_out: &SetOnce<Duration>,
    ) -> Option<HeartbeatAnswer> {
        let (node, link) = recipients.get(number)?;
        let name = &**node.address();
        let mut is_registered = false;
        let replies = async {
            tokio::try_join!(
                confirm_master(node, link),
                async {
                    let registered = self.register_on(node, link, registration, was_paused).await?;
                    is_registered = true;
                    Ok(registered)
                },
                async { Ok(succession::read_cluster_info(node, link).await) }
            )
        };
        let replies = unless_timed_out(replies, timed_out)
            .await
            .unwrap_or_else(|after| {
                Err(if is_registered {
                    Fault::disconnected("no answer from the servers that confirm its master")
                } else {
                    Fault::Timeout { after }
                })
            });
        let (registered, cluster_info) = match replies {
            Ok(((), registered, cluster_info)) => (registered, cluster_info),
            Err(fault) => {
                tracing::debug!(target: LOG_TARGET, node = name, %fault, "heartbeat failed: the client is not registered on this node");
                node.pipeline.report(Event::HeartbeatFailed(link.id, fault));
                return None;
            }
        };
        let incarnation = link.incarnation().id;
        if link.incarnation().is_dated_after(registered.node.now) {
            tracing::info!(
                target: LOG_TARGET,
                node = name,
                "the node's clock has jumped back to before its incarnation began: the node gets a new restart guard"
            );
            node.pipeline.report(Event::RolledBack(incarnation));
            return None;
        }
        let lifetime = guaranteed_lifetime(registration, &registered);
        if !lock(&self.membership).has_kept_registration(number, incarnation, &registered, lifetime) {
            tracing::warn!(
                target: LOG_TARGET,
                node = name,
                "the node's data was put back to an older state, or replaced by a copy: it may have forgotten locks, so it gets a new restart guard"
            );
            node.pipeline.report(Event::RolledBack(incarnation));
            return None;
        }
        node.endpoint.record_use(incarnation);
        succession::update(node, link, &registered, cluster_info.as_ref());
        Some(HeartbeatAnswer {
            number,
            incarnation,
            registered,
        })
    }

    async fn register_on(
        &self,
        node: &NodeHandle,
        link: &Arc<Link>,
        registration: &Registration,
        was_paused: bool,
    ) -> Result<Registered, Fault> {
        // A process that was paused has missed its regular DNS lookups.
        let addresses = link.addresses(&node.endpoint);
        if was_paused && !addresses.still_leads_to(link.peer, self.period() / 8).await {
            return Err(Fault::disconnected(
                "the node's host name resolves to another address",
            ));
        }
        match registration.send(&node.pipeline, link).await {
            // A server at its memory limit grants no locks to any client, so reading is enough to keep renewals going.
            Err(Fault::OutOfMemory) => {
                let read = Registration {
                    mode: Mode::Read,
                    ..registration.clone()
                };
                let mut registered = read.send(&node.pipeline, link).await?;
                registered.is_full = true;
                Ok(registered)
            }
            outcome => outcome,
        }
    }

    /// Adopts the guard window that is stored on the nodes. Returns whether it has changed.
    fn adopt_window(&self, answers: &[HeartbeatAnswer]) -> bool {
        let stored = lock(&self.membership).adopt_window(answers);
        let is_new = self.window.set_seen(stored);
        if let Some(window) = stored
            && is_new
            && !self.has_stored_window.load(Relaxed)
        {
            self.warn_about_window(window);
        }
        is_new
    }

    fn warn_about_ttl(&self) {
        let rules = &self.rules;
        let waits_for_ttl = rules.is_guarded && rules.longest_ttl > rules.window;
        if waits_for_ttl && rules.participation.registers() && self.window.seen().is_none() {
            let ttl = humantime::format_duration(rules.longest_ttl);
            tracing::warn!(
                target: "quorlock::guard",
                "with this client's TTL, all clients may get no locks for {ttl} after the nodes restart. Leases are renewed, so the \
                 default TTL suits work of any length"
            );
        }
    }

    fn warn_about_window(&self, Window { shortest, longest }: Window) {
        let own = self.rules.window;
        if shortest != longest {
            tracing::warn!(
                target: LOG_TARGET,
                "the nodes store different guard windows (the longest allowed TTL), from {shortest:?} to {longest:?}. That is normal \
                 while the window is being changed. If it lasts, run `quorlock window` again with the value that you want"
            );
        } else if self.rules.is_window_set && own != longest {
            tracing::warn!(
                target: LOG_TARGET,
                "this client's guard window is {own:?}, but the set's is {longest:?}: remove the client's setting"
            );
        }
    }

    /// Updates each node's membership record. If that fails, the next heartbeat tries again.
    async fn update_records(&self, recipients: &Recipients, view: &View, answers: &mut [HeartbeatAnswer]) {
        if self.rules.participation == Participation::Alone {
            return;
        }
        let read = self.registration(Mode::Read, view);
        for _ in 0..MAX_ATTEMPTS {
            let records = lock(&self.membership).records_and_guards(view, answers);
            let timed_out = SetOnce::new();
            let updates = FuturesUnordered::new();
            for (answer, (record, _)) in answers.iter_mut().zip(records) {
                let update = self.update_record(recipients, answer, record, &read);
                updates.push(async { unless_timed_out(update, &timed_out).await.ok()?.ok() });
            }
            let outcomes = self.collect(updates, recipients, &timed_out).await;
            if !outcomes.contains(&Update::LostRace) {
                break;
            }
        }
    }

    /// Writes one node's membership record by compare-and-set, and leaves the stored value in `answer`.
    async fn update_record(
        &self,
        recipients: &Recipients,
        answer: &mut HeartbeatAnswer,
        record: MembershipRecord,
        read: &Registration,
    ) -> Result<Update, Fault> {
        let (node, link) = recipients
            .get(answer.number)
            .ok_or_else(Fault::not_connected_yet)?;
        let seen = &mut answer.registered.node;
        let old = seen.set_record.as_ref();
        if old == Some(&record) || register::swap(&node.pipeline, link, old, &record).await? {
            seen.set_record = Some(record);
            return Ok(Update::Stored);
        }
        *seen = read.send(&node.pipeline, link).await?.node;
        Ok(Update::LostRace)
    }

    fn report_decisions(&self, recipients: &Recipients, decisions: Vec<(usize, Decision)>) {
        let mut newly_guarded = Vec::new();
        for (number, decision) in decisions {
            let node = &recipients.roster.nodes[number];
            let event = match decision {
                Decision::Admit(incarnation, mut admission) => {
                    admission.conflict = admission.conflict.or(recipients.roster.conflict.clone());
                    newly_guarded.extend(self.newly_guarded(node, &admission));
                    Event::HeartbeatSucceeded(incarnation, admission)
                }
                Decision::OutOfMemory => Event::RegistrationFailed(Fault::OutOfMemory),
            };
            node.pipeline.report(event);
        }
        log_guarded(&newly_guarded, self.was_used.load(Relaxed));
    }

    /// Returns the log entry for a node in its restart guard. Returns it only once for each server process and incarnation.
    fn newly_guarded(&self, node: &NodeHandle, admission: &Admission) -> Option<Guarded> {
        let link = node.pipeline.link()?;
        let fault = link.guard_fault(&admission.guard, self.rules.guard(self.window.seen()));
        // Clients with the default window may be at work while a longer window still keeps this client waiting.
        let grants_others = link
            .guard_fault(&admission.guard, Some(DEFAULT_GUARD_WINDOW))
            .is_none();
        if fault.is_none()
            || grants_others
            || admission.replaced_until.is_some()
            || link.incarnation().has_predecessor()
        {
            self.was_used.store(true, Relaxed);
        }
        let fault = fault?;
        let key = format!("{} {}", link.run_id(), link.incarnation().id);
        node.endpoint.is_first_warning(key).then(|| Guarded {
            node: node.address().clone(),
            fault,
        })
    }

    /// Stores the node list that was agreed in the last change of the node set, if this node has missed or lost it. If that
    /// fails, the next heartbeat tries again (N5).
    async fn install_view(&self, view: &Arc<AgreedView>, node: &NodeHandle, answer: &HeartbeatAnswer) {
        let expected = answer.registered.acceptor.clone();
        let Some(new) = Acceptor::decode(&expected).and_then(|acceptor| acceptor.install(view)) else {
            return;
        };
        let swap = Swap {
            memory: answer.incarnation,
            expected,
            new: new.encode(),
        };
        let installed = timeout(self.write_timeout(), node.clone().agreement(Some(swap))).await;
        if let Ok(Err(fault)) = installed {
            tracing::debug!(target: LOG_TARGET, node = &**node.address(), %fault, "the agreed node list could not be stored on this node");
        }
    }
}

#[derive(PartialEq)]
enum Update {
    Stored,
    /// Another client has written the record first, so the update must be computed again.
    LostRace,
}

/// Awaits `replies`, or returns the timeout that is stored first.
async fn unless_timed_out<T>(
    replies: impl Future<Output = T>,
    timed_out: &SetOnce<Duration>,
) -> Result<T, Duration> {
    tokio::select! {
        biased;
        replies = replies => Ok(replies),
        after = timed_out.wait() => Err(*after),
    }
}

/// Asks the sentinels or cluster masters again, and fails unless they still name the server behind `link` as the master.
/// Nodes with a fixed address always pass (G2).
async fn confirm_master(node: &NodeHandle, link: &Link) -> Result<(), Fault> {
    let Some(master) = node.endpoint.poll_master().await? else {
        return Ok(());
    };
    if link.master() == Some(&master) {
        return Ok(());
    }
    tracing::info!(target: FAIL_OVER_LOG_TARGET, node = &**node.address(), %master, epoch = master.epoch, "fail-over: another master is named");
    node.pipeline.report(Event::MasterChanged(link.id));
    Err(Fault::server_changed())
}

/// Returns the results of changes of the node set (the agreed node lists) that the nodes store.
fn stored_views(answers: &[HeartbeatAnswer]) -> Vec<Arc<AgreedView>> {
    answers
        .iter()
        .filter_map(|answer| Acceptor::decode(&answer.registered.acceptor)?.view)
        .collect()
}

/// Returns how long this client's registration is certain to stay on the node. If it vanishes sooner, the node's data has gone
/// back to an older state.
fn guaranteed_lifetime(registration: &Registration, registered: &Registered) -> Duration {
    // A registration that is not shared with other clients may be shortened at any time, for example by an operator.
    if registration.is_own {
        return Duration::ZERO;
    }
    // An operator who stores a guard window on the nodes may shorten any client's registration to that window.
    match registered
        .node
        .set_record
        .as_ref()
        .and_then(|record| record.window)
    {
        Some(window) => window.shortest.min(registration.lifetime),
        None => registration.lifetime,
    }
}
