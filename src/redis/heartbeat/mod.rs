//! The heartbeat: a client registers its list of nodes on every node, and learns whose votes count (M3 to M6, M8).
//!
//! A node refuses the registration while another list is registered there. So two clients whose lists differ meet on any node that
//! both reach, and the later one takes no locks.
//!
//! This file has the loop, and `beat.rs` one heartbeat. `register.rs` talks to one node. `decide/` draws the conclusions, without I/O.

mod beat;
mod decide;
mod guard_log;
pub(crate) mod register;

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::node::{Fault, ListConflict, NodeSet, NodeState};
use crate::protocol::quorum::quorum;
use crate::protocol::set::agreed_view::AgreedView;
use crate::protocol::set::record::SetRecord;
use crate::protocol::set::restart_guard::Window;
use crate::protocol::set::view::View;
use crate::redis::admin::change::ChangeScript;
use crate::redis::config::rules::{Participation, Rules};
use crate::redis::config::settings::Settings;
use crate::redis::connection::link::endpoint::Endpoint;
use crate::redis::connection::pipeline::Pipeline;
use crate::sys::clock::Clock;
use crate::sys::mutex::lock;
use decide::Membership;
use register::{Act, Registrar, Registration, date_back};

/// How long the first registration waits for other nodes after the first one has connected.
pub(crate) const GATHER: Duration = Duration::from_millis(100);
const SHORTEST_ANSWER_TIMEOUT: Duration = Duration::from_millis(250);
/// Most times that lists are judged in one heartbeat. Another client may register one meanwhile.
const MOST_TRIES: u32 = 4;

/// The nodes of one set, and the registration of this client on them.
pub(super) struct Heartbeat {
    roster: Mutex<Arc<Roster>>,
    registrar: Registrar,
    rules: Rules,
    /// How long the other nodes may take once a quorum has connected.
    grace: Duration,
    /// The guard window that the nodes store (M8).
    pub(super) window: watch::Sender<Option<Window>>,
    /// The window under which the pipelines admit requests. It follows `window` at the end of the heartbeat.
    pub(super) admitted_window: Mutex<Option<Window>>,
    clock: Clock,
    /// Cancelled once the manager takes no new locks.
    closed: CancellationToken,
    /// The moment from which the heartbeats of a client's partitions count, so that they share their polls (G9).
    in_step_from: Option<Instant>,
    /// Whether this client has stored a window. It then knows why that is being changed.
    has_stored_window: AtomicBool,
    changed: Notify,
    /// Held during a heartbeat, so that none registers the client again after `leave`.
    beating: tokio::sync::Mutex<()>,
    membership: Mutex<Membership>,
}

/// The nodes that the client is connected to under one view.
#[derive(Default)]
pub(super) struct Roster {
    pub(super) nodes: Vec<Participant>,
    /// `None` if they are the client's own list.
    pub(super) agreed: Option<Arc<AgreedView>>,
    /// Set if the client does not know some of the members, and so takes no new locks (N13).
    pub(super) conflict: Option<Arc<ListConflict>>,
}

#[derive(Clone)]
pub(super) struct Participant {
    pub(super) endpoint: Arc<Endpoint>,
    pub(super) pipeline: Arc<Pipeline>,
}

impl Participant {
    fn address(&self) -> &Arc<str> {
        &self.endpoint.name
    }

    pub(super) fn change_script(&self) -> ChangeScript {
        ChangeScript {
            pipeline: self.pipeline.clone(),
            prefix: self.endpoint.prefix.clone(),
        }
    }
}

impl Heartbeat {
    pub(super) fn new(
        settings: &Settings,
        clock: Clock,
        closed: CancellationToken,
        in_step_from: Option<Instant>,
    ) -> Heartbeat {
        let membership = Mutex::new(Membership::new(settings.rules));
        Heartbeat {
            roster: Mutex::default(),
            registrar: Registrar::new(settings.client.clone()),
            rules: settings.rules,
            grace: settings.grace,
            window: watch::Sender::default(),
            admitted_window: Mutex::default(),
            clock,
            closed,
            in_step_from,
            has_stored_window: AtomicBool::new(false),
            changed: Notify::new(),
            beating: tokio::sync::Mutex::default(),
            membership,
        }
    }

    pub(super) fn set_roster(&self, roster: Roster) {
        *lock(&self.roster) = Arc::new(roster);
        self.changed();
    }

    fn roster(&self) -> Arc<Roster> {
        lock(&self.roster).clone()
    }

    /// Starts a heartbeat at once: a node was connected, or an attempt to connect failed.
    pub(super) fn changed(&self) {
        self.changed.notify_one();
    }

    pub(super) fn only_observes(&self) -> bool {
        self.rules.participation == Participation::Observer
    }

    fn stored(&self) -> Option<Window> {
        *self.window.borrow()
    }

    fn period(&self) -> Duration {
        self.rules.heartbeat_period(self.stored())
    }

    /// Returns whether the client has a registration of its own that no lease needs.
    pub(super) fn has_to_leave(&self) -> bool {
        self.rules.registers_alone(self.stored()) && !self.clock.may_have_leases()
    }

    /// Withdraws the client's own registration. Where that fails, it expires.
    pub(super) async fn leave(self: Arc<Self>) {
        let (_beating, roster) = (self.beating.lock().await, self.roster());
        let left = |node: &'_ Participant| {
            let (this, Participant { endpoint, pipeline }) = (&self, node.clone());
            async move {
                timeout(
                    this.answer_timeout(),
                    this.registrar.leave(&pipeline, &endpoint.prefix),
                )
                .await
            }
        };
        join_all(Vec::from_iter(roster.nodes.iter().map(left))).await;
    }

    /// Stores the set's window on one node.
    pub(super) async fn store_window(
        self: Arc<Self>,
        node: Participant,
        window: Window,
    ) -> Result<(), Fault> {
        node.endpoint.store_partition_count().await?;
        self.has_stored_window.store(true, Relaxed);
        self.edit_set_record(&node, |record| record.window = Some(window))
            .await
    }

    /// Backdates a node's records, as if it had always been in this client's list.
    pub(super) async fn declare_new(self: Arc<Self>, node: Participant) -> Result<(), Fault> {
        node.endpoint.store_partition_count().await?;
        let view = self.own_view();
        self.edit_set_record(&node, |record| record.found(view.clone()))
            .await?;
        date_back(&node.pipeline, &node.endpoint.prefix).await
    }

    /// Reads whether clients used a node before its guard for this client's list began.
    pub(super) async fn was_used_before_guard(self: Arc<Self>, node: Participant) -> Result<bool, Fault> {
        let link = node.pipeline.connected()?;
        let view = self.own_view();
        let reading = self.registration(Act::Read, &view);
        let seen = self
            .registrar
            .register(&node.pipeline, &link, &reading)
            .await?
            .node;
        Ok(seen.counted().was_used_before_guard(&seen.record, &view))
    }

    fn own_view(&self) -> View {
        let roster = self.roster();
        let nodes = roster.nodes.iter();
        View::new(nodes.map(|node| (node.pipeline.incarnation(), node.address().clone())))
    }

    async fn edit_set_record(&self, node: &Participant, edit: impl Fn(&mut SetRecord)) -> Result<(), Fault> {
        let link = node.pipeline.connected()?;
        let reading = self.registration(Act::Read, &View::new([]));
        for _ in 0..MOST_TRIES {
            let seen = self
                .registrar
                .register(&node.pipeline, &link, &reading)
                .await?
                .node;
            let mut new = seen.counted();
            edit(&mut new);
            if self
                .registrar
                .swap(&node.pipeline, &link, seen.set_record.as_ref(), &new)
                .await?
            {
                self.changed();
                return Ok(());
            }
        }
        Err(Fault::Server {
            message: "other clients keep changing its set record".into(),
        })
    }

    /// Runs heartbeats until dropped.
    pub(super) async fn keep(self: Arc<Self>, set: Weak<NodeSet>) {
        self.gather().await;
        let mut jumps = self.clock.jumps().count();
        loop {
            let started = Instant::now();
            let beating = self.beating.lock().await;
            // After a shutdown, leases go on, and other clients must still know of this one.
            let is_needed = !self.closed.is_cancelled() || self.clock.has_leases();
            let was_overtaken = is_needed && self.beat(&set).await;
            drop(beating);
            let measure = |node: &Participant| node.pipeline.measure(self.rules.guard(self.stored()));
            self.roster().nodes.iter().for_each(measure);
            let mut pause = self.pause(started);
            if was_overtaken {
                pause = pause.min(started.elapsed() + Duration::from_millis(fastrand::u64(50..250)));
            }
            // A new list gives locks only after another heartbeat.
            let settling = lock(&self.membership).settles_in(self.clock.now());
            let settling = settling.filter(|left| !left.is_zero());
            let pause = settling.map_or(pause, |left| {
                pause.min(started.elapsed() + left + Duration::from_millis(1))
            });
            tokio::select! {
                () = self.changed.notified() => {}
                // The machine was suspended, so the last heartbeat is older than the timers show.
                count = self.clock.jumps().after(jumps) => jumps = count,
                () = sleep_until(started + pause) => {}
            }
        }
    }

    /// Returns the time from one heartbeat to the next: two to four in a period, so that one may fail or take long.
    fn pause(&self, started: Instant) -> Duration {
        let Some(from) = self.in_step_from else {
            return self.period().mul_f64(0.25 + fastrand::f64() / 4.0);
        };
        let step = self.period() * 3 / 8;
        let past = (started - from).as_nanos() % step.as_nanos().max(1);
        step.saturating_sub(Duration::from_nanos(u64::try_from(past).unwrap_or(0)))
    }

    /// Waits until each node has connected or failed to, but not longer than `GATHER` after the first has, or than the grace
    /// after a quorum has.
    async fn gather(&self) {
        let settled = |Participant { pipeline, .. }: &Participant| {
            pipeline.link().is_some() || matches!(*pipeline.status().borrow(), NodeState::Down(_))
        };
        let (started, mut end) = (Instant::now(), None::<Instant>);
        while !self.roster().nodes.iter().all(settled) {
            let (roster, now) = (self.roster(), Instant::now());
            let connected = roster
                .nodes
                .iter()
                .filter(|node| node.pipeline.link().is_some())
                .count();
            let left = match connected {
                0 => None,
                _ if connected < quorum(roster.nodes.len()) => Some(GATHER),
                // On a slow network or machine, all nodes are further apart.
                _ => Some(self.grace.max((now - started) / 2).min(GATHER)),
            };
            end = end.into_iter().chain(left.map(|left| now + left)).min();
            let over = async {
                match end {
                    Some(end) => sleep_until(end).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = self.changed.notified() => {}
                () = over => return,
            }
        }
    }

    fn registration(&self, act: Act, view: &View) -> Registration {
        let (stored, period) = (self.stored(), self.period());
        Registration {
            act,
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
            locks: self.clock.leases(),
            has_held_lock: self.clock.has_had_lease(),
        }
    }

    /// Returns how long a node may take to answer. A slower node waits for the next heartbeat.
    fn answer_timeout(&self) -> Duration {
        SHORTEST_ANSWER_TIMEOUT.max(self.period() / 4)
    }
}
