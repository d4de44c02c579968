//! Checks the rules for changing the set of nodes (N) in every interleaving of small worlds, and that weaker rules fail.
//!
//! `rules.rs` has the protocol, `world.rs` the properties. Quorums, promises, adoption and installation are the library's own
//! (`library.rs`). The model omits mechanisms that only forbid steps, because these cannot break safety:
//!
//! * A lost message, a crash and lost data are steps that are never taken. A new incarnation is another node.
//! * Each client makes one round, under any view that was ever decided. A lease rests on its last round alone, so this round also
//!   stands for a renewal. Keys of earlier or lost rounds could only keep the other client out. Some worlds start with the
//!   unequal counters that lost rounds leave.
//! * There is no clock. A node's wait is over once every round has ended that began before the wait.

mod library;
mod rules;
mod state;
mod view;
mod world;

use std::fmt::Write;

use stateright::{Checker, HasDiscoveries, Model};

use rules::Rule;
use state::State;
use view::NODES;
use world::{AGREEMENT, ONE_HOLDER, TOKENS_RISE, World};

const THREE: &[usize] = &[0, 1, 2];
const REPLACED: &[usize] = &[1, 2, 3];
const FOUR: &[usize] = &[0, 1, 2, 3];
const FIVE: &[usize] = &[0, 1, 2, 3, 4];
const MOVED: &[usize] = &[3, 4, 5];

/// Searches all states of the world.
fn holds(world: World) {
    let checked = world.checker().spawn_bfs().join();
    println!("{} states", checked.unique_state_count());
    checked.assert_properties();
}

/// Finds a shortest way to a state without the property, and draws it.
fn breaks(property: &'static str, world: World) {
    let search = world
        .checker()
        .finish_when(HasDiscoveries::AnyOf([property].into()));
    let path = search
        .spawn_bfs()
        .join()
        .assert_any_discovery(property)
        .into_vec();
    println!(
        "\n{:<58}each node's view, key and counter",
        format!("not \"{property}\":")
    );
    for ((_, step), (after, _)) in path.iter().zip(&path[1..]) {
        println!("  {:<56}{}", step.unwrap().to_string(), drawn(after));
    }
}

fn drawn(state: &State) -> String {
    let mut row = String::new();
    for number in (0..NODES).filter(|node| state.decided.iter().any(|view| view.includes(*node))) {
        let holder = state
            .clients
            .iter()
            .zip('A'..)
            .find(|(client, _)| client.keys.contains(number));
        let (node, key) = (state.nodes[number], holder.map_or('.', |(_, name)| name));
        write!(
            row,
            "{number}:[v{} {key} {}]  ",
            node.stored.view.version, node.counter
        )
        .unwrap();
    }
    row
}

fn replacing() -> World {
    World::changing(&[THREE, REPLACED])
}

fn competing() -> World {
    replacing().with_competitor(FOUR).without_clients()
}

fn moving_twice() -> World {
    World::changing(&[&[0], &[1], &[2]])
}

#[test]
fn three_nodes_become_four() {
    holds(World::changing(&[THREE, FOUR]));
}

#[test]
fn a_node_is_replaced() {
    holds(replacing().with_counter_ahead(0));
}

#[test]
#[ignore = "large: make trial NAME=models"]
fn a_node_is_replaced_with_other_counters() {
    holds(replacing());
    holds(replacing().with_counter_ahead(1));
    holds(replacing().with_counter_ahead(3));
}

#[test]
fn a_single_node_moves_twice() {
    holds(moving_twice());
}

#[test]
fn two_proposers_agree_and_third_finishes() {
    holds(competing());
}

#[test]
fn two_proposers_compete_while_clients_lock() {
    holds(World::changing(&[&[0, 1], &[2]]).with_competitor(&[3]));
}

#[test]
#[ignore = "large: make trial NAME=models"]
fn three_nodes_become_five() {
    holds(World::changing(&[THREE, FIVE]));
}

#[test]
#[ignore = "large: make trial NAME=models"]
fn four_nodes_become_one() {
    holds(World::changing(&[FOUR, &[0]]));
}

#[test]
#[ignore = "large: make trial NAME=models"]
fn all_nodes_move() {
    holds(World::changing(&[THREE, MOVED]));
}

#[test]
fn nodes_must_refuse_older_views() {
    breaks(ONE_HOLDER, replacing().without(Rule::VersionCheck));
    breaks(ONE_HOLDER, moving_twice().without(Rule::VersionCheckInTarget));
}

#[test]
fn a_joint_view_needs_both_quorums() {
    breaks(ONE_HOLDER, replacing().without(Rule::QuorumOfMembers));
    breaks(ONE_HOLDER, replacing().without(Rule::QuorumOfTarget));
}

#[test]
fn the_old_quorum_must_be_asked() {
    breaks(ONE_HOLDER, replacing().without(Rule::MembersDecide));
}

#[test]
fn proposers_need_both_phases_of_a_ballot() {
    breaks(AGREEMENT, competing().without(Rule::Promises));
    breaks(AGREEMENT, competing().without(Rule::Adoption));
}

#[test]
fn each_node_of_a_quorum_must_wait() {
    breaks(ONE_HOLDER, replacing().without(Rule::Wait));
    breaks(ONE_HOLDER, replacing().without(Rule::WaitOfEach));
}

#[test]
fn tokens_must_be_carried() {
    breaks(TOKENS_RISE, replacing().without(Rule::Floor));
    for rule in [Rule::VersionCheckInRaise, Rule::CertificationOfTarget] {
        breaks(TOKENS_RISE, replacing().with_counter_ahead(0).without(rule));
    }
}
