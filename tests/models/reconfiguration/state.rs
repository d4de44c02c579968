//! The state of nodes, clients and proposers, and the steps between two states.

use std::fmt;

use crate::reconfiguration::view::{NODES, Nodes, View};

#[derive(Clone, Debug, Default, Hash, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) nodes: [Node; NODES],
    pub(crate) clients: [Client; 2],
    /// The current proposal of each proposer. The index is its ballot.
    pub(crate) proposals: [Option<Proposal>; 3],
    /// Every view that a proposer has taken for decided, in the order of the versions.
    pub(crate) decided: Vec<View>,
    /// The token and the view's version of each lease, in the order in which they were won.
    pub(crate) leases: Vec<(u8, u8)>,
}

impl State {
    pub(crate) fn latest(&self) -> View {
        *self.decided.last().unwrap()
    }
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
pub(crate) struct Node {
    pub(crate) stored: Stored,
    pub(crate) counter: u8,
}

/// A node's state as an acceptor.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
pub(crate) struct Stored {
    pub(crate) view: View,
    pub(crate) promised: Option<Ballot>,
    pub(crate) accepted: Option<(Ballot, View)>,
}

pub(crate) type Ballot = u8;

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
pub(crate) struct Client {
    pub(crate) phase: Phase,
    pub(crate) view: View,
    /// The nodes that have its key.
    pub(crate) keys: Nodes,
    /// The nodes that have installed a joint view since its round began. Its lease ends before their wait does.
    pub(crate) blocks_finish_on: Nodes,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
pub(crate) enum Phase {
    #[default]
    Idle,
    Asking,
    Holding,
    Ended,
}

/// One ballot for the view after `base`.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
pub(crate) struct Proposal {
    pub(crate) base: View,
    pub(crate) value: View,
    /// The earlier ballot that `value` was taken from. `None` if it is the proposer's own.
    pub(crate) adopted_from: Option<Ballot>,
    /// Whether a quorum has promised.
    pub(crate) is_prepared: bool,
    /// The nodes that have promised; once a quorum has, those that have accepted.
    pub(crate) answers: Nodes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Grant { client: usize, node: usize, view: View },
    Raise { client: usize, node: usize },
    Win { client: usize },
    End { client: usize },
    Propose { ballot: Ballot, base: View, value: View },
    Promise { ballot: Ballot, node: usize },
    Accept { ballot: Ballot, node: usize },
    Install { node: usize, view: View },
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |client: usize| ['A', 'B'][client];
        match *self {
            Step::Grant { client, node, view } => write!(f, "{node} grants {} under {view}", name(client)),
            Step::Raise { client, node } => write!(f, "{} raises the counter of {node}", name(client)),
            Step::Win { client } => write!(f, "{} holds the lock", name(client)),
            Step::End { client } => write!(f, "the keys of {} expire", name(client)),
            Step::Propose { ballot, value, .. } => write!(f, "ballot {ballot} proposes {value}"),
            Step::Promise { ballot, node } => write!(f, "{node} promises ballot {ballot}"),
            Step::Accept { ballot, node } => write!(f, "{node} accepts ballot {ballot}"),
            Step::Install { node, view } => write!(f, "{node} installs {view}"),
        }
    }
}
