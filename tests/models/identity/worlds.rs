//! The worlds, and the expected results.
//!
//! Addresses and their first servers count from 0. With three nodes, 3 is the first server that an address moves to.

use crate::identity::rules::Omitted;
use crate::identity::state::{Faults, Set};
use crate::identity::world::{Size, Spare, World};
use crate::protocol::set::incarnation::Durability;

const SMALL: &[usize] = &[0, 1, 2];
const LARGE: &[usize] = &[0, 1, 2, 3, 4];

/// Two clients with their lists. The first list was in use long ago.
fn lists(name: &'static str, first: &[usize], second: &[usize]) -> World {
    World {
        name,
        omitted: Vec::new(),
        lists: [Set::of(first), Set::of(second)],
        served: 1,
        is_respelt: false,
        is_lied_to: false,
        unreachable: [Set::EMPTY; 2],
        late: Set::EMPTY,
        faults: Faults::default(),
        frail: Set::of(&[0]),
        spare: Spare::Empty,
        durability: Durability::Full,
        has_slow_beats: false,
        has_slow_votes: false,
        period: 1,
        window: 1,
        size: Size::Small,
    }
}

fn same(name: &'static str) -> World {
    lists(name, SMALL, SMALL)
}

/// A does not reach node 2, and B not node 1, so only address 0 is shared.
fn apart(name: &'static str) -> World {
    same(name).unreachable(&[2], &[1])
}

/// Address 0 moves, but not for B.
fn lied(name: &'static str) -> World {
    same(name)
        .moved(Spare::Empty)
        .with(|world| world.is_lied_to = true)
}

fn mixed(name: &'static str) -> World {
    lists(name, SMALL, &[2, 3, 4])
}

/// Three nodes beside five. Node 2 is down for both clients at first, and B never reaches nodes 0 and 1.
fn late(name: &'static str) -> World {
    let world = lists(name, SMALL, LARGE).unreachable(&[], &[0, 1]);
    world.with(|world| world.late = Set::of(&[2]))
}

impl World {
    fn with(mut self, change: impl FnOnce(&mut World)) -> World {
        change(&mut self);
        self
    }

    fn without(self, omitted: Omitted) -> World {
        self.with(|world| world.omitted.push(omitted))
    }

    fn frail(self, addresses: &[usize]) -> World {
        self.with(|world| world.frail = Set::of(addresses))
    }

    fn lost(self) -> World {
        self.with(|world| world.faults.lost += 1)
    }

    fn moved(self, spare: Spare) -> World {
        self.with(|world| (world.faults.moved, world.spare) = (world.faults.moved + 1, spare))
    }

    fn led_back(self) -> World {
        self.moved(Spare::Empty).with(|world| world.faults.led_back += 1)
    }

    fn restarted(self) -> World {
        self.with(|world| world.faults.restarted += 1)
    }

    fn evicted(self) -> World {
        self.with(|world| world.faults.evicted += 1)
    }

    fn cut(self) -> World {
        self.with(|world| world.faults.cut += 1)
    }

    fn served(self, lists: usize) -> World {
        self.with(|world| world.served = lists)
    }

    fn unreachable(self, first: &[usize], second: &[usize]) -> World {
        self.with(|world| world.unreachable = [Set::of(first), Set::of(second)])
    }

    fn respelt(self) -> World {
        self.with(|world| world.is_respelt = true)
    }

    fn slow_beats(self) -> World {
        self.with(|world| world.has_slow_beats = true)
    }

    fn slow_votes(self) -> World {
        self.with(|world| world.has_slow_votes = true)
    }

    /// With two ticks in P, a heartbeat may be fresh when a guard or a registration ends.
    fn finer(self) -> World {
        self.with(|world| (world.period, world.window) = (2, 2))
    }

    fn larger(self) -> World {
        self.with(|world| world.size = Size::Larger)
    }
}

/// Worlds in which the rules never let two clients hold the lock.
pub(crate) fn safe() -> Vec<World> {
    [one_list(), one_address(), two_lists()].concat()
}

/// Nodes lose data, and addresses move. The guard needs no shared node.
fn one_list() -> Vec<World> {
    let volatile = |world: &mut World| world.durability = Durability::Partial;
    let slow = |name| same(name).slow_votes().finer();
    vec![
        slow("emptied").lost(),
        same("restarted during an attempt").restarted().slow_votes(),
        same("evicted during an attempt").evicted().slow_votes(),
        slow("emptied, apart").lost().unreachable(&[2], &[1]),
        slow("emptied, rounds outlast their look")
            .lost()
            .without(Omitted::RoundsEnd),
        slow("restarted without persistence").restarted().with(volatile),
        same("restarted").restarted().finer(),
        apart("restarted, apart").restarted().finer(),
        same("evicted").evicted().finer(),
        apart("evicted twice and restarted, apart")
            .evicted()
            .evicted()
            .restarted(),
        same("emptied and restarted").lost().restarted(),
        slow("moved").moved(Spare::Empty),
        apart("moved, apart").moved(Spare::Empty).slow_votes(),
        apart("moved to a checked server, apart")
            .moved(Spare::Checked)
            .finer(),
        apart("moved to a checked server, apart, other spelling")
            .moved(Spare::Checked)
            .respelt(),
        apart("moved to a founder, apart").moved(Spare::Founder).finer(),
        same("moved to a founder, among founders")
            .moved(Spare::Founder)
            .served(0),
        same("moved, a client cut: its view drops an id")
            .moved(Spare::Checked)
            .cut(),
        slow("moved, apart, slow votes")
            .moved(Spare::Checked)
            .unreachable(&[2], &[1])
            .larger(),
        slow("moved, rounds outlast their look")
            .moved(Spare::Empty)
            .without(Omitted::RoundsEnd)
            .larger(),
        apart("founders, emptied and restarted, apart")
            .served(0)
            .lost()
            .restarted()
            .larger(),
        same("two emptied")
            .frail(&[0, 1])
            .lost()
            .lost()
            .slow_votes()
            .larger(),
        same("two moved")
            .frail(&[0, 1])
            .moved(Spare::Checked)
            .moved(Spare::Checked)
            .larger(),
        same("emptied, slow looks").lost().slow_beats().larger(),
    ]
}

/// Two servers are in use behind one address. The clients meet on another node.
fn one_address() -> Vec<World> {
    vec![
        same("moved and led back").led_back().slow_votes(),
        lied("B is lied to").slow_votes().finer(),
        lied("B is lied to, other spelling").respelt(),
        lied("B is lied to, a client cut: its view drops an id").cut(),
        same("moved and led back, finer").led_back().finer().larger(),
        same("moved and led back, a client cut").led_back().cut().larger(),
        same("moved and led back, other spelling")
            .led_back()
            .respelt()
            .served(2)
            .larger(),
        lied("B is lied to, a client cut, finer").cut().finer().larger(),
        lied("B is lied to, any node restarted")
            .frail(SMALL)
            .restarted()
            .larger(),
        lied("B is lied to, any node evicts")
            .frail(SMALL)
            .evicted()
            .larger(),
        lied("B is lied to, two moved")
            .frail(&[0, 1])
            .moved(Spare::Empty)
            .larger(),
        lied("B is lied to, slow looks").slow_beats().larger(),
    ]
}

/// A new list waits without registering, if one of its nodes has served the other list.
fn two_lists() -> Vec<World> {
    vec![
        mixed("{0,1,2} beside a new {2,3,4}").finer(),
        mixed("{0,1,2} beside {2,3,4}, all founders").served(0),
        lists("{0,1,2} beside {0,..,4}, both known", SMALL, LARGE)
            .served(2)
            .finer(),
        lists("{0,..,4} beside a new {0,..,3,5}", LARGE, &[0, 1, 2, 3, 5]),
        late("{0,1,2} beside a new {0,..,4}, node 2 late"),
        mixed("{0,1,2} beside {2,3,4}, both known, slow looks")
            .served(2)
            .slow_beats()
            .larger(),
    ]
}

/// Worlds with weaker rules: two clients hold the lock.
pub(crate) fn weaker() -> Vec<World> {
    let moved = |name| apart(name).moved(Spare::Empty);
    vec![
        apart("M1 in grants").lost().without(Omitted::IdInGrants),
        same("M1 in renewals")
            .lost()
            .slow_votes()
            .without(Omitted::IdInRenewals),
        same("M2, repairs after a restart")
            .restarted()
            .slow_votes()
            .without(Omitted::RepairsWait),
        same("M2, repairs after an eviction")
            .evicted()
            .slow_votes()
            .without(Omitted::RepairsWait),
        apart("M2").lost().without(Omitted::Guard),
        moved("M2, the guard's P").without(Omitted::GuardForOldUsers),
        moved("M2, the first P for renewals").without(Omitted::FirstPart),
        apart("M2, a restart").restarted().without(Omitted::Restart),
        apart("M2, joining")
            .moved(Spare::Checked)
            .without(Omitted::Joining),
        late("M2, a new list").without(Omitted::Joining),
        apart("M2, an eviction").evicted().without(Omitted::EvictionGuard),
        apart("M2, the count in grants")
            .evicted()
            .without(Omitted::EvictionCount),
        moved("M3").without(Omitted::BeatsEnd),
        mixed("M4, conflicts").without(Omitted::Conflict),
        lied("M4, disputes").without(Omitted::Dispute),
        lied("M4, disputes in renewals").without(Omitted::DisputeInRenewals),
        mixed("M4, a detached lease stays registered").without(Omitted::RegistrationStays),
        late("M5").without(Omitted::HoldersRegister),
        mixed("M6, registering first")
            .served(2)
            .slow_beats()
            .without(Omitted::Eligibility),
        same("M6, the old view stays")
            .led_back()
            .without(Omitted::OldViewStays),
        same("M7, in rounds that outlast their look")
            .lost()
            .slow_votes()
            .without(Omitted::RoundsEnd)
            .without(Omitted::StaleVotes),
        apart("M8, a set in use has no founders")
            .moved(Spare::Founder)
            .without(Omitted::InUse),
    ]
}

/// Known limits of the rules: two clients hold the lock.
pub(crate) fn uncovered() -> Vec<World> {
    vec![
        // The clients do not meet.
        lied("B is lied to, apart").unreachable(&[2], &[1]),
        apart("moved and led back, apart").led_back(),
        lists("{0,1,2} beside {0,..,4}, apart", SMALL, LARGE).unreachable(&[2], &[0, 1]),
        // The only shared node lacks the first registration.
        late("{0,1,2} beside {0,..,4}, both known, node 2 late").served(2),
        late("{0,1,2} beside a new {0,..,4}, node 2 late, finer").finer(),
        mixed("{0,1,2} beside a new {2,3,4}, node 2 emptied")
            .frail(&[2])
            .lost(),
        // The first heartbeat on the new server reaches no node that is in use.
        apart("moved to a founder, among founders, apart")
            .moved(Spare::Founder)
            .served(0),
        apart("moved to a founder, another node emptied, apart")
            .moved(Spare::Founder)
            .frail(&[0, 1])
            .lost(),
    ]
}
