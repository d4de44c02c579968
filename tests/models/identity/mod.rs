//! Checks the rules of incarnations (M) exhaustively in small worlds, and that weaker rules fail.
//!
//! `rules.rs` has the rules that can be left out, `worlds.rs` the worlds; `lock.rs`, `heartbeat.rs` and `events.rs` have the
//! steps. `library.rs` asks the library's own decisions. `search.rs` tries all interleavings.
//!
//! In every world, a client may end at any time, leave its lease behind, and begin anew without any knowledge. The model has none
//! of the hints by which a running client notices that data went back.

mod events;
mod heartbeat;
mod library;
mod lock;
mod rules;
mod search;
mod state;
mod step;
mod world;
mod worlds;

use search::{Outcome, Search};
use std::fmt::Write;
use std::time::Instant;
use world::{Size, World};

const LIMIT: usize = 20_000_000;

/// Checks the worlds of one size.
fn check(worlds: Vec<World>, size: Size, check: fn(&World) -> Result<(), String>) {
    let chosen: Vec<&World> = worlds.iter().filter(|world| world.size == size).collect();
    assert!(!chosen.is_empty());
    let failures: Vec<String> = chosen
        .into_iter()
        .filter_map(|world| check(world).err())
        .collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn the_rules_never_give_two_holders() {
    check(worlds::safe(), Size::Small, exhaust);
}

#[test]
#[ignore = "larger worlds: make trial NAME=models"]
fn the_rules_never_give_two_holders_in_larger_worlds() {
    check(worlds::safe(), Size::Larger, exhaust);
}

#[test]
fn weaker_rules_give_two_holders() {
    check(worlds::weaker(), Size::Small, refute);
}

#[test]
fn the_known_limits_give_two_holders() {
    check(worlds::uncovered(), Size::Small, refute);
}

/// Searches all states: two clients must never hold the lock.
fn exhaust(world: &World) -> Result<(), String> {
    let started = Instant::now();
    match Search::new(world).run(LIMIT) {
        Outcome::NeverTwoHolders { states } => {
            println!(
                "{:64} {states:>9} states {:>6.1?}  never two holders",
                world.name,
                started.elapsed()
            );
            Ok(())
        }
        Outcome::TooLarge { states } => Err(format!("{}: more than {states} states", world.name)),
        two => Err(table(world, &two)),
    }
}

/// Finds a shortest way to two holders.
fn refute(world: &World) -> Result<(), String> {
    let outcome = Search::new(world).run(LIMIT);
    match outcome {
        Outcome::TwoHolders { .. } => {
            println!("{}", table(world, &outcome));
            Ok(())
        }
        _ => Err(format!("{}: there is no way to two holders", world.name)),
    }
}

fn table(world: &World, outcome: &Outcome) -> String {
    let mut table = format!("{:64}", world.name);
    let Outcome::TwoHolders { states, trace } = outcome else {
        return table;
    };
    let _ = writeln!(table, "{states:>10} states, two holders:");
    for (step, state) in trace {
        let holder = |(client, name)| state.holds(client).then_some(name);
        let holders: String = (0..2).zip('A'..).filter_map(holder).collect();
        let _ = writeln!(table, "    {:64} {holders}", step.to_string());
    }
    table
}
