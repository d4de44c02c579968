//! A state of the model: servers, and what each client knows of them.

use crate::identity::library::{DataNumber, ViewNumber};

pub(crate) const ADDRESSES: usize = 6;

/// The ticks that are left of a span. It is over at zero.
pub(crate) type Ticks = u8;

/// A small set of addresses or of servers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Set(pub(crate) u16);

impl Set {
    pub(crate) const EMPTY: Set = Set(0);

    pub(crate) fn of(numbers: &[usize]) -> Set {
        numbers.iter().copied().collect()
    }

    pub(crate) fn has(self, number: usize) -> bool {
        self.0 >> number & 1 == 1
    }

    pub(crate) fn with(self, number: usize) -> Set {
        Set(self.0 | 1 << number)
    }

    pub(crate) fn without(self, number: usize) -> Set {
        Set(self.0 & !(1 << number))
    }

    pub(crate) fn len(self) -> u32 {
        self.0.count_ones()
    }

    pub(crate) fn iter(mut self) -> impl Iterator<Item = usize> {
        std::iter::from_fn(move || {
            let first = (self.0 != 0).then_some(self.0.trailing_zeros() as usize)?;
            self.0 &= self.0 - 1;
            Some(first)
        })
    }

    pub(crate) fn subsets(self, len: u32) -> impl Iterator<Item = Set> {
        let smaller = move |subset: &Set| Some(Set(subset.0.checked_sub(1)? & self.0));
        std::iter::successors(Some(self), smaller).filter(move |subset| subset.len() == len)
    }
}

impl FromIterator<usize> for Set {
    fn from_iter<I: IntoIterator<Item = usize>>(numbers: I) -> Set {
        numbers.into_iter().fold(Set::EMPTY, Set::with)
    }
}

/// The clients of one view share its registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Registration {
    pub(crate) server: usize,
    pub(crate) view: ViewNumber,
    pub(crate) left: Ticks,
}

/// A client's knowledge of the node behind one address.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct KnownNode {
    /// The id in the client's view, and whether its votes count (M6).
    pub(crate) id: Option<u8>,
    pub(crate) is_eligible: bool,
    /// The dispute: for how long the node counts for no new locks, and for no renewals (M4).
    pub(crate) replaced: Ticks,
    pub(crate) in_use: Ticks,
    /// For how long the last heartbeat on the node is fresh (M3).
    pub(crate) fresh: Ticks,
    /// `None` also once that heartbeat is stale.
    pub(crate) link: Option<Link>,
}

/// A connection, with the guard that the last heartbeat has found.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct Link {
    pub(crate) server: usize,
    pub(crate) locks_in: Ticks,
    pub(crate) renewals_in: Ticks,
    pub(crate) repairs_in: Ticks,
    pub(crate) evictions: Option<u8>,
}

/// One running process. It knows nothing of those before it.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Client {
    pub(crate) nodes: Vec<KnownNode>,
    /// For how long a conflicting registration lives.
    pub(crate) conflict: Ticks,
    /// Whether it lived at the end of the last heartbeat. Only another heartbeat ends this: the registration may have been renewed.
    pub(crate) is_in_conflict: bool,
    /// The addresses at which the heartbeat under way has still to register.
    pub(crate) to_visit: Set,
    /// The attempt or renewal under way.
    pub(crate) round: Votes,
    /// For how long its requests may be executed (A9).
    pub(crate) round_left: Ticks,
}

impl Client {
    pub(crate) fn is_eligible_anywhere(&self) -> bool {
        self.nodes.iter().any(|node| node.is_eligible)
    }
}

/// The votes of one round, and the lease that a quorum of them grants.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct Votes {
    /// Only kept while the round is under way.
    pub(crate) addresses: Set,
    /// The servers that have voted, and still have the key.
    pub(crate) keys: Set,
    pub(crate) left: Ticks,
}

/// The number of faults that may still happen, by kind.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct Faults {
    /// `FLUSHALL`: the server loses its data, and keeps its connections.
    pub(crate) lost: u8,
    /// An address leads to another server; the old one lives.
    pub(crate) moved: u8,
    /// An address leads back to its first server.
    pub(crate) led_back: u8,
    /// A restart from an image without locks and registrations.
    pub(crate) restarted: u8,
    /// A server evicts the lock and the registrations.
    pub(crate) evicted: u8,
    /// A client cannot reach an address for a while.
    pub(crate) cut: u8,
}

#[derive(Clone, Debug, Hash)]
pub(crate) struct State {
    /// The first server of an address has the number of the address.
    pub(crate) servers: Vec<DataNumber>,
    /// Sorted, so that equal states are hashed alike.
    pub(crate) registrations: Vec<Registration>,
    pub(crate) clients: [Client; 2],
    /// A lease outlives its client, and the next client in that place attaches it.
    pub(crate) leases: [Votes; 2],
    /// The addresses that each client does not reach.
    pub(crate) cut: [Set; 2],
    /// Addresses that are down for both clients.
    pub(crate) down: Set,
    /// The server behind each address.
    pub(crate) at: [u8; ADDRESSES],
    pub(crate) faults: Faults,
}

impl State {
    pub(crate) fn holds(&self, client: usize) -> bool {
        self.leases[client].left > 0
    }

    pub(crate) fn changed(&self, change: impl FnOnce(&mut State)) -> State {
        let mut next = self.clone();
        change(&mut next);
        next
    }

    pub(crate) fn end_round(&mut self, client: usize) {
        self.clients[client].round = Votes::default();
        self.clients[client].round_left = 0;
    }

    pub(crate) fn end_lease(&mut self, client: usize) {
        self.end_round(client);
        self.leases[client] = Votes::default();
    }
}
