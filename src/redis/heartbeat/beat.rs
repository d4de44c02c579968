//! One heartbeat: asks all nodes, has their answers judged, and tells each pipeline whether its votes count.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::decide::{Beginning, HeartbeatAnswer};
use super::guard_log::{Guarded, log_guarded};
use super::register::{Act, Registered, Registration};
use super::{Heartbeat, MOST_TRIES, Participant, Roster};
use crate::node::{Fault, NodeSet, Swap};
use crate::protocol::set::acceptor::Acceptor;
use crate::protocol::set::agreed_view::AgreedView;
use crate::protocol::set::incarnation::IncarnationId;
use crate::protocol::set::record::SetRecord;
use crate::protocol::set::restart_guard::Window;
use crate::protocol::set::view::View;
use crate::redis::config::rules::Participation;
use crate::redis::connection::link::Link;
use crate::redis::connection::pipeline::admission::Admission;
use crate::sys::mutex::lock;

const LOG_TARGET: &str = "quorlock::redis::heartbeat::beat";

impl Heartbeat {
    /// Registers the current list on all connected nodes, and decides whether their votes count. Returns whether a node was left
    /// undecided, because other clients kept registering lists there.
    pub(super) async fn beat(&self, set: &Weak<NodeSet>) -> bool {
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
            // The nodes have changed. The next heartbeat begins at once.
            if !Arc::ptr_eq(&roster, &self.roster()) {
                lock(&self.membership).abandon(was_stopped);
                return false;
            }
            // A node that has not answered waits for the next heartbeat.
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
                // Clients that come later must know that a lease may be held.
                true if self.may_hold() && act != Act::Keep => Act::Keep,
                false if !all_added && registers && !waits() => Act::Add,
                _ => break,
            };
        }
        // Write the set records first: a client may exit as soon as it learns that the guard has begun.
        self.keep_set_records(&roster, &links, &view, &mut answers).await;
        let decisions = lock(&self.membership).decide(started, self.clock.now(), &view, &connected, &answers);
        let was_overtaken = decisions.len() < answers.len();
        *lock(&self.admitted_window) = self.stored();
        let mut left_out = Vec::new();
        for (number, decision) in decisions {
            let pipeline = &roster.nodes[number].pipeline;
            match decision {
                Some((id, mut admission)) => {
                    admission.conflict = admission.conflict.or(roster.conflict.clone());
                    left_out.extend(self.newly_guarded(&roster.nodes[number], &admission));
                    pipeline.admit(id, admission);
                }
                None => pipeline.not_admitted(&Fault::OutOfMemory),
            }
        }
        log_guarded(&left_out);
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

    /// Returns whether the nodes store another window than before.
    fn adopt_window(&self, answers: &[HeartbeatAnswer]) -> bool {
        let stored = lock(&self.membership).adopt_window(answers);
        let is_new = self
            .window
            .send_if_modified(|known| std::mem::replace(known, stored) != stored);
        let own = self.rules.window;
        if let Some(Window { shortest, longest }) =
            stored.filter(|_| is_new && !self.has_stored_window.load(Relaxed))
        {
            if shortest != longest {
                tracing::warn!(
                    target: LOG_TARGET,
                    "the set's guard window is being changed between {shortest:?} and {longest:?}: if that lasts, store it again (quorlock window)"
                );
            } else if self.rules.is_window_set && own != longest {
                tracing::warn!(
                    target: LOG_TARGET,
                    "this client's guard window is {own:?}, but the set's is {longest:?}: remove the client's setting"
                );
            }
        }
        is_new
    }

    /// Writes the set records that have changed. After a failure, the next heartbeat tries again.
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

    /// Returns why the guard leaves a node out, once for each incarnation and process. `left_out` reports it from then on.
    fn newly_guarded(&self, node: &Participant, admission: &Admission) -> Option<Guarded> {
        let link = node.pipeline.link()?;
        let fault = link.too_early(&admission.guard, self.rules.guard(self.stored()))?;
        let event = format!("{} {}", link.run_id(), link.incarnation().id);
        node.endpoint.is_news(event).then(|| Guarded {
            node: node.address().clone(),
            fault,
            was_used: admission.replaced_until.is_some() || link.incarnation().has_predecessor(),
        })
    }

    /// Installs the view on a node that has missed it, or has lost it (N5). After a failure, the next heartbeat tries again.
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
            tracing::debug!(target: LOG_TARGET, node = &**node.address(), %fault, "set of nodes not stored");
        }
    }

    /// Returns whether leases may be held that other clients must know of.
    fn may_hold(&self) -> bool {
        self.clock.has_leases() && lock(&self.membership).is_admitted_anywhere()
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
            if was_stopped && !link.addresses(&node.endpoint).still_leads_to(link.peer()).await {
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
        let confirmed =
            async { tokio::try_join!(link.confirm(&node.endpoint), asked).map(|((), answer)| answer) };
        let after = self.answer_timeout();
        let late = |_| Err(Fault::Timeout { after });
        let registered = match timeout(after, confirmed).await.unwrap_or_else(late) {
            Ok(registered) => registered,
            Err(fault) => {
                tracing::debug!(target: LOG_TARGET, node = &**node.address(), %fault, "list of nodes not registered");
                node.pipeline.not_admitted(&fault);
                link.reprobe_if_changed(Some(&fault));
                // The master's votes have stopped counting (G2). Connecting again reports the node as down, with the reason.
                if link.master().is_some() && node.pipeline.is_overdue() {
                    link.reprobe();
                }
                return None;
            }
        };
        if link.incarnation().is_from_after(registered.node.now) {
            tracing::info!(
                target: LOG_TARGET,
                node = &**node.address(),
                "clock was put back to before the node's record was made: the node counts as new"
            );
            link.reject_incarnation();
            return None;
        }
        let incarnation = link.incarnation().id;
        // An operator may shorten an unshared registration. A stored window may shorten any registration.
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
                target: LOG_TARGET,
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
