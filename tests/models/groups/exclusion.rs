//! Three clients on three nodes, for three ticks of a common clock. Each makes one attempt. The first also renews and repairs, and the second
//! releases. A lost request is a step that is never taken, and a lost answer is a vote that is never used.

use super::server::{Ask, Edit, Servers};
use super::{exclude, search};

pub(super) const TWO_HOLDERS: &str = "two leases that exclude each other are held together";
const LAST_TICK: u8 = 2;
const QUORUM: usize = 2;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Phase {
    Idle,
    /// With the last tick of the lease, if the attempt wins.
    Asking(u8),
    Holding(u8),
    Over,
}

/// A node's state, and for each client whether it has said yes in that client's current round.
type Node = (u16, [bool; 3]);

#[derive(Clone, PartialEq, Eq, Hash)]
struct World {
    tick: u8,
    phases: [Phase; 3],
    /// Sorted, because nodes are interchangeable.
    nodes: [Node; 3],
}

impl World {
    /// Ends a client's round.
    fn with_phase(&self, client: usize, phase: Phase) -> World {
        let mut next = self.clone();
        next.phases[client] = phase;
        next.nodes.iter_mut().for_each(|(_, votes)| votes[client] = false);
        next.nodes.sort_unstable();
        next
    }

    fn after(&self, servers: &mut Servers, node: usize, client: usize, ask: Ask) -> World {
        let mut next = self.clone();
        let (state, answer) = servers.ask(self.nodes[node].0, self.tick, client, ask);
        next.nodes[node].0 = state;
        next.nodes[node].1[client] |= answer.is_some() && matches!(ask, Ask::Acquire | Ask::Extend);
        next.nodes.sort_unstable();
        next
    }

    /// Ends the leases and attempts whose deadline passes. Renewals that have no quorum yet are given up.
    fn next_tick(&self) -> World {
        let mut next = World {
            tick: self.tick + 1,
            ..self.clone()
        };
        for (client, phase) in self.phases.into_iter().enumerate() {
            next = match phase {
                Phase::Asking(last) | Phase::Holding(last) if last == self.tick => {
                    next.with_phase(client, Phase::Over)
                }
                Phase::Holding(_) => next.with_phase(client, phase),
                _ => next,
            };
        }
        next
    }
}

pub(super) fn check(shares: [&'static str; 3], edit: Edit) -> Result<usize, &'static str> {
    let mut servers = Servers::new(&shares, edit);
    let first = World {
        tick: 0,
        phases: [Phase::Idle; 3],
        nodes: [(servers.empty(0), [false; 3]); 3],
    };
    search(first, |world, next| {
        // A reservation holds nothing.
        let holds =
            |client: &usize| matches!(world.phases[*client], Phase::Holding(_)) && shares[*client] != "w";
        let holders = Vec::from_iter((0..3).filter(holds));
        let collides = |one: &usize| {
            holders
                .iter()
                .any(|other| one < other && exclude(shares[*one], shares[*other]))
        };
        if holders.iter().any(collides) {
            return Err(TWO_HOLDERS);
        }
        next.extend((world.tick < LAST_TICK).then(|| world.next_tick()));
        for (client, phase) in world.phases.into_iter().enumerate() {
            let has_quorum = world.nodes.iter().filter(|(_, votes)| votes[client]).count() >= QUORUM;
            let asks: &[Ask] = match (phase, client) {
                (Phase::Asking(_), _) => &[Ask::Acquire],
                (Phase::Holding(last), 0) if last == world.tick => &[Ask::Extend, Ask::Repair],
                (Phase::Holding(_), 0) => &[Ask::Repair],
                (Phase::Over, 1) => &[Ask::Release],
                _ => &[],
            };
            for node in (0..3).filter(|node| !world.nodes[*node].1[client]) {
                next.extend(
                    asks.iter()
                        .map(|ask| world.after(&mut servers, node, client, *ask)),
                );
            }
            let phase = match phase {
                Phase::Idle => Phase::Asking(world.tick + 1),
                Phase::Asking(last) if has_quorum => Phase::Holding(last),
                Phase::Holding(_) if has_quorum => Phase::Holding(world.tick + 1),
                Phase::Holding(_) if client == 1 => Phase::Over,
                _ => continue,
            };
            next.push(world.with_phase(client, phase));
        }
        Ok(())
    })
}
