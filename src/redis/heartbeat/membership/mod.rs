//! Decides from the replies to a heartbeat which nodes' votes count. Does no I/O (M3 to M6, M8).
//!
//! The client registers a *view*: its node list, with the incarnation that it sees at each address. Another client's view can
//! differ from it in two ways:
//!
//! * A *conflict*: the views list different nodes. Their quorums need not overlap, so the later client takes no new locks.
//! * A *dispute*: the views list the same nodes, but name different incarnations for one address, for example after a DNS change. That
//!   node's votes do not count while the other view is registered.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::register::{OtherView, Registered};
use crate::node::ListConflict;
use crate::protocol::node::eligibility::Eligibility;
use crate::protocol::node::uptime::Uptime;
use crate::protocol::quorum::quorum;
use crate::protocol::set::agreed_view::AgreedView;
use crate::protocol::set::incarnation::IncarnationId;
use crate::protocol::set::record::{HeartbeatSender, MembershipRecord};
use crate::protocol::set::restart_guard::{Guard, NEVER, Window, after};
use crate::protocol::set::view::{Difference, View};
use crate::protocol::timeouts::FIRST_USE_DELAY;
use crate::redis::config::rules::{Participation, Rules};
use crate::redis::scripts::client_info;
use crate::sys::log;

const LOG_TARGET: &str = "quorlock::redis::lists";

/// A node's votes count for this share of the heartbeat period after a successful heartbeat. The rest allows for clocks that run
/// at different rates.
const FRESH_PERCENT: u32 = 98;

/// What the client remembers about its node set from one heartbeat to the next.
pub(super) struct Membership {
    rules: Rules,
    /// The guard window that the nodes stored when they were last read.
    window: Option<Window>,
    members: Vec<Member>,
    /// The node list that resulted from the last change of the node set. `None` while the client uses its configured list.
    agreed: Option<Arc<AgreedView>>,
    /// The other clients' views that name the same nodes as this client's, by their stored form.
    compatible: BTreeMap<String, View>,
    /// Of the other clients' views with different nodes, the one whose registration expires last. It blocks new locks until then,
    /// even if later heartbeats cannot reach the node that stores it.
    conflict: Option<Conflict>,
    /// From when this client may take locks with a node list that no client has used before. `None` before any node has
    /// replied, and while another client uses different nodes.
    first_use_at: Option<Uptime>,
    /// Whether the last heartbeat came after `first_use_at`.
    may_be_first_user: bool,
    last_started: Option<Uptime>,
    /// Carries `HeartbeatStart::was_paused` over from a heartbeat that was abandoned.
    was_paused: bool,
}

struct Conflict {
    details: Arc<ListConflict>,
    until: Uptime,
}

#[derive(Default)]
struct Member {
    address: Arc<str>,
    /// The incarnation that this client registers for this node in its heartbeats.
    seen: Option<IncarnationId>,
    /// The incarnation whose votes count. Set once this client has registered that incarnation on all voting nodes.
    eligible: Option<IncarnationId>,
    last_reply: Option<Uptime>,
    dispute: Option<Dispute>,
    last_registration: Option<LastRegistration>,
}

/// Other clients use, or have used, another incarnation at this node's address. Counting votes of both could give a lock two
/// holders (M4).
#[derive(Clone, Copy)]
struct Dispute {
    /// The incarnation that this client sees at the address.
    incarnation: IncarnationId,
    /// Until when a lease that the other server at this address granted may be valid.
    replaced_until: Uptime,
    /// Until when other clients may take new locks on the other server at this address.
    in_use_until: Uptime,
}

/// When this client last registered on a server, and when that registration expires, both by the server's clock.
#[derive(Clone, Copy)]
struct LastRegistration {
    incarnation: IncarnationId,
    at_millis: i64,
    until_millis: i64,
}

/// One node's reply to a heartbeat.
pub(super) struct HeartbeatAnswer {
    /// The node's index in the client's current node list.
    pub(super) number: usize,
    pub(super) incarnation: IncarnationId,
    pub(super) registered: Registered,
}

pub(super) struct HeartbeatStart {
    /// The view to register.
    pub(super) view: View,
    /// Whether to read the other clients' views before registering this one, because the client is new or has found a view with
    /// different nodes.
    pub(super) must_read_first: bool,
    /// Whether the previous heartbeat began more than a heartbeat period ago, which means that this process was paused.
    pub(super) was_paused: bool,
}

pub(super) enum Decision {
    SetEligibility(IncarnationId, Eligibility),
    /// The server is at its memory limit, and cannot store the client's first registration, so its votes do not count.
    OutOfMemory,
}

impl Membership {
    pub(super) fn new(rules: Rules) -> Membership {
        Membership {
            rules,
            window: None,
            members: Vec::new(),
            agreed: None,
            compatible: BTreeMap::new(),
            conflict: None,
            first_use_at: None,
            may_be_first_user: false,
            last_started: None,
            was_paused: false,
        }
    }

    fn period(&self) -> Duration {
        self.rules.heartbeat_period(self.window)
    }

    /// Sets the nodes for the next heartbeat. Nodes that were already members keep their state.
    pub(super) fn set_nodes(
        &mut self,
        addresses: impl Iterator<Item = Arc<str>>,
        agreed: Option<Arc<AgreedView>>,
    ) {
        let mut previous = std::mem::take(&mut self.members);
        for address in addresses {
            let member = match previous.iter().position(|member| member.address == address) {
                Some(index) => previous.swap_remove(index),
                None => Member {
                    address,
                    ..Member::default()
                },
            };
            self.members.push(member);
        }
        // A list from a change of the node set supersedes the configured list, so a conflict found for that one is dropped.
        if agreed.is_some() {
            self.conflict = None;
        }
        self.agreed = agreed;
    }

    /// Begins a heartbeat. `connected` has each connected node's index and incarnation.
    pub(super) fn begin(
        &mut self,
        now: Uptime,
        connected: impl Iterator<Item = (usize, IncarnationId)>,
    ) -> HeartbeatStart {
        let period = self.period();
        // Stop registering the incarnation of an unreachable node. If another server has taken over its address, the stale
        // incarnation would keep other clients from counting that server's votes.
        for member in &mut self.members {
            if member.has_expired(now, period) {
                member.seen = None;
            }
        }
        for (number, incarnation) in connected {
            self.follow_exchange(number, incarnation);
            self.members[number].seen = Some(incarnation);
        }
        for member in &mut self.members {
            if member.seen.is_none() {
                member.eligible = None;
            }
        }
        let mut view = View::new(
            self.members
                .iter()
                .map(|member| (member.seen, member.address.clone())),
        );
        view.is_agreed = self.agreed.is_some();
        // A node that has connected since the last heartbeat may show that another view has other nodes after all.
        self.compatible
            .retain(|_, other| are_compatible(&view, other, self.rules));
        let is_late = self.last_started.is_some_and(|last| now.since(last) > period);
        self.last_started = Some(now);
        HeartbeatStart {
            view,
            must_read_first: self.conflict.is_some() || !self.is_eligible_anywhere(),
            was_paused: std::mem::take(&mut self.was_paused) || is_late,
        }
    }

    /// If the node has got another node's incarnation, swaps what is known of their servers (T9). The view thus keeps its IDs while
    /// the nodes reconnect one by one, and does not conflict with the view before the exchange.
    fn follow_exchange(&mut self, number: usize, incarnation: IncarnationId) {
        let previous = self
            .members
            .iter()
            .position(|member| member.seen == Some(incarnation));
        if let Some(previous) = previous
            && let Ok([new, old]) = self.members.get_disjoint_mut([number, previous])
        {
            std::mem::swap(new, old);
            std::mem::swap(&mut new.address, &mut old.address);
        }
    }

    /// Ends a heartbeat without decisions. The next heartbeat inherits `was_paused`.
    pub(super) fn abandon(&mut self, was_paused: bool) {
        self.was_paused = was_paused;
    }

    /// Returns whether the votes of at least one node count.
    pub(super) fn is_eligible_anywhere(&self) -> bool {
        self.members.iter().any(|member| member.eligible.is_some())
    }

    pub(super) fn compatible(&self) -> Vec<String> {
        self.compatible.keys().cloned().collect()
    }

    /// Adopts and returns the strictest guard window that the nodes store. If all have lost it, keeps the previous one.
    pub(super) fn adopt_window(&mut self, answers: &[HeartbeatAnswer]) -> Option<Window> {
        let stored = answers
            .iter()
            .filter_map(|answer| answer.registered.node.set_record.as_ref()?.window);
        self.window = stored.reduce(Window::strictest).or(self.window);
        self.window
    }

    /// Returns for each answer the membership record that its node should store, and the times that decide the node's restart
    /// guard (M2, M8).
    pub(super) fn records_and_guards(
        &self,
        view: &View,
        answers: &[HeartbeatAnswer],
    ) -> Vec<(MembershipRecord, Guard)> {
        let set_is_in_use = answers.iter().any(|answer| answer.registered.node.is_in_use());
        let registers = self.rules.participation.registers();
        let mut results = Vec::with_capacity(answers.len());
        for answer in answers {
            let address = &self.members[answer.number].address;
            let (mut record, mut guard) = answer.registered.node.judge(HeartbeatSender {
                view,
                address,
                takes_locks: registers && self.may_be_first_user,
                is_named: self
                    .agreed
                    .as_ref()
                    .is_some_and(|agreed| agreed.names(address, answer.incarnation)),
                set_is_in_use,
                guard: self.rules.window(self.window) + self.period(),
            });
            // Copy the guard window to a node that lacks it only if all nodes are known to form one node set. The list of a
            // client that only observes may mix nodes of two sets.
            if (registers && self.conflict.is_none()) || view.is_agreed {
                record.window = record.window.or(self.window);
            }
            if self.rules.accepts_eviction || !self.rules.is_guarded {
                guard.evicted = NEVER;
                guard.evictions = None;
            }
            guard.heartbeat_period = self.period();
            guard.window = self.window;
            results.push((record, guard));
        }
        results
    }

    /// Returns whether no quorum is possible yet, because too many nodes were until recently used by clients with a different
    /// list of nodes, and are in their restart guard. This client then delays its registration: clients that find a conflicting
    /// list take no locks, so the other clients would be stopped for no gain.
    pub(super) fn waits_for_joining_nodes(&self, view: &View, answers: &[HeartbeatAnswer]) -> bool {
        let Some(window) = self.rules.guard(self.window) else {
            return false;
        };
        let mut joining = 0;
        for (answer, (_, guard)) in answers.iter().zip(self.records_and_guards(view, answers)) {
            let node = &answer.registered.node;
            if node.now < after(guard.joined, window) && node.has_other_list(view) {
                joining += 1;
            }
        }
        let total = self.members.len();
        joining > 0 && (joining == answers.len() || total - joining < quorum(total))
    }

    /// Compares the other clients' node lists with this client's. Returns whether a list with different nodes is in use, as
    /// found now or by an earlier heartbeat.
    pub(super) fn check_conflicts(&mut self, now: Uptime, view: &View, answers: &[HeartbeatAnswer]) -> bool {
        let found = self.find_conflict(now, view, answers);
        let earlier = self.conflict.take().filter(|conflict| now < conflict.until);
        let had_conflict = earlier.is_some();
        self.conflict = match (found, earlier) {
            (Some(found), Some(earlier)) if found.until < earlier.until => Some(earlier),
            (found, earlier) => found.or(earlier),
        };
        if self.rules.participation.registers() {
            match &self.conflict {
                Some(Conflict { details, .. }) if !had_conflict => {
                    log::warn!(target: LOG_TARGET, conflict = %details, "no new locks are taken");
                }
                None if had_conflict => {
                    log::warn!(target: LOG_TARGET, "the other list of nodes is no longer in use: new locks are taken again");
                }
                _ => {}
            }
        }
        self.schedule_first_use(now, answers.len());
        self.conflict.is_some()
    }

    /// Of the other clients' views with different nodes, returns the one whose registration expires last. Collects the harmless
    /// views in `compatible`.
    fn find_conflict(&mut self, now: Uptime, view: &View, answers: &[HeartbeatAnswer]) -> Option<Conflict> {
        self.compatible.clear();
        let mut latest: Option<Conflict> = None;
        for other in other_views(answers) {
            if are_compatible(view, &other.view, self.rules) {
                self.compatible.insert(other.text.clone(), other.view.clone());
                continue;
            }
            let until = now + other.remaining;
            if latest.as_ref().is_none_or(|latest| latest.until < until) {
                let details = Arc::new(ListConflict {
                    ours: view.addresses(),
                    theirs: other.view.addresses(),
                    user: client_info::readable(&other.user).into(),
                    remaining: other.remaining,
                    agreed: None,
                    unshared: [view.unshared(&other.view), other.view.unshared(view)],
                });
                latest = Some(Conflict { details, until });
            }
        }
        latest
    }

    /// Sets when this client may take locks with a node list that was never used. It first waits for the nodes that have
    /// not replied, because these might show that another client uses different nodes (M8).
    fn schedule_first_use(&mut self, now: Uptime, replies: usize) {
        if self.conflict.is_some() {
            self.first_use_at = None;
        } else if replies > 0 {
            // A list that was agreed in a change of the node set cannot conflict with another, so it needs no wait.
            let needs_no_wait = replies == self.members.len() || self.agreed.is_some();
            let at = if needs_no_wait { now } else { now + FIRST_USE_DELAY };
            self.first_use_at = Some(self.first_use_at.map_or(at, |earlier| earlier.min(at)));
        }
        self.may_be_first_user = self.first_use_at.is_some_and(|at| at <= now);
    }

    /// Returns the time until this client may take locks with a node list that was never used. `None` if it is not waiting
    /// for that.
    pub(super) fn first_use_in(&self, now: Uptime) -> Option<Duration> {
        if self.may_be_first_user {
            return None;
        }
        self.first_use_at.map(|at| at.since(now))
    }

    /// Decides for each node that has replied whether its votes count. The heartbeat began at `started`, and went to the
    /// nodes in `connected`.
    pub(super) fn decide(
        &mut self,
        started: Uptime,
        now: Uptime,
        view: &View,
        connected: &[(usize, IncarnationId)],
        answers: &[HeartbeatAnswer],
    ) -> Vec<(usize, Decision)> {
        for answer in answers {
            self.members[answer.number].last_reply = Some(now);
        }
        let has_all_replies = self.has_all_replies(now, connected);
        let conflict = self.conflict.as_ref().map(|conflict| conflict.details.clone());
        let disputing_views = disputing_views(view, answers);
        let registers = self.rules.participation.registers();
        let should_be_registered =
            registers && conflict.is_none() && !self.waits_for_joining_nodes(view, answers);
        let period = self.period();
        // Add the heartbeat period, so that the wait for a never-used node list cannot end before the next heartbeat has checked
        // for conflicts again.
        let settles_at = match self.first_use_in(now) {
            Some(wait) if registers => Some(now + wait + period),
            _ => None,
        };
        let guards = self.records_and_guards(view, answers);
        let mut decisions = Vec::with_capacity(answers.len());
        for (answer, (_, guard)) in answers.iter().zip(guards) {
            let registered = &answer.registered;
            let incarnation = answer.incarnation;
            let member = &mut self.members[answer.number];
            // Another client wrote at the same time, so this client's registration was not stored. The previous heartbeat's
            // decision about the node stays in effect.
            if should_be_registered && !registered.is_final() {
                continue;
            }
            if registered.is_full && member.eligible != Some(incarnation) {
                decisions.push((answer.number, Decision::OutOfMemory));
                continue;
            }
            // A new or restarted server votes only once this client has registered the server's incarnation on every voting node,
            // so that other clients can see which server it uses (M6).
            if conflict.is_none() && has_all_replies && (registered.added || !registers) {
                member.eligible = Some(incarnation);
            }
            for (other, disputed_addresses) in &disputing_views {
                if disputed_addresses.contains(&member.address) {
                    member.record_dispute(incarnation, now + other.remaining, now + other.fresh);
                }
            }
            let dispute = member
                .dispute
                .filter(|dispute| dispute.incarnation == incarnation);
            let is_registered = member.eligible == Some(incarnation);
            let eligibility = Eligibility {
                is_registered,
                awaits_other_nodes: !self.rules.is_guarded && !has_all_replies && !is_registered,
                // Counted from the start of the heartbeat, because the check that this server is still the master may be that old.
                fresh_until: Some(started + period * FRESH_PERCENT / 100),
                conflict: conflict.clone(),
                unreadable: None,
                guard: guard.into(),
                settles_at: if guard.is_used { None } else { settles_at },
                replaced_until: dispute.map(|dispute| dispute.replaced_until),
                in_use_until: dispute.map(|dispute| dispute.in_use_until),
                is_address_in_doubt: false,
            };
            decisions.push((answer.number, Decision::SetEligibility(incarnation, eligibility)));
        }
        decisions
    }

    /// Returns whether every connected node whose votes currently count has replied to this heartbeat.
    fn has_all_replies(&self, now: Uptime, connected: &[(usize, IncarnationId)]) -> bool {
        connected.iter().all(|(number, incarnation)| {
            let member = &self.members[*number];
            let votes = member.eligible == Some(*incarnation) && !member.has_expired(now, self.period());
            !votes || member.last_reply == Some(now)
        })
    }

    /// Returns `false` if the registration that this client's previous heartbeat wrote is missing or older, although it has not
    /// expired. The node's data has then gone back to an older state, and may lack locks. Also remembers the new registration,
    /// which must last for `lifetime`.
    pub(super) fn has_kept_registration(
        &mut self,
        number: usize,
        incarnation: IncarnationId,
        registered: &Registered,
        lifetime: Duration,
    ) -> bool {
        let member = &mut self.members[number];
        let now_millis = registered.node.now / 1_000;
        // If the server has evicted keys, a missing registration does not show that its data went back in time. Evictions are
        // handled separately: they also start the restart guard.
        let has_evicted = registered.node.evictions.is_some_and(|evictions| evictions > 0);
        let was_lost = member.last_registration.is_some_and(|last| {
            last.incarnation == incarnation
                && registered.registered_at_millis < last.at_millis
                && now_millis < last.until_millis
        });
        if registered.added {
            let lifetime = i64::try_from(lifetime.as_millis()).unwrap_or(i64::MAX);
            member.last_registration = Some(LastRegistration {
                incarnation,
                at_millis: now_millis,
                until_millis: now_millis.saturating_add(lifetime),
            });
        }
        has_evicted || !was_lost
    }
}

impl Member {
    /// Returns whether the node's last reply to a heartbeat is too old for its votes to count.
    fn has_expired(&self, now: Uptime, period: Duration) -> bool {
        self.last_reply
            .is_none_or(|last_reply| now.since(last_reply) > period)
    }

    /// Records that other clients use another server at this node's address, which keeps the votes of `incarnation` from
    /// counting. Never shortens an earlier such period for the same incarnation.
    fn record_dispute(&mut self, incarnation: IncarnationId, replaced_until: Uptime, in_use_until: Uptime) {
        let mut dispute = Dispute {
            incarnation,
            replaced_until,
            in_use_until,
        };
        if let Some(earlier) = self.dispute
            && earlier.incarnation == incarnation
        {
            dispute.replaced_until = replaced_until.max(earlier.replaced_until);
            dispute.in_use_until = in_use_until.max(earlier.in_use_until);
        }
        self.dispute = Some(dispute);
    }
}

fn other_views(answers: &[HeartbeatAnswer]) -> impl Iterator<Item = &OtherView> {
    answers.iter().flat_map(|answer| &answer.registered.others)
}

/// Returns the other clients' views of the same nodes, each with the addresses at which that client sees another incarnation than
/// this client.
fn disputing_views<'a>(view: &View, answers: &'a [HeartbeatAnswer]) -> Vec<(&'a OtherView, Vec<Arc<str>>)> {
    other_views(answers)
        .filter_map(|other| match view.compare(&other.view) {
            Difference::SameNodes { replaced } => Some((other, replaced)),
            Difference::OtherNodes => None,
        })
        .collect()
}

/// Returns whether a client with these rules may register its view beside the other one.
fn are_compatible(view: &View, other: &View, rules: Rules) -> bool {
    rules.participation == Participation::Alone || view.compare(other) != Difference::OtherNodes
}

#[cfg(test)]
mod tests;
