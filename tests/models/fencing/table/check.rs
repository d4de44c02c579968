//! The properties, and the runs of the checker.

use std::time::Instant;

use stateright::{Checker, HasDiscoveries, Model, Path, Property};

use super::state::{Stage, State};
use super::world::{Step, World};
use crate::fencing::check::{DIFFER, ORDERED};

const RAISES: &str = "an attempt needs a raise";
const ALL: &str = "all attempts win";

impl<const A: usize> Model for World<A> {
    type State = State<A>;
    type Action = Step;

    fn init_states(&self) -> Vec<State<A>> {
        self.starts()
    }

    fn actions(&self, state: &State<A>, actions: &mut Vec<Step>) {
        self.steps(state, actions);
    }

    fn next_state(&self, state: &State<A>, step: Step) -> Option<State<A>> {
        Some(self.after(state, step))
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(DIFFER, |_, state: &State<A>| {
                let mut tokens = state.won().enumerate();
                tokens.all(|(place, token)| state.won().take(place).all(|other| other != token))
            }),
            Property::always(ORDERED, |_, state: &State<A>| {
                let mut stages = state.attempts.iter().map(|attempt| attempt.stage);
                !stages.any(|stage| matches!(stage, Stage::Won { ordered: false, .. }))
            }),
            Property::sometimes(RAISES, |_, state: &State<A>| {
                state.attempts.iter().any(|attempt| attempt.aim() > 0)
            }),
            Property::sometimes(ALL, |_, state: &State<A>| state.won().count() == A),
        ]
    }
}

/// Checks the promises in every state. There must be `at_least` so many states: a smaller model would prove less.
pub(super) fn exhaust<const A: usize>(world: World<A>, promises: &[&'static str], at_least: usize) {
    println!("\n{world:?}");
    let started = Instant::now();
    // The search goes on while a property has no discovery, so a promise that holds makes it visit every state.
    let checker = world.checker().threads(2).spawn_bfs().join();
    let states = checker.unique_state_count();
    println!(
        "  {states} states, {} steps, {:.1?}",
        checker.state_count(),
        started.elapsed()
    );
    for promise in promises {
        if let Some(path) = checker.discovery(promise) {
            panic!("violated: {promise}\n{}", describe(path));
        }
    }
    for event in [RAISES, ALL] {
        assert!(checker.discovery(event).is_some(), "never found: {event}");
    }
    assert!(states >= at_least, "the model has shrunk");
}

/// Finds a shortest run that breaks the promise.
pub(super) fn refute<const A: usize>(world: World<A>, promise: &'static str) {
    println!("\n{:?} breaks the promise: {promise}", world.rules);
    let until = HasDiscoveries::AnyOf([promise].into());
    let checker = world.checker().finish_when(until).spawn_bfs().join();
    println!(
        "{}",
        describe(checker.discovery(promise).expect("there is no such run"))
    );
}

/// Returns a line for each step, with the nodes as `cell/counter key` before it, and then the attempts.
fn describe<const A: usize>(path: Path<State<A>, Step>) -> String {
    let mut lines = Vec::new();
    for (state, step) in path.into_vec() {
        let nodes = state.sites.map(|site| match site.node.key {
            Some(key) => format!("{}/{key}", site.node.cell),
            None => format!("{}/-", site.node.cell),
        });
        match step {
            Some(step) => lines.push(format!("  {}  {step:?}", nodes.join(" "))),
            None => lines.extend(state.attempts.iter().map(|attempt| {
                format!(
                    "  {:?} proposed {}: {:?}",
                    attempt.client, attempt.time, attempt.stage
                )
            })),
        }
    }
    lines.join("\n")
}
