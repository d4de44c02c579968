//! Looks at all nodes again and again: registers this client's list of nodes there, and reads the lists of others (M3 to M6, M8).
//! `membership.rs` decides what follows.
//!
//! A list of nodes is registered on each node that is connected, under a lease, unless another list is registered there. So
//! two clients whose lists differ meet on any node that both reach, and the later one takes no locks.

pub(crate) mod decide;
pub(crate) mod register;

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::admin::change::ChangeScript;
use super::config::rules::{Participation, Rules};
use super::config::settings::Settings;
use super::link::Link;
use super::link::endpoint::Endpoint;
use super::pipeline::Pipeline;
use crate::node::{Fault, ListConflict, NodeSet, NodeState, Swap};
use crate::protocol::set::acceptor::Acceptor;
use crate::protocol::set::agreed_view::AgreedView;
use crate::protocol::set::incarnation::IncarnationId;
use crate::protocol::set::record::SetRecord;
use crate::protocol::set::restart_guard::{Guard, Window};
use crate::protocol::set::view::View;
use crate::sys::clock::Clock;
use crate::sys::mutex::lock;
use decide::{Beginning, HeartbeatAnswer, Membership};
use register::{Act, Registered, Registrar, Registration, date_back};

/// How long the first registration waits for other nodes after the first one has connected.
const GATHER: Duration = Duration::from_millis(100);
const SHORTEST_ANSWER_TIMEOUT: Duration = Duration::from_millis(250);
/// Most times that lists are judged in one look. Another client may register one meanwhile.
const MOST_TRIES: u32 = 4;

/// The nodes of one set, and the registration of this client on them.
pub(super) struct Heartbeat {
    roster: Mutex<Arc<Roster>>,
    registrar: Registrar,
    rules: Rules,
    /// The guard window that the nodes store (M8).
    pub(super) window: watch::Sender<Option<Window>>,
    clock: Clock,
    /// Cancelled once the manager takes no new locks.
    closed: CancellationToken,
    changed: Notify,
    /// Held during a look, so that none registers behind the client's leave.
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
    pub(super) fn new(settings: &Settings, clock: Clock, closed: CancellationToken) -> Heartbeat {
        let membership = Mutex::new(Membership::new(settings.rules));
        Heartbeat {
            roster: Mutex::default(),
            registrar: Registrar::new(&settings.prefix, settings.client.clone()),
            rules: settings.rules,
            window: watch::Sender::default(),
            clock,
            closed,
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

    /// Starts a look at once: a node was connected, or an attempt to connect failed.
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

    /// Takes that registration back. Where that fails, it ends by itself.
    pub(super) async fn leave(self: Arc<Self>) {
        let (_beating, roster) = (self.beating.lock().await, self.roster());
        let left = |node: &'_ Participant| {
            let (this, pipeline) = (&self, node.pipeline.clone());
            async move { timeout(this.answer_timeout(), this.registrar.leave(&pipeline)).await }
        };
        join_all(Vec::from_iter(roster.nodes.iter().map(left))).await;
    }

    /// Stores the set's window on one node.
    pub(super) async fn store_window(
        self: Arc<Self>,
        node: Participant,
        window: Window,
    ) -> Result<(), Fault> {
        self.edit_set_record(&node, |record| record.window = Some(window))
            .await
    }

    /// Dates a node's records back, so that it has been in this client's list for ever.
    pub(super) async fn declare_new(self: Arc<Self>, node: Participant) -> Result<(), Fault> {
        let known = |node: &Participant| (node.pipeline.incarnation(), node.address().clone());
        let view = View::new(self.roster().nodes.iter().map(known));
        self.edit_set_record(&node, |record| record.found(view.clone()))
            .await?;
        date_back(&node.pipeline, &node.endpoint.prefix).await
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

    /// Looks again and again, until dropped.
    pub(super) async fn keep(self: Arc<Self>, set: Weak<NodeSet>) {
        self.gather().await;
        let mut jumps = self.clock.jumps().count();
        loop {
            let started = Instant::now();
            let beating = self.beating.lock().await;
            // After a shutdown, leases go on, and other clients must still know of this one.
            let is_needed = !self.closed.is_cancelled() || self.clock.has_leases();
            let was_overtaken = is_needed && self.register(&set).await;
            drop(beating);
            let measure = |node: &Participant| node.pipeline.measure(self.rules.guard(self.stored()));
            self.roster().nodes.iter().for_each(measure);
            // Two to four times in a period, so that one look may fail or take long.
            let mut pause = self.period().mul_f64(0.25 + fastrand::f64() / 4.0);
            if was_overtaken {
                pause = pause.min(started.elapsed() + Duration::from_millis(fastrand::u64(50..250)));
            }
            // A new list gives locks only after another look.
            let settling = lock(&self.membership).settles_in(self.clock.now());
            let settling = settling.filter(|left| !left.is_zero());
            let pause = settling.map_or(pause, |left| {
                pause.min(started.elapsed() + left + Duration::from_millis(1))
            });
            tokio::select! {
                () = self.changed.notified() => {}
                // The machine was suspended, so the last look is older than the timers show.
                count = self.clock.jumps().after(jumps) => jumps = count,
                () = sleep_until(started + pause) => {}
            }
        }
    }

    /// Waits until each node has connected or failed to, but not longer than `GATHER` after the first has.
    async fn gather(&self) {
        let settled = |Participant { pipeline, .. }: &Participant| {
            pipeline.link().is_some() || matches!(*pipeline.status().borrow(), NodeState::Down(_))
        };
        let mut end = None;
        while !self.roster().nodes.iter().all(settled) {
            if self
                .roster()
                .nodes
                .iter()
                .any(|node| node.pipeline.link().is_some())
            {
                end = end.or(Some(Instant::now() + GATHER));
            }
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

    /// Registers the present list on all connected nodes, and decides whether their votes count. Returns whether other clients' lists
    /// kept coming in between on a node, so that nothing was decided for it.
    async fn register(&self, set: &Weak<NodeSet>) -> bool {
        let (started, roster) = (self.clock.now(), self.roster());
        let addresses = roster.nodes.iter().map(|node| node.address().clone());
        lock(&self.membership).set_nodes(addresses, roster.agreed.clone());
        let links: Vec<(usize, Arc<Link>)> = roster
            .nodes
            .iter()
            .enumerate()
            .filter_map(|(number, node)| Some((number, node.pipeline.link()?)))
            .collect();
        let connected: Vec<(usize, IncarnationId)> = Vec::from_iter(
            links
                .iter()
                .map(|(number, link)| (*number, link.incarnation().id)),
        );
        let Beginning {
            view,
            is_new,
            was_stopped,
        } = lock(&self.membership).begin(started, connected.iter().copied());
        let registers = self.rules.participation.registers();
        // A new client reads the other lists first, so that its own does not get in the way of clients that hold locks.
        let mut act = if is_new || !registers { Act::Read } else { Act::Add };
        let mut asked = links.clone();
        let mut answers = Vec::new();
        for _ in 0..MOST_TRIES {
            let registration = self.registration(act, &view);
            let asking = asked
                .iter()
                .map(|(number, link)| self.ask(&roster, *number, link, &registration, was_stopped));
            answers = Vec::from_iter(join_all(asking).await.into_iter().flatten());
            let stored = answers
                .iter()
                .filter_map(|answer: &HeartbeatAnswer| Acceptor::decode(&answer.registered.acceptor)?.view);
            if let Some(set) = set.upgrade() {
                set.learn_from(&Vec::from_iter(stored));
            }
            // The next look begins at once, with the new nodes.
            if !Arc::ptr_eq(&roster, &self.roster()) {
                lock(&self.membership).abandon(was_stopped);
                return false;
            }
            // A node that has not answered is left for the next look.
            asked.retain(|(number, _)| {
                answers
                    .iter()
                    .any(|answer: &HeartbeatAnswer| answer.number == *number)
            });
            let in_conflict = lock(&self.membership).judge(self.clock.now(), &view, &answers);
            let added_or_full = |registered: &Registered| registered.added || registered.is_full;
            // A registration must last as long as the window allows.
            let is_window_new = self.adopt_window(&answers);
            let all_added = !is_window_new && answers.iter().all(|answer| added_or_full(&answer.registered));
            let waits = || !self.may_hold() && lock(&self.membership).is_newcomer(&view, &answers);
            act = match in_conflict {
                // Clients that look at this node later must know that a lease may be held.
                true if self.may_hold() && act != Act::Keep => Act::Keep,
                false if !all_added && registers && !waits() => Act::Add,
                _ => break,
            };
        }
        // First, because a client may end as soon as it knows that the guard has begun.
        self.keep_set_records(&roster, &links, &view, &mut answers).await;
        let decisions = lock(&self.membership).decide(started, self.clock.now(), &view, &connected, &answers);
        let was_overtaken = decisions.len() < answers.len();
        for (number, decision) in decisions {
            let pipeline = &roster.nodes[number].pipeline;
            match decision {
                Some((id, mut admission)) => {
                    admission.conflict = admission.conflict.or(roster.conflict.clone());
                    self.tell_of_guard(&roster.nodes[number], &admission.guard);
                    pipeline.admit(id, admission);
                }
                None => pipeline.not_admitted(&Fault::OutOfMemory),
            }
        }
        if let Some(view) = roster.agreed.as_ref().filter(|_| registers) {
            join_all(
                answers
                    .iter()
                    .map(|answer| self.install(view, &roster.nodes[answer.number], answer)),
            )
            .await;
        }
        was_overtaken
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
        }
    }

    /// Returns whether the nodes store another window than before.
    fn adopt_window(&self, answers: &[HeartbeatAnswer]) -> bool {
        let stored = lock(&self.membership).adopt_window(answers);
        let is_new = self
            .window
            .send_if_modified(|known| std::mem::replace(known, stored) != stored);
        let own = self.rules.window;
        if let Some(Window { shortest, longest }) = stored.filter(|_| is_new) {
            if shortest != longest {
                tracing::warn!(
                    "the set's guard window is being changed between {shortest:?} and {longest:?}: if that lasts, store it again (quorlock window)"
                );
            } else if self.rules.is_window_set && own != longest {
                tracing::warn!(
                    "this client's guard window is {own:?}, but the set's is {longest:?}: remove the client's setting"
                );
            }
        }
        is_new
    }

    /// Writes the set records that have changed. After a failure, the next look tries again.
    async fn keep_set_records(
        &self,
        roster: &Roster,
        links: &[(usize, Arc<Link>)],
        view: &View,
        answers: &mut [HeartbeatAnswer],
    ) {
        if self.rules.participation == Participation::Alone {
            return;
        }
        let reading = self.registration(Act::Read, view);
        // Returns `Some` if another client was faster. The answer then has that client's record.
        let swap = async |answer: &mut HeartbeatAnswer, new: SetRecord| {
            let (pipeline, node) = (&roster.nodes[answer.number].pipeline, &mut answer.registered.node);
            let (_, link) = links.iter().find(|(number, _)| *number == answer.number)?;
            let read = node.set_record.as_ref();
            if read == Some(&new) || self.registrar.swap(pipeline, link, read, &new).await.ok()? {
                node.set_record = Some(new);
                return None;
            }
            *node = self.registrar.register(pipeline, link, &reading).await.ok()?.node;
            Some(())
        };
        for _ in 0..MOST_TRIES {
            let records = lock(&self.membership).guards(view, answers);
            let mut swaps = Vec::new();
            for (answer, (new, _)) in answers.iter_mut().zip(records) {
                swaps.push(timeout(self.answer_timeout(), swap(answer, new)));
            }
            if !join_all(swaps).await.contains(&Ok(Some(()))) {
                break;
            }
        }
    }

    /// Logs once that the guard leaves a node out. `left_out` reports it from then on.
    fn tell_of_guard(&self, node: &Participant, guard: &Guard) {
        if let Some(link) = node.pipeline.link()
            && let Some(fault) = link.too_early(guard, self.rules.guard(self.stored()))
        {
            let event = format!("{} {}", link.run_id(), link.incarnation().id);
            if node.endpoint.is_news(event) {
                tracing::warn!(target: "quorlock::guard", node = &**node.address(), "{fault}");
            }
        }
    }

    /// Installs the view on a node that has missed it, or has lost it (N5). After a failure, the next look tries again.
    async fn install(&self, view: &Arc<AgreedView>, node: &Participant, answer: &HeartbeatAnswer) {
        let expected = answer.registered.acceptor.clone();
        let Some(new) = Acceptor::decode(&expected).and_then(|acceptor| acceptor.install(view)) else {
            return;
        };
        let swap = Swap {
            memory: answer.incarnation,
            expected,
            new: new.encode(),
        };
        let installed = timeout(self.answer_timeout(), node.change_script().agreement(Some(swap))).await;
        if let Ok(Err(fault)) = installed {
            tracing::debug!(node = &**node.address(), %fault, "set of nodes not stored");
        }
    }

    /// Returns whether leases may be held that other clients must know of.
    fn may_hold(&self) -> bool {
        self.clock.has_leases() && lock(&self.membership).is_admitted_anywhere()
    }

    /// Returns how long a node may take to answer. After that, it is left for the next look.
    fn answer_timeout(&self) -> Duration {
        SHORTEST_ANSWER_TIMEOUT.max(self.period() / 4)
    }

    /// Asks one node. `None` if it gave no answer.
    async fn ask(
        &self,
        roster: &Roster,
        number: usize,
        link: &Arc<Link>,
        registration: &Registration,
        was_stopped: bool,
    ) -> Option<HeartbeatAnswer> {
        let node = &roster.nodes[number];
        let asked = async {
            if was_stopped && !node.endpoint.addresses.still_leads_to(link.peer()).await {
                return Err(Fault::Disconnected {
                    reason: "its name leads elsewhere".into(),
                });
            }
            match self.registrar.register(&node.pipeline, link, registration).await {
                // A node at its memory limit grants no locks to other clients either. Leases go on.
                Err(Fault::OutOfMemory) => {
                    let read = Registration {
                        act: Act::Read,
                        ..registration.clone()
                    };
                    let answer = self.registrar.register(&node.pipeline, link, &read).await;
                    answer.map(|registered| Registered {
                        is_full: true,
                        ..registered
                    })
                }
                outcome => outcome,
            }
        };
        let after = self.answer_timeout();
        let late = |_| Err(Fault::Timeout { after });
        let registered = match timeout(after, asked).await.unwrap_or_else(late) {
            Ok(registered) => registered,
            Err(fault) => {
                tracing::debug!(node = &**node.address(), %fault, "list of nodes not registered");
                node.pipeline.not_admitted(&fault);
                link.reprobe_if_changed(Some(&fault));
                return None;
            }
        };
        if link.incarnation().is_from_after(registered.node.now) {
            tracing::info!(
                node = &**node.address(),
                "clock was put back to before the node's record was made: the node counts as new"
            );
            link.reject_incarnation();
            return None;
        }
        let incarnation = link.incarnation().id;
        // An operator may shorten a registration of the client's own, and a stored window any.
        let stored = registered
            .node
            .set_record
            .as_ref()
            .and_then(|record| record.window);
        let lifetime = match registration.is_own {
            true => Duration::ZERO,
            false => stored.map_or(registration.lifetime, |stored| {
                stored.shortest.min(registration.lifetime)
            }),
        };
        if !lock(&self.membership).remembers(number, incarnation, &registered, lifetime) {
            tracing::warn!(
                node = &**node.address(),
                "put back to an older state, or replaced by a copy: may have forgotten locks, so it counts as new"
            );
            link.reject_incarnation();
            return None;
        }
        node.endpoint.record_use(incarnation);
        Some(HeartbeatAnswer {
            number,
            incarnation,
            registered,
        })
    }
}
