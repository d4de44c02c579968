//! A world to search: who takes part, what each may try next, and what must hold.

use stateright::{Model, Property};

use crate::reconfiguration::rules::{Rule, Rules};
use crate::reconfiguration::state::{Ballot, Phase, State, Step};
use crate::reconfiguration::view::{NODES, Nodes, View};

pub(crate) const ONE_HOLDER: &str = "one holder at a time";
pub(crate) const TOKENS_RISE: &str = "tokens rise";
pub(crate) const AGREEMENT: &str = "one view for each version";

#[derive(Clone)]
pub(crate) struct World {
    rules: Rules,
    first: Nodes,
    /// For each proposer, the target of each of its changes.
    proposers: Vec<Vec<Nodes>>,
    clients: usize,
    counters: [u8; NODES],
}

impl World {
    /// Returns a world with two clients, and a proposer that changes the first list into each of the others in turn.
    pub(crate) fn changing(lists: &[&[usize]]) -> World {
        World {
            rules: Rules::default(),
            first: Nodes::of(lists[0]),
            proposers: vec![lists[1..].iter().map(|list| Nodes::of(list)).collect()],
            clients: 2,
            counters: [0; NODES],
        }
    }

    /// Adds a proposer with a larger ballot.
    pub(crate) fn with_competitor(mut self, target: &[usize]) -> World {
        self.proposers.push(vec![Nodes::of(target)]);
        self
    }

    /// Starts with a node that has counted two lost rounds, so that tokens need certification.
    pub(crate) fn with_counter_ahead(mut self, node: usize) -> World {
        self.counters[node] = 2;
        self
    }

    pub(crate) fn without_clients(self) -> World {
        World { clients: 0, ..self }
    }

    pub(crate) fn without(mut self, rule: Rule) -> World {
        self.rules.left_out = Some(rule);
        self
    }

    fn client_steps(&self, state: &State, client: usize, steps: &mut Vec<Step>) {
        let grants = |view: View| {
            let asked = (0..NODES).filter(move |node| view.includes(*node));
            asked.map(move |node| Step::Grant { client, node, view })
        };
        let own = state.clients[client];
        match own.phase {
            // The clients are alike, so the one that begins is called A.
            Phase::Idle if client > 0 && state.clients[0].phase == Phase::Idle => {}
            Phase::Idle => steps.extend(state.decided.iter().copied().flat_map(grants)),
            Phase::Asking => {
                steps.extend(grants(own.view));
                steps.extend(own.keys.iter().map(|node| Step::Raise { client, node }));
                steps.push(Step::Win { client });
            }
            Phase::Holding => steps.push(Step::End { client }),
            Phase::Ended => {}
        }
    }

    fn proposer_steps(&self, state: &State, ballot: Ballot, steps: &mut Vec<Step>) {
        let (proposal, base) = (state.proposals[usize::from(ballot)], state.latest());
        if let Some(proposal) = proposal {
            let acceptors = self.rules.acceptors(proposal.base).iter();
            for node in acceptors.filter(|node| !proposal.answers.contains(*node)) {
                steps.push(match proposal.is_prepared {
                    true => Step::Accept { ballot, node },
                    false => Step::Promise { ballot, node },
                });
            }
            if proposal.base == base {
                return;
            }
        }
        let mut propose = |members, target| {
            steps.push(Step::Propose {
                ballot,
                base,
                value: successor(base, members, target),
            })
        };
        // Each change takes two versions.
        let own_target = self.proposers[usize::from(ballot)].get(usize::from(base.version / 2));
        if let Some(target) = base.target {
            propose(target, None);
            propose(base.members, None);
        } else if let Some(target) = own_target {
            propose(base.members, Some(*target));
        }
    }

    /// Returns whether a new proposer gets from a joint view to a stable one, with any quorum, once all others have crashed.
    fn can_recover(&self, state: &State) -> bool {
        let (base, ballot) = (state.latest(), self.proposers.len() as Ballot);
        let Some(target) = base.target else {
            return true;
        };
        let recovers = |absent: usize, members: Nodes| {
            let mut state = state.clone();
            let nodes = || base.members.iter().filter(|node| *node != absent);
            let steps = [Step::Propose {
                ballot,
                base,
                value: successor(base, members, None),
            }]
            .into_iter()
            .chain(nodes().map(|node| Step::Install { node, view: base }))
            .chain(nodes().map(|node| Step::Promise { ballot, node }))
            .chain(nodes().map(|node| Step::Accept { ballot, node }));
            for step in steps {
                self.rules.take(&mut state, step);
            }
            state.latest().target.is_none() && agrees(&state)
        };
        base.members
            .iter()
            .all(|absent| recovers(absent, target) && recovers(absent, base.members))
    }

    /// Returns whether the first proposer has reached its last target.
    fn is_finished(&self, state: &State) -> bool {
        let (targets, latest) = (&self.proposers[0], state.latest());
        usize::from(latest.version) == 1 + 2 * targets.len() && targets.last() == Some(&latest.members)
    }
}

impl Model for World {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let view = successor(View::default(), self.first, None);
        let mut state = State {
            decided: vec![view],
            ..State::default()
        };
        self.first
            .iter()
            .for_each(|node| state.nodes[node].stored.view = view);
        for (node, counter) in state.nodes.iter_mut().zip(self.counters) {
            node.counter = counter;
        }
        vec![state]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if state.leases.len() == state.clients.len() {
            return;
        }
        (0..self.clients).for_each(|client| self.client_steps(state, client, steps));
        (0..self.proposers.len()).for_each(|ballot| self.proposer_steps(state, ballot as Ballot, steps));
        // Installing a view only makes a node refuse more, unless the node decides the next one.
        let last = 1 + 2 * self.proposers[0].len() as u8;
        for &view in state
            .decided
            .iter()
            .filter(|view| view.version < last || self.clients == 0)
        {
            steps.extend(
                self.rules
                    .acceptors(view)
                    .iter()
                    .map(|node| Step::Install { node, view }),
            );
        }
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = state.clone();
        self.rules.take(&mut next, step)?;
        // A single proposer has one ballot for each version, so states that differ in promises are alike.
        if self.proposers.len() == 1 {
            for node in &mut next.nodes {
                (node.stored.promised, node.stored.accepted) = (None, None);
            }
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<World>> {
        let agreement = Property::always(AGREEMENT, |_, state| agrees(state));
        if self.clients == 0 {
            return vec![
                agreement,
                Property::always("a change can be ended after a crash", World::can_recover),
                Property::sometimes("the change is finished", World::is_finished),
            ];
        }
        vec![
            agreement,
            Property::always(ONE_HOLDER, |_, state: &State| {
                state.clients.iter().any(|client| client.phase != Phase::Holding)
            }),
            Property::always(TOKENS_RISE, |_, state: &State| {
                state.leases.is_sorted_by(|earlier, later| earlier.0 < later.0)
            }),
            Property::sometimes(
                "the lock passes from the first view to the last",
                |world: &World, state: &State| {
                    let versions = state.leases.iter().map(|(_, version)| *version);
                    world.is_finished(state) && versions.eq([1, state.latest().version])
                },
            ),
            Property::sometimes(
                "a lease of the joint view outlasts the change",
                |world: &World, state: &State| {
                    let client = state.clients[0];
                    world.is_finished(state) && client.phase == Phase::Holding && client.view.target.is_some()
                },
            ),
        ]
    }
}

fn successor(base: View, members: Nodes, target: Option<Nodes>) -> View {
    View {
        version: base.version + 1,
        members,
        target,
        floor: base.floor,
    }
}

fn agrees(state: &State) -> bool {
    state
        .decided
        .is_sorted_by(|earlier, later| earlier.version < later.version)
}
