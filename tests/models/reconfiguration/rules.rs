//! The rules of a change (N): which steps are possible, and their effects.

use crate::reconfiguration::library;
use crate::reconfiguration::state::{Ballot, Client, Phase, Proposal, State, Step};
use crate::reconfiguration::view::{Nodes, View};

/// A rule that a world may leave out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// A node refuses requests under an older view than its own (N2).
    VersionCheck,
    /// A node of the target that is no member refuses them, too (N2).
    VersionCheckInTarget,
    /// A raise is refused like a grant (N2).
    VersionCheckInRaise,
    /// A joint view needs a quorum of its members (N3).
    QuorumOfMembers,
    /// A joint view needs a quorum of its target (N3).
    QuorumOfTarget,
    /// The quorum of the target is certified for the token, and has not merely granted the lock (N3).
    CertificationOfTarget,
    /// The members decide the view after a joint one, and the target does not (N4).
    MembersDecide,
    /// A node refuses a smaller ballot than it has promised (N4).
    Promises,
    /// A proposer takes over a value that was accepted before (N4).
    Adoption,
    /// A node accepts a finish only a window after it has installed the joint view (N6).
    Wait,
    /// Each accepting node has waited, and not only the first one (N6).
    WaitOfEach,
    /// A finish carries the largest counter (N7).
    Floor,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Rules {
    pub(crate) left_out: Option<Rule>,
}

impl Rules {
    /// Takes a step. Returns `None`, and changes nothing, if the rules forbid it.
    pub(crate) fn take(self, state: &mut State, step: Step) -> Option<()> {
        match step {
            Step::Grant { client, node, view } => {
                require(self.serves(state, node, view))?;
                require(state.clients.iter().all(|client| !client.keys.contains(node)))?;
                let (client, counter) = (&mut state.clients[client], &mut state.nodes[node].counter);
                (client.phase, client.view) = (Phase::Asking, view);
                client.keys.insert(node);
                *counter = view.floor.max(*counter) + 1;
            }
            Step::Raise { client, node } => {
                require(
                    self.serves(state, node, state.clients[client].view)
                        || self.lack(Rule::VersionCheckInRaise),
                )?;
                state.nodes[node].counter = token(state, client)?;
            }
            Step::Win { client } => {
                let (Client { view, keys, .. }, token) = (state.clients[client], token(state, client)?);
                let certified = keys.iter().filter(|node| {
                    state.nodes[*node].counter == token
                        || self.lack(Rule::CertificationOfTarget) && !view.members.contains(*node)
                });
                require(self.is_quorum(certified.collect(), view))?;
                state.clients[client].phase = Phase::Holding;
                state.leases.push((token, view.version));
            }
            Step::End { client } => {
                state.clients[client] = Client {
                    phase: Phase::Ended,
                    ..Client::default()
                };
            }
            Step::Propose { ballot, base, value } => {
                state.proposals[usize::from(ballot)] = Some(Proposal {
                    base,
                    value,
                    ..Proposal::default()
                });
            }
            Step::Promise { ballot, node } => self.promise(state, ballot, node)?,
            Step::Accept { ballot, node } => self.accept(state, ballot, node)?,
            Step::Install { node, view } => self.install(state, node, view)?,
        }
        Some(())
    }

    /// Returns the nodes that decide the view after this one.
    pub(crate) fn acceptors(self, view: View) -> Nodes {
        match view.target {
            Some(target) if self.lack(Rule::MembersDecide) => target,
            _ => view.members,
        }
    }

    fn lack(self, rule: Rule) -> bool {
        self.left_out == Some(rule)
    }

    /// Returns whether the node executes a request under this view.
    fn serves(self, state: &State, node: usize, view: View) -> bool {
        state.nodes[node].stored.view.version <= view.version
            || self.lack(Rule::VersionCheck)
            || self.lack(Rule::VersionCheckInTarget) && !view.members.contains(node)
    }

    fn is_quorum(self, votes: Nodes, view: View) -> bool {
        let only = |members| View {
            members,
            target: None,
            ..view
        };
        let counted = match view.target {
            Some(target) if self.lack(Rule::QuorumOfMembers) => only(target),
            Some(_) if self.lack(Rule::QuorumOfTarget) => only(view.members),
            _ => view,
        };
        library::is_quorum(votes, counted)
    }

    fn promise(self, state: &mut State, ballot: Ballot, number: usize) -> Option<()> {
        let (node, proposal) = (
            &mut state.nodes[number],
            state.proposals[usize::from(ballot)].as_mut()?,
        );
        require(!proposal.is_prepared)?;
        node.stored = library::promise(node.stored, proposal.base, ballot)?;
        // The view adopted so far stands for all earlier answers.
        if let Some((earlier, _)) = node.stored.accepted
            && !self.lack(Rule::Adoption)
        {
            let so_far = proposal.adopted_from.map(|ballot| (ballot, proposal.value));
            let answers = so_far.into_iter().chain(node.stored.accepted);
            if let Some(value) = library::possibly_decided(answers, self.acceptors(proposal.base)) {
                (proposal.adopted_from, proposal.value) = (proposal.adopted_from.max(Some(earlier)), value);
            }
        }
        if proposal.adopted_from.is_none() && finishes(proposal) && !self.lack(Rule::Floor) {
            proposal.value.floor = proposal.value.floor.max(node.counter);
        }
        proposal.answers.insert(number);
        if proposal.answers.has_quorum_of(self.acceptors(proposal.base)) {
            (proposal.is_prepared, proposal.answers) = (true, Nodes::default());
        }
        Some(())
    }

    fn accept(self, state: &mut State, ballot: Ballot, number: usize) -> Option<()> {
        let (node, proposal) = (
            &mut state.nodes[number],
            state.proposals[usize::from(ballot)].as_mut()?,
        );
        require(proposal.is_prepared)?;
        let mut stored = node.stored;
        stored.promised.take_if(|_| self.lack(Rule::Promises));
        let accepted = library::accept(stored, proposal.base, ballot, proposal.value)?;
        let has_waited = state
            .clients
            .iter()
            .all(|client| !client.blocks_finish_on.contains(number));
        let is_excused =
            self.lack(Rule::Wait) || self.lack(Rule::WaitOfEach) && proposal.answers != Nodes::default();
        require(!finishes(proposal) || has_waited || is_excused)?;
        node.stored = accepted;
        proposal.answers.insert(number);
        if proposal.answers.has_quorum_of(self.acceptors(proposal.base)) {
            if let Err(place) = state.decided.binary_search(&proposal.value) {
                state.decided.insert(place, proposal.value);
            }
            state.proposals[usize::from(ballot)] = None;
        }
        Some(())
    }

    fn install(self, state: &mut State, number: usize, view: View) -> Option<()> {
        let node = &mut state.nodes[number];
        node.stored = library::install(node.stored, view)?;
        if view.target.is_some() && self.acceptors(view).contains(number) {
            for client in &mut state.clients {
                if matches!(client.phase, Phase::Asking | Phase::Holding) {
                    client.blocks_finish_on.insert(number);
                }
            }
        }
        Some(())
    }
}

/// Returns whether the proposal is a finish: its members are the former target.
fn finishes(proposal: &Proposal) -> bool {
    proposal.value.members != proposal.base.members
}

/// Returns the largest counter among the client's grants. `None` without a grant.
fn token(state: &State, client: usize) -> Option<u8> {
    state.clients[client]
        .keys
        .iter()
        .map(|node| state.nodes[node].counter)
        .max()
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}
