//! A heartbeat: a client connects, registers its view, judges the other views, and finds the guards (M3 to M6, M8).
//!
//! This follows `src/redis/heartbeat/beat.rs` and `membership/`. Nothing forces a heartbeat, so a client may be stopped at any time.

use crate::identity::library::{Verdict, ViewNumber, Visit};
use crate::identity::rules::Omitted;
use crate::identity::search::{Search, Steps};
use crate::identity::state::{Client, KnownNode, Link, Registration, Set, State};
use crate::identity::step::Step;
use crate::node::new_incarnation_voids_votes;
use crate::protocol::set::view::Difference;

impl Search<'_> {
    pub(crate) fn beat_steps(&mut self, state: &State, client: usize, steps: &mut Steps) {
        let to_visit = state.clients[client].to_visit;
        if to_visit == Set::EMPTY {
            steps.push((Step::Beat(client), state.changed(|next| self.beat(next, client))));
        }
        for address in to_visit.iter() {
            let next = state.changed(|next| self.visit(next, client, Set::of(&[address])));
            steps.push((Step::Visit(client, address), next));
        }
        steps.push((Step::Exit(client), state.changed(|next| self.exit(next, client))));
    }

    fn exit(&mut self, state: &mut State, client: usize) {
        if self.world.omits(Omitted::RegistrationStays) {
            let view = self.view(state, client);
            state.registrations.retain(|other| other.view != view);
        }
        state.clients[client] = Client {
            nodes: vec![KnownNode::default(); state.clients[client].nodes.len()],
            ..Client::default()
        };
    }

    fn view(&mut self, state: &State, client: usize) -> ViewNumber {
        let nodes = &state.clients[client].nodes;
        self.library
            .view(self.world.members(client, |address| nodes[address].id))
    }

    fn beat(&mut self, state: &mut State, client: usize) {
        let old = self
            .world
            .omits(Omitted::OldViewStays)
            .then(|| self.view(state, client));
        let reached = self.connect(state, client);
        let view = self.view(state, client);
        state.registrations.retain(|other| Some(other.view) != old);
        // A new client reads first. It does not register beside a conflict, nor while its list waits to join.
        let known = &state.clients[client];
        if (known.is_in_conflict || !known.is_eligible_anywhere()) && !self.may_hold(state, client) {
            for address in reached.iter() {
                self.read(state, client, address, view);
            }
            let verdicts = self.verdicts(state, client, view);
            let is_newcomer = verdicts.iter().any(|(_, node)| node.has_other_list)
                && verdicts.iter().all(|(_, node)| node.has_just_joined);
            if is_newcomer || state.clients[client].conflict > 0 {
                return self.decide(state, client, view, false);
            }
        }
        state.clients[client].to_visit = reached;
        if self.world.omits(Omitted::Eligibility) {
            self.decide(state, client, view, true);
        }
        if !self.world.has_slow_beats {
            self.visit(state, client, reached);
        }
    }

    /// Resolves the names, and reads the ids. Returns the addresses that the client reaches.
    fn connect(&mut self, state: &mut State, client: usize) -> Set {
        let list = self.world.lists[client];
        let reached = Set(list.0 & !state.cut[client].0 & !state.down.0);
        let is_lied_to = self.world.is_lied_to && client == 1;
        let known = &mut state.clients[client];
        for address in list.iter() {
            let node = &mut known.nodes[address];
            let server = if is_lied_to {
                address
            } else {
                state.at[address].into()
            };
            // The view has no id for a node that was not heard for P.
            let mut id = node.id.filter(|_| node.fresh > 0);
            if reached.has(address) {
                let met = self.library.meet(state.servers[server]);
                (state.servers[server], id) = (met.data, Some(met.id));
            }
            if node.id != id {
                *node = KnownNode {
                    id,
                    ..KnownNode::default()
                };
                if id.is_some() && new_incarnation_voids_votes() && !self.world.omits(Omitted::StaleVotes) {
                    known.round.addresses = known.round.addresses.without(address);
                }
            }
            if reached.has(address) {
                node.fresh = self.world.period;
                node.link = Some(Link {
                    server,
                    ..Link::default()
                });
            }
        }
        reached
    }

    fn may_hold(&self, state: &State, client: usize) -> bool {
        state.holds(client)
            && state.clients[client].is_eligible_anywhere()
            && !self.world.omits(Omitted::HoldersRegister)
    }

    /// Runs `views.lua` at these addresses. The heartbeat ends with the last one.
    fn visit(&mut self, state: &mut State, client: usize, addresses: Set) {
        let view = self.view(state, client);
        for address in addresses.iter() {
            let known = &mut state.clients[client];
            known.to_visit = known.to_visit.without(address);
            let Some(server) = self.answering(state, client, address) else {
                state.clients[client].nodes[address].link = None;
                continue;
            };
            if !self.read(state, client, address, view) || self.may_hold(state, client) {
                let (all, left) = (&mut state.registrations, self.world.guard());
                match all.binary_search_by_key(&(server, view), |other| (other.server, other.view)) {
                    Ok(at) => all[at].left = left,
                    Err(at) => all.insert(at, Registration { server, view, left }),
                }
            }
        }
        if state.clients[client].to_visit == Set::EMPTY {
            self.decide(state, client, view, state.clients[client].conflict == 0);
        }
    }

    /// Returns the server behind a connection, if it has the incarnation that the client expects (M1).
    pub(crate) fn answering(&mut self, state: &State, client: usize, address: usize) -> Option<usize> {
        let node = &state.clients[client].nodes[address];
        let server = node.link?.server;
        (Some(self.library.meet(state.servers[server]).id) == node.id).then_some(server)
    }

    /// Judges the views on one node. Returns whether one is a conflict.
    fn read(&mut self, state: &mut State, client: usize, address: usize, view: ViewNumber) -> bool {
        let (world, known) = (self.world, &mut state.clients[client]);
        let server = known.nodes[address].link.unwrap().server;
        let mut has_conflict = false;
        for other in &state.registrations {
            if other.server != server || other.view == view {
                continue;
            }
            match self.library.compare(view, other.view) {
                Difference::OtherNodes if !world.omits(Omitted::Conflict) => {
                    known.conflict = known.conflict.max(other.left);
                    has_conflict = true;
                }
                Difference::SameNodes { replaced } if !world.omits(Omitted::Dispute) => {
                    for name in replaced {
                        let is_it = |address: &usize| name.starts_with(world.spelling(client, *address));
                        let node = &mut known.nodes[world.lists[client].iter().find(is_it).unwrap()];
                        node.replaced = node.replaced.max(other.left);
                        node.in_use = node.in_use.max(other.left.saturating_sub(world.window));
                    }
                }
                _ => {}
            }
        }
        has_conflict
    }

    /// Returns the verdict on each address that answers.
    fn verdicts(&mut self, state: &State, client: usize, view: ViewNumber) -> Vec<(usize, Verdict)> {
        let (mut answers, mut set_is_in_use) = (Vec::new(), false);
        for address in self.world.lists[client].iter() {
            if let Some(server) = self.answering(state, client, address) {
                let data = state.servers[server];
                set_is_in_use |= self.library.meet(data).is_in_use;
                answers.push((address, data));
            }
        }
        let judge = |(address, data)| {
            let visit = Visit {
                data,
                view,
                address: self.world.spelling(client, address),
                takes_locks: state.clients[client].conflict == 0,
                set_is_in_use,
            };
            (address, self.library.judge(visit))
        };
        answers.into_iter().map(judge).collect()
    }

    /// Writes the set records, and notes the guards.
    fn decide(&mut self, state: &mut State, client: usize, view: ViewNumber, makes_eligible: bool) {
        let known = &mut state.clients[client];
        known.is_in_conflict = known.conflict > 0;
        for (address, verdict) in self.verdicts(state, client, view) {
            let node = &mut state.clients[client].nodes[address];
            let link = node.link.as_mut().unwrap();
            state.servers[link.server] = verdict.data;
            (link.locks_in, link.renewals_in) = (verdict.locks_in, verdict.renewals_in);
            link.repairs_in = verdict.repairs_in;
            link.evictions = verdict.evictions;
            node.is_eligible |= makes_eligible;
        }
    }
}
