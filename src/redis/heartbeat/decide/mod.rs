//! What a client knows of its set between heartbeats: each node's incarnation, and whether other clients dispute it (M3 to M6, M8).
//!
//! This file sends nothing: `beat.rs` asks the nodes, and carries out the decisions.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use super::register::{Other, Registered};
use crate::node::ListConflict;
use crate::protocol::quorum::quorum;
use crate::protocol::set::agreed_view::AgreedView;
use crate::protocol::set::incarnation::IncarnationId;
use crate::protocol::set::record::{SetRecord, Visitor};
use crate::protocol::set::restart_guard::{Guard, Window, after};
use crate::protocol::set::view::{Difference, View};
use crate::redis::config::rules::{Participation, Rules};
use crate::redis::connection::pipeline::admission::Admission;
use crate::redis::scripts::client_info;
use crate::sys::clock::Moment;

const LOG_TARGET: &str = "quorlock::redis::heartbeat::decide";

/// How long the first client of a list waits for nodes that do not answer. Within it, a client that can reach a node is connected (R3).
const SETTLING: Duration = Duration::from_millis(2_500);
/// A heartbeat is fresh for this part of a period. The rest allows for clocks that tick at different rates.
const FRESH_PERCENT: u32 = 98;

pub(crate) struct Membership {
    rules: Rules,
    /// The last guard window seen on the nodes (M8).
    window: Option<Window>,
    nodes: Vec<Node>,
    /// `None` if the nodes are the client's own list.
    agreed: Option<Arc<AgreedView>>,
    /// Registered lists that are no conflict with this client's, in their written form.
    compatible: HashSet<String>,
    /// A conflicting list, and when its registration ends. It counts until then, even if later heartbeats do not see it.
    conflict: Option<(Arc<ListConflict>, Moment)>,
    /// From when this client may be the first to use its list. `None` before a node has answered, and during a conflict.
    settles_at: Option<Moment>,
    is_settled: bool,
    /// When the last heartbeat began.
    started: Option<Moment>,
    /// Whether an abandoned heartbeat found that this process was stopped.
    was_stopped: bool,
}

#[derive(Default)]
struct Node {
    address: Arc<str>,
    /// The incarnation seen last, while its votes may count.
    id: Option<IncarnationId>,
    /// The incarnation whose votes count.
    admitted: Option<IncarnationId>,
    /// When the node last answered a heartbeat.
    heard: Option<Moment>,
    /// Set if other clients' lists dispute the incarnation (M4).
    dispute: Option<Dispute>,
    /// This client's last registration, which the node should know.
    last_registration: Option<LastRegistration>,
}

/// Other clients use, or have used, another incarnation in place of this one. Times are of this client's clock.
#[derive(Clone, Copy)]
struct Dispute {
    incarnation: IncarnationId,
    /// Until when a lease on the other incarnation may live.
    replaced_until: Moment,
    /// Until when locks may be taken on the other incarnation.
    in_use_until: Moment,
}

/// When this client registered on an incarnation, and when the registration expires, by the node's clock.
#[derive(Clone, Copy)]
struct LastRegistration {
    incarnation: IncarnationId,
    at_millis: i64,
    until_millis: i64,
}

pub(crate) struct HeartbeatAnswer {
    pub(crate) number: usize,
    pub(crate) incarnation: IncarnationId,
    pub(crate) registered: Registered,
}

pub(crate) struct Beginning {
    pub(crate) view: View,
    /// Whether the other lists must be read first: this client was never admitted, or is in conflict.
    pub(crate) is_new: bool,
    /// Whether this process was stopped: the last heartbeat began over a period ago.
    pub(crate) was_stopped: bool,
}

/// `None`: the node is at its memory limit, so this client cannot register there.
pub(crate) type Decision = Option<(IncarnationId, Admission)>;

impl Membership {
    pub(crate) fn new(rules: Rules) -> Membership {
        Membership {
            rules,
            window: None,
            nodes: Vec::new(),
            agreed: None,
            compatible: HashSet::new(),
            conflict: None,
            settles_at: None,
            is_settled: false,
            started: None,
            was_stopped: false,
        }
    }

    fn period(&self) -> Duration {
        self.rules.heartbeat_period(self.window)
    }

    /// Sets the nodes of the next heartbeat. Those that stay keep their state.
    pub(crate) fn set_nodes(
        &mut self,
        addresses: impl Iterator<Item = Arc<str>>,
        agreed: Option<Arc<AgreedView>>,
    ) {
        let mut before = std::mem::take(&mut self.nodes);
        let node = |address| match before.iter().position(|node| node.address == address) {
            Some(at) => before.swap_remove(at),
            None => Node {
                address,
                ..Node::default()
            },
        };
        self.nodes = addresses.map(node).collect();
        self.conflict.take_if(|_| agreed.is_some());
        self.agreed = agreed;
    }

    /// Begins a heartbeat. `connected` has each connected node's number and incarnation.
    pub(crate) fn begin(
        &mut self,
        now: Moment,
        connected: impl Iterator<Item = (usize, IncarnationId)>,
    ) -> Beginning {
        let period = self.period();
        // Forget a silent node's incarnation. Otherwise its successor stays disputed until this client reaches the node.
        for node in self.nodes.iter_mut().filter(|node| node.is_silent(now, period)) {
            node.id = None;
        }
        for (number, id) in connected {
            self.nodes[number].id = Some(id);
        }
        for node in &mut self.nodes {
            node.admitted = node.admitted.filter(|_| node.id.is_some());
        }
        let last = self.started.replace(now);
        let mut view = View::new(self.nodes.iter().map(|node| (node.id, node.address.clone())));
        view.is_agreed = self.agreed.is_some();
        Beginning {
            view,
            is_new: self.conflict.is_some() || !self.is_admitted_anywhere(),
            was_stopped: std::mem::take(&mut self.was_stopped)
                || last.is_some_and(|last| now.since(last) > period),
        }
    }

    /// Ends a heartbeat without decisions. Passes `was_stopped` on to the next one.
    pub(crate) fn abandon(&mut self, was_stopped: bool) {
        self.was_stopped = was_stopped;
    }

    /// Returns whether the votes of any node count.
    pub(crate) fn is_admitted_anywhere(&self) -> bool {
        self.nodes.iter().any(|node| node.admitted.is_some())
    }

    pub(crate) fn compatible(&self) -> Vec<String> {
        self.compatible.iter().cloned().collect()
    }

    /// Adopts the window that the nodes store, and returns it. Nodes that have lost it get it back from this client.
    pub(crate) fn adopt_window(&mut self, answers: &[HeartbeatAnswer]) -> Option<Window> {
        let stored = answers
            .iter()
            .filter_map(|answer| answer.registered.node.set_record.as_ref()?.window);
        self.window = stored.reduce(Window::and).or(self.window);
        self.window
    }

    /// Returns the set record that each of these nodes must have now, and its guard (M2, M8).
    pub(crate) fn guards(&self, view: &View, answers: &[HeartbeatAnswer]) -> Vec<(SetRecord, Guard)> {
        let set_is_in_use = answers.iter().any(|answer| answer.registered.node.is_in_use());
        let registers = self.rules.participation.registers();
        let takes_locks = registers && self.is_settled;
        let of = |answer: &HeartbeatAnswer| {
            let address = &self.nodes[answer.number].address;
            let (mut record, mut guard) = answer.registered.node.judge(Visitor {
                view,
                address,
                takes_locks,
                is_named: self
                    .agreed
                    .as_ref()
                    .is_some_and(|agreed| agreed.names(address, answer.incarnation)),
                set_is_in_use,
                guard: self.rules.window(self.window) + self.period(),
            });
            // An observer may have been given nodes of two sets.
            if registers && self.conflict.is_none() || view.is_agreed {
                record.window = record.window.or(self.window);
            }
            if self.rules.accepts_eviction || !self.rules.is_guarded {
                (guard.evicted, guard.evictions) = (0, None);
            }
            (guard.heartbeat_period, guard.window) = (self.period(), self.window);
            (record, guard)
        };
        answers.iter().map(of).collect()
    }

    /// Returns whether this list gets no lock before the next heartbeat, because its nodes have just come from another list.
    /// Registering would only block that list's clients.
    pub(crate) fn is_newcomer(&self, view: &View, answers: &[HeartbeatAnswer]) -> bool {
        let Some(window) = self.rules.guard(self.window) else {
            return false;
        };
        let nodes = answers.iter().map(|answer| &answer.registered.node);
        let joining = nodes
            .zip(self.guards(view, answers))
            .filter(|(node, (_, guard))| node.now < after(guard.joined, window) && node.has_other_list(view))
            .count();
        joining > 0 && (joining == answers.len() || self.nodes.len() - joining < quorum(self.nodes.len()))
    }

    /// Judges the other lists. Returns whether one of them, or one met earlier, is a conflict.
    pub(crate) fn judge(&mut self, now: Moment, view: &View, answers: &[HeartbeatAnswer]) -> bool {
        self.compatible.clear();
        let mut met: Option<(Arc<ListConflict>, Moment)> = None;
        for other in others(answers) {
            if self.rules.participation == Participation::Alone
                || view.compare(&other.view) != Difference::OtherNodes
            {
                self.compatible.insert(other.text.clone());
                continue;
            }
            let until = now + other.remaining;
            if met.as_ref().is_none_or(|(_, known)| *known < until) {
                let conflict = ListConflict {
                    ours: view.addresses(),
                    theirs: other.view.addresses(),
                    user: client_info::readable(&other.user).into(),
                    remaining: other.remaining,
                    agreed: None,
                };
                met = Some((Arc::new(conflict), until));
            }
        }
        // A registration counts until its end, even if this heartbeat has not seen it.
        let known = self.conflict.take().filter(|(_, until)| now < *until);
        let had_any = known.is_some();
        self.conflict = match (met, known) {
            (Some(met), Some(known)) if met.1 < known.1 => Some(known),
            (met, known) => met.or(known),
        };
        match (&self.conflict, had_any) {
            (Some((conflict, _)), false) if self.rules.participation.registers() => {
                tracing::warn!(target: LOG_TARGET, %conflict, "no new locks are taken")
            }
            (None, true) if self.rules.participation.registers() => {
                tracing::warn!(target: LOG_TARGET, "the other list of nodes is no longer in use: new locks are taken again");
            }
            _ => {}
        }
        // No client can object to an agreed view.
        let has_heard_all = answers.len() == self.nodes.len() || self.agreed.is_some();
        let wait = if has_heard_all { Duration::ZERO } else { SETTLING };
        let settles_at = (!answers.is_empty())
            .then(|| now + wait)
            .into_iter()
            .chain(self.settles_at)
            .min();
        self.settles_at = settles_at.filter(|_| self.conflict.is_none());
        self.is_settled = self.settles_at.is_some_and(|at| at <= now);
        self.conflict.is_some()
    }

    /// Returns how long it takes until this client may be the first to use its list, if it still waits for that.
    pub(crate) fn settles_in(&self, now: Moment) -> Option<Duration> {
        self.settles_at
            .filter(|_| !self.is_settled)
            .map(|at| at.since(now))
    }

    /// Decides about each node that has answered. The heartbeat began at `started`, and asked the nodes in `connected`.
    pub(crate) fn decide(
        &mut self,
        started: Moment,
        now: Moment,
        view: &View,
        connected: &[(usize, IncarnationId)],
        answers: &[HeartbeatAnswer],
    ) -> Vec<(usize, Decision)> {
        for answer in answers {
            self.nodes[answer.number].heard = Some(now);
        }
        let complete = self.is_complete(now, connected);
        let conflict = self.conflict.as_ref().map(|(conflict, _)| conflict.clone());
        let replacing: Vec<(&Other, Vec<Arc<str>>)> = others(answers)
            .filter_map(|other| match view.compare(&other.view) {
                Difference::SameNodes { replaced } => Some((other, replaced)),
                Difference::OtherNodes => None,
            })
            .collect();
        let (registers, is_newcomer) = (
            self.rules.participation.registers(),
            self.is_newcomer(view, answers),
        );
        let (period, guards) = (self.period(), self.guards(view, answers));
        // Add a period, so that the wait lasts until the next heartbeat decides again.
        let settles_at = self
            .settles_in(now)
            .filter(|_| registers)
            .map(|left| now + left + period);
        let mut decisions = Vec::with_capacity(answers.len());
        for (answer, (_, guard)) in answers.iter().zip(guards) {
            let (registered, id) = (&answer.registered, answer.incarnation);
            let node = &mut self.nodes[answer.number];
            // Other lists changed meanwhile, so nothing was added. The admission stays until the next heartbeat.
            if !registered.added && !registered.is_full && conflict.is_none() && registers && !is_newcomer {
                continue;
            }
            if registered.is_full && node.admitted != Some(id) {
                decisions.push((answer.number, None));
                continue;
            }
            // A new incarnation counts once a list that names it is on all connected nodes whose votes count (M6).
            if conflict.is_none() && complete && (registered.added || !registers) {
                node.admitted = Some(id);
            }
            for (other, replaced) in &replacing {
                if replaced.contains(&node.address) {
                    node.record_dispute(id, now + other.remaining, now + other.fresh);
                }
            }
            // A list that this heartbeat has not met counts until its end.
            let dispute = node.dispute.filter(|dispute| dispute.incarnation == id);
            let admission = Admission {
                registered: node.admitted == Some(id),
                awaits_other_nodes: !self.rules.is_guarded && !complete && node.admitted != Some(id),
                // Other clients assume that no vote counts later than this.
                fresh_until: Some(started + period * FRESH_PERCENT / 100),
                conflict: conflict.clone(),
                unreadable: None,
                guard: guard.into(),
                settles_at: settles_at.filter(|_| !guard.is_used),
                replaced_until: dispute.map(|dispute| dispute.replaced_until),
                in_use_until: dispute.map(|dispute| dispute.in_use_until),
            };
            decisions.push((answer.number, Some((id, admission))));
        }
        decisions
    }

    /// Returns whether all connected nodes with valid votes have answered this heartbeat. Votes are valid for a period after an
    /// answer.
    fn is_complete(&self, now: Moment, connected: &[(usize, IncarnationId)]) -> bool {
        connected.iter().all(|(number, id)| {
            let node = &self.nodes[*number];
            node.admitted != Some(*id) || node.heard == Some(now) || node.is_silent(now, self.period())
        })
    }

    /// Returns `false` if the node has lost this client's last registration before its expiry. Records the new one, for `lifetime`.
    pub(crate) fn remembers(
        &mut self,
        number: usize,
        incarnation: IncarnationId,
        registered: &Registered,
        lifetime: Duration,
    ) -> bool {
        let node = &mut self.nodes[number];
        let now_millis = registered.node.now / 1_000;
        // An evicted registration says nothing of the other data, and evictions have their own guard.
        let has_evicted = registered.node.evictions.is_some_and(|evictions| evictions > 0);
        let known = node
            .last_registration
            .filter(|last| last.incarnation == incarnation && !has_evicted);
        let remembers = known.is_none_or(|last| {
            registered.registered_at_millis >= last.at_millis || now_millis >= last.until_millis
        });
        if registered.added {
            let lifetime = i64::try_from(lifetime.as_millis()).unwrap_or(i64::MAX);
            node.last_registration = Some(LastRegistration {
                incarnation,
                at_millis: now_millis,
                until_millis: now_millis.saturating_add(lifetime),
            });
        }
        remembers
    }
}

impl Node {
    /// Returns whether no vote of the node counts any more.
    fn is_silent(&self, now: Moment, period: Duration) -> bool {
        self.heard.is_none_or(|heard| now.since(heard) > period)
    }

    /// Records that other clients use another incarnation in place of this one.
    fn record_dispute(&mut self, incarnation: IncarnationId, replaced_until: Moment, in_use_until: Moment) {
        let known = self.dispute.filter(|dispute| dispute.incarnation == incarnation);
        self.dispute = Some(Dispute {
            incarnation,
            replaced_until: known.map_or(replaced_until, |dispute| {
                dispute.replaced_until.max(replaced_until)
            }),
            in_use_until: known.map_or(in_use_until, |dispute| dispute.in_use_until.max(in_use_until)),
        });
    }
}

fn others(answers: &[HeartbeatAnswer]) -> impl Iterator<Item = &Other> {
    answers.iter().flat_map(|answer| &answer.registered.others)
}

#[cfg(test)]
mod tests;
