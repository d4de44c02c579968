//! Steps from outside: time and faults.

use crate::identity::library::Data;
use crate::identity::rules::Omitted;
use crate::identity::search::{Search, Steps};
use crate::identity::state::{State, Ticks};
use crate::identity::step::Step;
use crate::identity::world::Spare;

impl Search<'_> {
    pub(crate) fn tick(&mut self, state: &mut State) {
        for server in &mut state.servers {
            *server = self.library.aged(*server);
        }
        state
            .registrations
            .retain_mut(|registration| !ends(&mut registration.left));
        for client in 0..2 {
            let known = &mut state.clients[client];
            ends(&mut known.conflict);
            for node in &mut known.nodes {
                ends(&mut node.replaced);
                ends(&mut node.in_use);
                if !self.world.omits(Omitted::BeatsEnd) && ends(&mut node.fresh) {
                    node.link = None;
                }
                if let Some(link) = &mut node.link {
                    ends(&mut link.locks_in);
                    ends(&mut link.renewals_in);
                    ends(&mut link.repairs_in);
                }
            }
            if ends(&mut known.round.left)
                || !self.world.omits(Omitted::RoundsEnd) && ends(&mut known.round_left)
            {
                state.end_round(client);
            }
            if ends(&mut state.leases[client].left) {
                state.end_lease(client);
            }
        }
    }

    pub(crate) fn fault_steps(&mut self, state: &State, steps: &mut Steps) {
        for address in state.down.iter() {
            let next = state.changed(|next| next.down = state.down.without(address));
            steps.push((Step::ComeUp(address), next));
        }
        for address in self.world.frail.iter() {
            self.server_faults(state, address, steps);
        }
        for client in 0..2 {
            let cut = state.cut[client];
            for address in self.world.lists[client].iter() {
                if cut.has(address) && !self.world.unreachable[client].has(address) {
                    let next = state.changed(|next| next.cut[client] = cut.without(address));
                    steps.push((Step::Mend(client, address), next));
                } else if !cut.has(address) && state.faults.cut > 0 {
                    let mut next = state.clone();
                    next.faults.cut -= 1;
                    next.cut[client] = cut.with(address);
                    next.clients[client].nodes[address].link = None;
                    steps.push((Step::Cut(client, address), next));
                }
            }
        }
    }

    fn server_faults(&mut self, state: &State, address: usize, steps: &mut Steps) {
        let (left, server) = (state.faults, usize::from(state.at[address]));
        // Each of these faults lowers the sum, so no number is used twice.
        let unused = 10 + left.lost + left.moved + left.restarted;
        if left.lost > 0 {
            let mut next = emptied(state, server);
            next.faults.lost -= 1;
            next.servers[server] = self.world.spare(&mut self.library, Spare::Empty, unused);
            steps.push((Step::Lose(address), next));
        }
        if left.moved > 0 {
            let mut next = state.clone();
            next.faults.moved -= 1;
            next.at[address] = next.servers.len() as u8;
            let data = self.world.spare(&mut self.library, self.world.spare, unused);
            next.servers.push(data);
            steps.push((Step::Move(address), next));
        }
        if left.led_back > 0 && server != address {
            let mut next = state.clone();
            next.faults.led_back -= 1;
            next.at[address] = address as u8;
            steps.push((Step::LeadBack(address), next));
        }
        if left.evicted > 0 {
            let mut next = emptied(state, server);
            next.faults.evicted -= 1;
            let mut data = self.library.data(state.servers[server]).clone();
            data.evictions += 1;
            next.servers[server] = self.library.number(data);
            steps.push((Step::Evict(address), next));
        }
        if left.restarted > 0 {
            // The records are the present ones, or those of the start.
            let first = (server == address).then(|| self.world.image(&mut self.library, address));
            for image in first.into_iter().chain([state.servers[server]]) {
                let mut next = emptied(state, server);
                next.faults.restarted -= 1;
                next.servers[server] = self.library.number(Data {
                    process: unused,
                    next_id: unused,
                    evictions: 0,
                    ..self.library.data(image).clone()
                });
                for client in &mut next.clients {
                    client.nodes[address].link.take_if(|link| link.server == server);
                }
                steps.push((Step::Restart(address), next));
            }
        }
    }
}

/// Counts a tick. Returns whether the span ends with it.
fn ends(left: &mut Ticks) -> bool {
    std::mem::replace(left, left.saturating_sub(1)) == 1
}

/// Takes the lock and the registrations from a server. No client notices.
fn emptied(state: &State, server: usize) -> State {
    let mut next = state.clone();
    next.registrations.retain(|other| other.server != server);
    let rounds = next.clients.iter_mut().map(|client| &mut client.round);
    for votes in rounds.chain(&mut next.leases) {
        votes.keys = votes.keys.without(server);
    }
    next
}
