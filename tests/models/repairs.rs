//! Checks the repair after an undecided renewal (E4) in every interleaving on five nodes, and that weaker rules fail.
//!
//! The holder begins with a bare majority. It may end a round at any time, so any node can be dead or slow. A repair may arrive at any
//! later time. No node loses data here: `identity` covers that, with a holder that repairs any free node while its lease is valid.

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
}

impl World {
    fn with_bare_majority() -> World {
        let mut world = World::default();
        for node in &mut world.nodes[..quorum(NODES)] {
            (node.key, node.counter, node.has_had_key) = (Key::Holder(0), HOLDERS_TOKEN, true);
        }
        world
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
            Key::Holder(_) => Reply::Extended,
            Key::Free => Reply::Missing,
            Key::Rival => Reply::Foreign,
        });
        if node.reply == Some(Reply::Extended) {
            (node.key, node.has_had_key) = (Key::Holder(self.tick + 1), true);
        } else if node.has_had_key {
            self.remembers_denial = true;
            self.was_denied_before_repairs |= !self.has_repaired;
        }
    }

    fn execute_repair(&mut self, number: usize) {
        let node = &mut self.nodes[number];
        node.has_repair_in_flight = false;
        if node.key == Key::Free {
            node.key = Key::Holder(self.tick + 1);
            node.counter = node.counter.max(HOLDERS_TOKEN);
        }
    }

    fn end_round(&mut self, rule: Rule) {
        let mut tally = Tally::new(NODES);
        for node in &self.nodes {
            tally.record(match node.reply {
                Some(Reply::Extended) => Vote::Yes,
                Some(Reply::Missing | Reply::Foreign) => Vote::No,
                None => Vote::Fault,
            });
        }
        let counts = |node: &&Node| matches!(node.reply, Some(Reply::Extended | Reply::Missing));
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
            if node.reply.take() == Some(Reply::Missing) && (is_confirmed || is_repairable) {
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
            if world.rival == Rival::Asking && node.key == Key::Free {
                next.push(world.changed(|next| next.grant_to_rival(number)));
            }
        }
        finding(world).map_or(Ok(()), Err)
    })
}

fn beside_rival(rule: Rule) -> Result<usize, &'static str> {
    let first = World::with_bare_majority().changed(|world| world.rival = Rival::Asking);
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
