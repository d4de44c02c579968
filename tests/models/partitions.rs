//! Checks that no two numbers of partitions are confirmed (G8), in every interleaving, and that weaker rules fail.
//!
//! Two clients with different numbers read and store them on three home slots. Any slot may be out of a client's reach, and a
//! client may give up at any time and begin again. No slot loses its data: after that, the restart guard keeps the promise (M2).

use stateright::{Checker, Model, Property};

use crate::protocol::set::partitions::{PartitionCheck, judge};

const SLOTS: usize = 3;
const AGREEMENT: &str = "one number is confirmed";
const REFUSED: &str = "a client is confirmed, and another is refused";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rules {
    Complete,
    OneSlotIsBelieved,
    /// `SET` without `NX`.
    Overwrites,
    /// A client does not read what the slot has after its `SET NX`.
    TrustsItsOwnWrite,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct State {
    stored: [Option<usize>; SLOTS],
    /// A client's index is its number of partitions.
    clients: [Client; 2],
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Client {
    answers: [Option<Option<usize>>; SLOTS],
    is_storing: bool,
    was_confirmed: bool,
    was_refused: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Ask { client: usize, slot: usize },
    Conclude { client: usize },
}

impl Model for Rules {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        for (client, own) in state.clients.iter().enumerate() {
            let unasked = (0..SLOTS).filter(|slot| own.answers[*slot].is_none());
            steps.extend(unasked.map(|slot| Step::Ask { client, slot }));
            steps.push(Step::Conclude { client });
        }
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = state.clone();
        match step {
            Step::Ask { client, slot } => {
                let (own, stored) = (&mut next.clients[client], &mut next.stored[slot]);
                if own.is_storing && (stored.is_none() || *self == Rules::Overwrites) {
                    *stored = Some(client);
                }
                let is_trusting = own.is_storing && *self == Rules::TrustsItsOwnWrite;
                own.answers[slot] = Some(if is_trusting { Some(client) } else { *stored });
            }
            Step::Conclude { client } => {
                let own = &mut next.clients[client];
                let answers = Vec::from_iter(std::mem::take(&mut own.answers).into_iter().flatten());
                let slots = if *self == Rules::OneSlotIsBelieved {
                    1
                } else {
                    SLOTS
                };
                let verdict = judge(client, &answers, slots);
                own.was_confirmed |= verdict == PartitionCheck::Confirmed;
                own.was_refused = matches!(verdict, PartitionCheck::Other(_));
                own.is_storing = own.was_confirmed || verdict == PartitionCheck::Open;
            }
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(AGREEMENT, |_, state: &State| {
                state.clients.iter().filter(|client| client.was_confirmed).count() <= 1
            }),
            Property::sometimes(REFUSED, |_, state: &State| {
                state.clients[0].was_confirmed && state.clients[1].was_refused
            }),
        ]
    }
}

#[test]
fn only_one_partition_count_is_confirmed() {
    let checker = Rules::Complete.checker().spawn_bfs().join();
    println!("{} states", checker.unique_state_count());
    checker.assert_properties();
    assert!(checker.unique_state_count() > 2_000, "the model has shrunk");
}

#[test]
fn weaker_rules_confirm_two_partition_counts() {
    for rules in [
        Rules::OneSlotIsBelieved,
        Rules::Overwrites,
        Rules::TrustsItsOwnWrite,
    ] {
        let found = stateright::HasDiscoveries::AnyFailures;
        let checker = rules.checker().finish_when(found).spawn_bfs().join();
        println!(
            "{rules:?}: {:?}",
            checker.assert_any_discovery(AGREEMENT).into_actions()
        );
    }
}
