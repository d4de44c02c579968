//! A state of the model: three nodes, and the attempts on one name.

use std::hash::{Hash, Hasher};

use quorlock::simulation::lock_script::KeyMachine;

use super::node::Node;
use super::rules::{Client, Rules};
use crate::fencing::attempt::{token, value};
use crate::protocol::fencing::{Certification, CertifyStep};
use crate::protocol::quorum::Lists;

pub(super) const NODES: usize = 3;

#[derive(Clone, Debug, PartialEq)]
pub(super) struct State<const A: usize> {
    pub(super) sites: [Site<A>; NODES],
    pub(super) attempts: [Attempt; A],
}

/// A node, and each attempt's request to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Site<const A: usize> {
    /// Whether anything can happen between the commands of a plain acquire, and whether acquires may be resent.
    pub(super) is_detailed: bool,
    pub(super) node: Node,
    pub(super) requests: [Request; A],
    pub(super) resends: [Resend; A],
}

/// How far an acquire has come on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Request {
    /// The node has executed nothing of it.
    Sent,
    /// The node has executed `done` plain commands. `counter` is the reply to `BITFIELD`, or zero before it.
    Plain { done: u8, counter: u8 },
    /// The replies to the plain commands were no grant, so the script is on its way (A10). `undoes`: the same call first deletes the key.
    FallingBack { undoes: bool },
    /// The client has recorded this counter.
    Granted(u8),
    /// Nothing more is executed or counted.
    Over,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Resend {
    No,
    /// The acquire was resent, and the original may still arrive (A8).
    OriginalPending,
    OriginalArrived,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Attempt {
    pub(super) client: Client,
    /// The proposed time.
    pub(super) time: u8,
    pub(super) stage: Stage,
    /// Follows from the stage and the requests, so it is not hashed.
    certification: Certification,
    /// What the client knows of its key on each node. Follows from the requests and the resends, so it is not hashed.
    pub(super) keys: [KeyMachine; NODES],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Stage {
    Idle,
    /// `after`: the largest token that was won before the attempt began. `aim`: the token that nodes are raised to, or zero.
    Trying {
        after: u8,
        aim: u8,
    },
    /// `ordered`: all tokens that were won before the attempt began are smaller.
    Won {
        token: u8,
        ordered: bool,
    },
    Never,
}

impl Attempt {
    pub(super) fn new(client: Client, time: u8) -> Self {
        Attempt {
            client,
            time,
            stage: Stage::Idle,
            certification: Certification::new(Lists::single(NODES)),
            keys: Default::default(),
        }
    }

    pub(super) fn won(&self) -> Option<u8> {
        match self.stage {
            Stage::Won { token, .. } => Some(token),
            _ => None,
        }
    }

    /// Returns the token that nodes are raised to, or zero.
    pub(super) fn aim(&self) -> u8 {
        match self.stage {
            Stage::Trying { aim, .. } => aim,
            _ => 0,
        }
    }

    pub(super) fn is_behind(&self, node: usize) -> bool {
        let aim = self.aim();
        aim > 0 && self.certification.behind(token(aim)).any(|behind| behind == node)
    }

    fn decide(&mut self) {
        let Stage::Trying { after, .. } = self.stage else {
            return;
        };
        self.stage = match self.certification.rule() {
            CertifyStep::Wait => self.stage,
            CertifyStep::Raise(to) => Stage::Trying {
                after,
                aim: value(to),
            },
            CertifyStep::Issue(issued) => Stage::Won {
                token: value(issued),
                ordered: value(issued) > after,
            },
            CertifyStep::Never => Stage::Never,
        };
    }
}

impl<const A: usize> State<A> {
    pub(super) fn won(&self) -> impl Iterator<Item = u8> {
        self.attempts.iter().filter_map(Attempt::won)
    }

    /// Gives the client a node's reply to its acquire or its raise.
    pub(super) fn hear(&mut self, number: usize, node: usize, mut counter: u8, rules: Rules) {
        let attempt = &mut self.attempts[number];
        if rules == Rules::GrantAboveCounts && attempt.aim() > 0 {
            counter = counter.min(attempt.aim());
        }
        self.sites[node].requests[number] = Request::Granted(counter);
        attempt.certification.counted(node, token(counter));
        attempt.decide();
    }

    /// Gives the client the script's grant, which counts only if the key's machine accepts it (A11).
    pub(super) fn review_grant(&mut self, number: usize, node: usize, counter: u8, rules: Rules) {
        match self.attempts[number].keys[node].review_grant() {
            Ok(()) => self.hear(number, node, counter, rules),
            _ => self.miss(number, node),
        }
    }

    /// Lets the client count the node out.
    pub(super) fn miss(&mut self, number: usize, node: usize) {
        self.sites[node].requests[number] = Request::Over;
        self.attempts[number].certification.exclude(node);
        self.attempts[number].decide();
    }

    /// Removes what makes no difference any more, so that states become equal.
    pub(super) fn forget(&mut self) {
        let have_all_won = self.won().count() == A;
        for site in &mut self.sites {
            for number in (0..A).filter(|number| self.attempts[*number].won().is_some()) {
                site.resends[number] = Resend::No;
                if have_all_won || matches!(site.requests[number], Request::Granted(_)) {
                    site.requests[number] = Request::Over;
                }
                if site.node.owner == Some(number as u8) {
                    site.node.owner = None;
                }
            }
            if have_all_won {
                site.node = Node::default();
            }
        }
    }
}

/// The checker tells states apart by their hashes. This one makes states equal that differ only in the order of the nodes.
impl<const A: usize> Hash for State<A> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let mut sites = self.sites;
        sites.sort_unstable();
        sites.hash(hasher);
        for attempt in &self.attempts {
            (attempt.client, attempt.time, attempt.stage).hash(hasher);
        }
    }
}
