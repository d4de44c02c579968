//! Steps of the lock: grants, renewals and releases. The server's side follows `lock.lua`. The library's node state machine
//! decides which votes count.
//!
//! The worst case stands for all TTLs up to W: a key that the last confirmation has not counted expires at once, and a holder
//! repairs any free node. A vote counts at once, because a later reply would have the same effect. A lost message is a step that
//! is not taken.

use crate::identity::rules::Omitted;
use crate::identity::search::{Search, Steps};
use crate::identity::state::{Set, State};
use crate::identity::step::Step;
use crate::node::Decided;

impl Search<'_> {
    pub(crate) fn lock_steps(&mut self, state: &State, client: usize, steps: &mut Steps) {
        let (world, known) = (self.world, &state.clients[client]);
        if state.holds(client) || known.round.left > 0 {
            steps.push((
                Step::Release(client),
                state.changed(|next| next.end_lease(client)),
            ));
        }
        if known.to_visit != Set::EMPTY && !world.omits(Omitted::Eligibility) {
            return;
        }
        let quorum = world.lists[client].len() / 2 + 1;
        let unasked = Set(world.lists[client].0 & !known.round.addresses.0).iter();
        let willing = Set::from_iter(unasked.filter(|address| self.votes(state, client, *address)));
        for addresses in willing.subsets(if world.has_slow_votes { 1 } else { quorum }) {
            let nodes = || addresses.iter().map(|address| &known.nodes[address]);
            let servers = Set::from_iter(nodes().map(|node| node.link.unwrap().server));
            let mut next = state.clone();
            let voted = &mut next.clients[client];
            if voted.round.left == 0 {
                // The lease includes the tick in which it ends. Otherwise, the first P of the guard would never be needed.
                voted.round.left = world.window + 1;
                voted.round_left = nodes().map(|node| node.fresh).max().unwrap();
            }
            voted.round.addresses.0 |= addresses.0;
            voted.round.keys.0 |= servers.0;
            if voted.round.addresses.len() == quorum {
                voted.round.addresses = Set::EMPTY;
                next.leases[client] = voted.round;
                next.end_round(client);
            }
            let step = if state.holds(client) {
                Step::Confirm
            } else {
                Step::Grant
            };
            steps.push((step(client, servers), next));
        }
    }

    /// Returns whether the node grants the lock, or confirms the holder's renewal; and the client counts that.
    fn votes(&mut self, state: &State, client: usize, address: usize) -> bool {
        let (world, known, other) = (self.world, &state.clients[client], 1 - client);
        let node = &known.nodes[address];
        let Some(link) = node.link else {
            return false;
        };
        let decided = Decided {
            is_eligible: node.is_eligible,
            is_fresh: node.fresh > 0,
            is_replaced: node.replaced > 0,
            is_in_use: node.in_use > 0 && !world.omits(Omitted::DisputeInRenewals),
            is_in_conflict: known.is_in_conflict,
        };
        if state.leases[other].keys.has(link.server) || state.clients[other].round.keys.has(link.server) {
            return false;
        }
        let is_expected = self.answering(state, client, address).is_some();
        let evictions = self.library.data(state.servers[link.server]).evictions;
        let has_evicted = link.evictions.is_some_and(|count| count != evictions);
        if state.holds(client) {
            let gets_key = state.leases[client].keys.has(link.server) || link.repairs_in == 0 && !has_evicted;
            return (is_expected || world.omits(Omitted::IdInRenewals))
                && gets_key
                && link.renewals_in == 0
                && decided.counts_renewal();
        }
        (is_expected || world.omits(Omitted::IdInGrants))
            && link.locks_in == 0
            && (!has_evicted || world.omits(Omitted::EvictionCount))
            && decided.counts_grant()
    }
}
