//! A world: clients, their lists, the past of the servers, and the faults that may happen.

use crate::identity::library::{Data, DataNumber, Library, Members, Visit};
use crate::identity::rules::Omitted;
use crate::identity::state::{Client, Faults, KnownNode, Set, State, Ticks};
use crate::protocol::set::incarnation::Durability;

#[derive(Clone, Debug)]
pub(crate) struct World {
    pub(crate) name: &'static str,
    pub(crate) omitted: Vec<Omitted>,
    pub(crate) lists: [Set; 2],
    /// How many of the lists were in use long ago. Other servers have a record and no set record.
    pub(crate) served: usize,
    /// B writes each address in another way.
    pub(crate) is_respelt: bool,
    /// B's resolver names the first server of each address for ever.
    pub(crate) is_lied_to: bool,
    /// The addresses that each client never reaches.
    pub(crate) unreachable: [Set; 2],
    /// Addresses that are down at first, and come up for both clients at once.
    pub(crate) late: Set,
    pub(crate) faults: Faults,
    /// Addresses whose servers may fail.
    pub(crate) frail: Set,
    pub(crate) spare: Spare,
    pub(crate) durability: Durability,
    /// A heartbeat registers on one node in each step, instead of on all.
    pub(crate) has_slow_beats: bool,
    /// A round gets one vote in each step, instead of a quorum.
    pub(crate) has_slow_votes: bool,
    /// P and W.
    pub(crate) period: Ticks,
    pub(crate) window: Ticks,
    pub(crate) size: Size,
}

/// The server that an address moves to.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Spare {
    Empty,
    /// It has an old record and no set record.
    Founder,
    /// An observer has checked it long ago, under another address.
    Checked,
}

/// How long a search takes: less than a second, or up to many.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Size {
    Small,
    Larger,
}

impl World {
    pub(crate) fn omits(&self, rule: Omitted) -> bool {
        self.omitted.contains(&rule)
    }

    /// Returns W + P: the length of a guard, and of a registration.
    pub(crate) fn guard(&self) -> Ticks {
        self.window + self.period
    }

    pub(crate) fn spelling(&self, client: usize, address: usize) -> char {
        let first = if self.is_respelt && client == 1 {
            b'A'
        } else {
            b'a'
        };
        char::from(first + address as u8)
    }

    pub(crate) fn members(&self, client: usize, id: impl Fn(usize) -> Option<u8>) -> Members {
        let mut members = Members::default();
        for address in self.lists[client].iter() {
            members[address] = Some((self.spelling(client, address), id(address)));
        }
        members
    }

    pub(crate) fn start(&self, library: &mut Library<'_>) -> State {
        let count = self.lists.iter().flat_map(|list| list.iter()).max().unwrap() + 1;
        let client = Client {
            nodes: vec![KnownNode::default(); count],
            ..Client::default()
        };
        State {
            servers: (0..count).map(|address| self.image(library, address)).collect(),
            registrations: Vec::new(),
            clients: [client.clone(), client],
            leases: Default::default(),
            cut: self.unreachable,
            down: self.late,
            at: std::array::from_fn(|address| address as u8),
            faults: self.faults,
        }
    }

    /// Returns the data of an address's first server at the start.
    pub(crate) fn image(&self, library: &mut Library<'_>, address: usize) -> DataNumber {
        let founder = self.spare(library, Spare::Founder, address as u8);
        let clients = (0..self.served).filter(|client| self.lists[*client].has(address));
        clients.fold(founder, |data, client| {
            let visit = Visit {
                data,
                view: library.view(self.members(client, |address| Some(address as u8))),
                address: self.spelling(client, address),
                takes_locks: true,
                set_is_in_use: client > 0,
            };
            let joined = library.judge(visit).data;
            library.long_after(joined)
        })
    }

    pub(crate) fn spare(&self, library: &mut Library<'_>, spare: Spare, id: u8) -> DataNumber {
        let mut data = library.number(Data {
            next_id: id,
            ..Data::default()
        });
        if spare != Spare::Empty {
            data = library.meet(data).data;
        }
        if spare == Spare::Checked {
            let mut alone = Members::default();
            alone[0] = Some(('x', Some(id)));
            let visit = Visit {
                data,
                view: library.view(alone),
                address: 'x',
                takes_locks: false,
                set_is_in_use: false,
            };
            data = library.judge(visit).data;
        }
        library.long_after(data)
    }
}
