//! Checks the repair after an undecided renewal (E4) in every interleaving on five nodes, and that weaker rules fail.
//!
//! The holder begins with a bare majority. It may end a round at any time, so any node can be dead or slow. A repair may arrive at any
//! later time. `identity` covers the loss of data, with a holder that repairs any free node while its lease is valid.
//!
//! After a rescue (L10), the other two nodes may have the key, or set it at any later time, because the first client has not read
//! their replies. In that case, one node may also lose its key here, by a restart or an eviction.

use crate::protocol::quorum::{HoldVerdict, Tally, Vote, quorum};
use crate::search::search;

const NODES: usize = 5;
const LAST_TICK: u8 = 2;
const HOLDERS_TOKEN: u8 = 1;

const TWO_HOLDERS: &str = "two leases are valid together";
const TOKEN_FALLS: &str = "a lease follows another without a larger token";
const DENIAL_IGNORED: &str = "a broken lease is renewed, although a node has denied having its key";
const RENEWED: &str = "the lease is renewed";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Rule {
    Complete,
    RepairsOnlyAfterQuorum,
    UndecidedRoundMovesDeadline,
    ContinuesAfterDeadline,
    ForgetsDenials,
    RepairsUnreadKeysOnlyAfterQuorum,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Key {
    #[default]
    Free,
    /// With the key's last tick.
    Holder(u8),
    Rival,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Reply {
    Extended,
    Unchecked,
    Missing,
    Foreign,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Node {
    key: Key,
    counter: u8,
    is_dead: bool,
    has_had_key: bool,
    reply: Option<Reply>,
    has_repair_in_flight: bool,
    /// Whether the first client's `SET` may still arrive.
    has_set_in_flight: bool,
    /// Whether the first client may yet undo that `SET`, which L13 forbids.
    may_be_undone: bool,
    is_unchecked: bool,
    /// The first tick in which the node grants again after it has lost data (M2).
    grants_from: u8,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Rival {
    #[default]
    Absent,
    Asking,
    Holding,
    Released,
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct World {
    nodes: [Node; NODES],
    tick: u8,
    /// The lease's last tick.
    deadline: u8,
    round_began: u8,
    is_lost: bool,
    remembers_denial: bool,
    has_repaired: bool,
    was_denied_before_repairs: bool,
    rival: Rival,
    may_lose_data: bool,
}

impl World {
    fn with_bare_majority() -> World {
        let mut world = World::default();
        for node in &mut world.nodes[..quorum(NODES)] {
            (node.key, node.counter, node.has_had_key) = (Key::Holder(0), HOLDERS_TOKEN, true);
        }
        world
    }

    fn after_rescue() -> World {
        World::with_bare_majority().changed(|world| {
            for node in &mut world.nodes[quorum(NODES)..] {
                (node.has_set_in_flight, node.is_unchecked) = (true, true);
            }
        })
    }

    fn with_unread_keys() -> World {
        World::after_rescue().changed(|world| (0..NODES).for_each(|number| world.execute_set(number)))
    }

    /// Changes a node that has granted the lock in time.
    fn with_voter(&self, change: impl FnOnce(&mut Node)) -> World {
        self.changed(|world| change(world.nodes.iter_mut().find(|node| node.has_had_key).unwrap()))
    }

    /// Sorts the nodes, because they are interchangeable.
    fn changed(&self, change: impl FnOnce(&mut World)) -> World {
        let mut next = self.clone();
        change(&mut next);
        next.nodes.sort_unstable();
        next
    }

    fn is_valid(&self) -> bool {
        !self.is_lost && self.tick <= self.deadline
    }

    fn pass_tick(&mut self) {
        for node in &mut self.nodes {
            if node.key == Key::Holder(self.tick) {
                node.key = Key::Free;
            }
        }
        self.tick += 1;
    }

    fn extend(&mut self, number: usize) {
        let node = &mut self.nodes[number];
        node.reply = Some(match node.key {
            Key::Holder(_) if node.is_unchecked => Reply::Unchecked,
            Key::Holder(_) => Reply::Extended,
            Key::Free => Reply::Missing,
            Key::Rival => Reply::Foreign,
        });
        if matches!(node.key, Key::Holder(_)) {
            (node.key, node.has_had_key) = (Key::Holder(self.tick + 1), true);
        } else if node.has_had_key {
            self.remembers_denial = true;
            self.was_denied_before_repairs |= !self.has_repaired;
        }
    }

    fn execute_repair(&mut self, number: usize) {
        let node = &mut self.nodes[number];
        node.has_repair_in_flight = false;
        if node.key != Key::Rival {
            (node.key, node.is_unchecked) = (Key::Holder(self.tick + 1), false);
            node.counter = node.counter.max(HOLDERS_TOKEN);
        }
    }

    /// The counter stays, because a write that nobody has checked may have failed to raise it.
    fn execute_set(&mut self, number: usize) {
        let node = &mut self.nodes[number];
        node.has_set_in_flight = false;
        if node.key == Key::Free {
            node.key = Key::Holder(self.tick + 1);
        }
    }

    fn undo(&mut self, number: usize) {
        let node = &mut self.nodes[number];
        node.may_be_undone = false;
        if node.key != Key::Rival {
            node.key = Key::Free;
        }
    }

    /// The counter stays, because a new one starts from the clock (F5).
    fn lose_data(&mut self, number: usize) {
        self.may_lose_data = false;
        let node = &mut self.nodes[number];
        (node.key, node.grants_from) = (Key::Free, self.tick + 2);
    }

    fn end_round(&mut self, rule: Rule) {
        let mut tally = Tally::new(NODES);
        for node in &self.nodes {
            tally.record(match node.reply {
                Some(Reply::Extended) => Vote::Yes,
                Some(Reply::Unchecked | Reply::Missing | Reply::Foreign) => Vote::No,
                None => Vote::Fault,
            });
        }
        let counts = |node: &&Node| match node.reply {
            Some(Reply::Extended | Reply::Missing) => true,
            Some(Reply::Unchecked) => rule != Rule::RepairsUnreadKeysOnlyAfterQuorum,
            Some(Reply::Foreign) | None => false,
        };
        let is_confirmed = tally.hold_verdict() == HoldVerdict::Confirmed;
        let is_repairable = tally.hold_verdict() == HoldVerdict::Unclear
            && self.nodes.iter().filter(counts).count() >= quorum(NODES)
            && !self.remembers_denial
            && rule != Rule::RepairsOnlyAfterQuorum;
        self.is_lost = tally.hold_verdict() == HoldVerdict::Refused;
        if is_confirmed || (is_repairable && rule == Rule::UndecidedRoundMovesDeadline) {
            self.deadline = self.round_began + 1;
        }
        for node in &mut self.nodes {
            let lacks_key = matches!(node.reply.take(), Some(Reply::Missing | Reply::Unchecked));
            if lacks_key && (is_confirmed || is_repairable) {
                node.has_repair_in_flight = true;
                self.has_repaired = true;
            }
        }
        self.remembers_denial &= rule != Rule::ForgetsDenials;
        self.round_began = self.tick;
    }

    fn grant_to_rival(&mut self, number: usize) {
        self.nodes[number].key = Key::Rival;
        self.nodes[number].counter += 1;
        if self.rivals_counters().count() >= quorum(NODES) {
            self.rival = Rival::Holding;
        }
    }

    fn release_rival(&mut self) {
        self.rival = Rival::Released;
        for node in self.nodes.iter_mut().filter(|node| node.key == Key::Rival) {
            node.key = Key::Free;
        }
    }

    fn rivals_counters(&self) -> impl Iterator<Item = u8> {
        let granted = self.nodes.iter().filter(|node| node.key == Key::Rival);
        granted.map(|node| node.counter)
    }
}

fn check(
    first: World,
    rule: Rule,
    finding: fn(&World) -> Option<&'static str>,
) -> Result<usize, &'static str> {
    search(first, |world, next| {
        let renews = world.is_valid() || (rule == Rule::ContinuesAfterDeadline && !world.is_lost);
        next.extend((world.tick < LAST_TICK).then(|| world.changed(World::pass_tick)));
        next.extend(renews.then(|| world.changed(|next| next.end_round(rule))));
        next.extend((world.rival == Rival::Holding).then(|| world.changed(World::release_rival)));
        for (number, node) in world.nodes.iter().enumerate().filter(|(_, node)| !node.is_dead) {
            if renews && node.reply.is_none() {
                next.push(world.changed(|next| next.extend(number)));
            }
            if node.has_repair_in_flight {
                next.push(world.changed(|next| next.execute_repair(number)));
            }
            if node.has_set_in_flight {
                next.push(world.changed(|next| next.execute_set(number)));
            } else if node.may_be_undone {
                next.push(world.changed(|next| next.undo(number)));
            }
            // The guard of a later loss would outlast the run.
            if world.may_lose_data && world.tick == 0 && matches!(node.key, Key::Holder(_)) {
                next.push(world.changed(|next| next.lose_data(number)));
            }
            if world.rival == Rival::Asking && node.key == Key::Free && world.tick >= node.grants_from {
                next.push(world.changed(|next| next.grant_to_rival(number)));
            }
        }
        finding(world).map_or(Ok(()), Err)
    })
}

fn beside_rival(rule: Rule) -> Result<usize, &'static str> {
    beside_rival_from(&World::with_bare_majority(), rule)
}

fn beside_rival_from(first: &World, rule: Rule) -> Result<usize, &'static str> {
    let first = first.changed(|world| world.rival = Rival::Asking);
    check(first, rule, |world| match world.rival {
        Rival::Holding if world.is_valid() => Some(TWO_HOLDERS),
        Rival::Holding if world.rivals_counters().max() <= Some(HOLDERS_TOKEN) => Some(TOKEN_FALLS),
        Rival::Released if world.is_valid() => Some(TOKEN_FALLS),
        _ => None,
    })
}

#[test]
fn repairs_keep_one_holder_and_rising_tokens() {
    let states = beside_rival(Rule::Complete).unwrap();
    println!("{states} states");
    assert!(states > 10_000, "the model has shrunk");
}

#[test]
fn weaker_rules_for_repairs_fail() {
    assert_eq!(beside_rival(Rule::UndecidedRoundMovesDeadline), Err(TWO_HOLDERS));
    assert_eq!(beside_rival(Rule::ContinuesAfterDeadline), Err(TOKEN_FALLS));
}

#[test]
fn bare_majority_needs_the_repair_to_outlive_a_node() {
    let first = World::with_bare_majority().changed(|world| world.nodes[0].is_dead = true);
    let renewed = |world: &World| (world.deadline > 0).then_some(RENEWED);
    assert_eq!(check(first.clone(), Rule::Complete, renewed), Err(RENEWED));
    assert!(check(first, Rule::RepairsOnlyAfterQuorum, renewed).is_ok());
}

#[test]
fn break_lasts_once_a_node_has_denied_the_key() {
    let first = World::with_bare_majority().changed(|world| world.nodes[0].key = Key::Free);
    let revived =
        |world: &World| (world.deadline > 0 && world.was_denied_before_repairs).then_some(DENIAL_IGNORED);
    assert!(check(first.clone(), Rule::Complete, revived).is_ok());
    assert_eq!(check(first, Rule::ForgetsDenials, revived), Err(DENIAL_IGNORED));
}

#[test]
fn repairs_of_unread_keys_keep_one_holder_although_their_writes_are_late() {
    let states = beside_rival_from(&World::after_rescue(), Rule::Complete).unwrap();
    println!("{states} states");
    assert!(states > 10_000, "the model has shrunk");
}

#[test]
fn repairs_of_unread_keys_keep_one_holder_although_a_node_loses_its_key() {
    let first = World::with_unread_keys().changed(|world| world.may_lose_data = true);
    let states = beside_rival_from(&first, Rule::Complete).unwrap();
    println!("{states} states");
    assert!(states > 10_000, "the model has shrunk");
}

#[test]
fn a_first_client_that_undoes_its_writes_after_the_rescue_gives_two_holders() {
    let first = World::with_unread_keys().changed(|world| {
        for node in &mut world.nodes {
            node.may_be_undone = node.is_unchecked;
        }
    });
    assert_eq!(beside_rival_from(&first, Rule::Complete), Err(TWO_HOLDERS));
}

#[test]
fn rescued_lease_needs_the_repair_of_unread_keys_to_outlive_a_node() {
    let first = World::with_unread_keys().with_voter(|node| node.is_dead = true);
    let renewed = |world: &World| (world.deadline > 0).then_some(RENEWED);
    assert_eq!(check(first.clone(), Rule::Complete, renewed), Err(RENEWED));
    assert!(check(first, Rule::RepairsUnreadKeysOnlyAfterQuorum, renewed).is_ok());
}

#[test]
fn break_of_a_rescued_lease_lasts_once_a_node_has_denied_the_key() {
    // The operator's deletion has reached three nodes. On two of them, it has overtaken the first client's `SET`.
    let first = World::after_rescue().with_voter(|node| node.key = Key::Free);
    let revived =
        |world: &World| (world.deadline > 0 && world.was_denied_before_repairs).then_some(DENIAL_IGNORED);
    assert!(check(first.clone(), Rule::Complete, revived).is_ok());
    assert_eq!(check(first, Rule::ForgetsDenials, revived), Err(DENIAL_IGNORED));
}
