//! Lets the models ask the library's node state machine whether a vote counts, so that they have no copy of its rules.
//!
//! A model's state holds only what a heartbeat has decided. This file replays that decision on a real machine. A search asks millions
//! of times, so every answer is computed once.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use crate::protocol::node::eligibility::{Eligibility, VoteKind};
use crate::protocol::node::event::{ConnectionId, Event, Probed};
use crate::protocol::node::fault::ListConflict;
use crate::protocol::node::machine::NodeMachine;
use crate::protocol::node::uptime::Uptime;

const TICK: Duration = Duration::from_secs(1);
const NOW: Uptime = Uptime(TICK);

/// What the last heartbeat has decided about a node.
#[derive(Clone, Copy, Default)]
pub(crate) struct Decided {
    pub(crate) is_eligible: bool,
    pub(crate) is_fresh: bool,
    /// Another client may hold a lease on the node's previous server.
    pub(crate) is_replaced: bool,
    /// Another client may still take locks on the node's previous server.
    pub(crate) is_in_use: bool,
    pub(crate) is_in_conflict: bool,
}

/// For each `Decided::index`: whether a grant counts, and whether a renewal does.
static COUNTS: LazyLock<Vec<[bool; 2]>> = LazyLock::new(|| {
    let decisions = (0..32).map(Decided::from_index);
    decisions.map(Decided::ask_machine).collect()
});

impl Decided {
    pub(crate) fn counts_grant(self) -> bool {
        COUNTS[self.index()][0]
    }

    pub(crate) fn counts_renewal(self) -> bool {
        COUNTS[self.index()][1]
    }

    fn index(self) -> usize {
        usize::from(self.is_eligible)
            | usize::from(self.is_fresh) << 1
            | usize::from(self.is_replaced) << 2
            | usize::from(self.is_in_use) << 3
            | usize::from(self.is_in_conflict) << 4
    }

    fn from_index(index: usize) -> Decided {
        Decided {
            is_eligible: index & 1 != 0,
            is_fresh: index & 2 != 0,
            is_replaced: index & 4 != 0,
            is_in_use: index & 8 != 0,
            is_in_conflict: index & 16 != 0,
        }
    }

    fn ask_machine(self) -> [bool; 2] {
        counted_votes(&self.machine())
    }

    /// Returns a machine that is connected to incarnation 1, and has received this decision.
    fn machine(self) -> NodeMachine {
        let conflict = ListConflict {
            ours: Vec::new(),
            theirs: Vec::new(),
            user: "".into(),
            remaining: TICK,
            agreed: None,
            unshared: Default::default(),
        };
        let eligibility = Eligibility {
            is_registered: self.is_eligible,
            fresh_until: until(self.is_fresh),
            replaced_until: until(self.is_replaced),
            in_use_until: until(self.is_in_use),
            conflict: self.is_in_conflict.then(|| Arc::new(conflict)),
            ..Eligibility::pending()
        };
        let mut machine = NodeMachine::new(true, || 0);
        machine.handle(connected(1), NOW);
        machine.handle(Event::HeartbeatSucceeded(1.into(), eligibility), NOW);
        machine
    }
}

/// Returns whether the machine voids a node's earlier votes when it connects to another incarnation (M7).
pub(crate) fn new_incarnation_voids_votes() -> bool {
    static VOIDS: LazyLock<bool> = LazyLock::new(|| {
        let voting = Decided {
            is_eligible: true,
            is_fresh: true,
            ..Decided::default()
        };
        let mut machine = voting.machine();
        let epoch = machine.epoch();
        machine.handle(connected(2), NOW);
        machine.epoch() > epoch
    });
    *VOIDS
}

/// The models have no step for a connection that recovers (T11, T12), because it changes no decision.
#[test]
fn recovered_connection_counts_the_same_votes_as_one_that_stayed_in_use() {
    for decided in (0..32).map(Decided::from_index) {
        let mut machine = decided.machine();
        machine.handle(Event::ReplyOverdue, NOW);
        machine.handle(Event::Timeout, NOW + TICK);
        assert!(machine.offline_fault().is_some());
        machine.handle(Event::Recovered(probed(1)), NOW + TICK);
        assert!(machine.offline_fault().is_none());
        assert_eq!(counted_votes(&machine), decided.ask_machine());
    }
}

fn counted_votes(machine: &NodeMachine) -> [bool; 2] {
    let lease_ttl = TICK;
    let is_guarded = true;
    [
        VoteKind::Grant {
            lease_ttl,
            is_guarded,
        },
        VoteKind::Renewal {
            lease_ttl,
            is_guarded,
        },
    ]
    .map(|vote| machine.eligibility().rejects(vote, NOW).is_none())
}

/// Returns a deadline that is still ahead, or one that has just passed.
fn until(is_ahead: bool) -> Option<Uptime> {
    Some(if is_ahead { NOW + TICK } else { NOW })
}

fn connected(incarnation: u8) -> Event {
    Event::Connected(probed(incarnation))
}

fn probed(incarnation: u8) -> Probed {
    Probed {
        master: None,
        id: ConnectionId(incarnation.into()),
        incarnation: u128::from(incarnation).into(),
        warnings: Vec::new(),
    }
}
