//! Checks the rules for a Sentinel group (G) in every interleaving, and that weaker rules fail.
//!
//! Epoch 0 names server 0, epoch 1 names server 1, and epoch 2 names server 0 again. No server ever learns that it was replaced, as in a
//! partition. Any sentinel may be out of a client's reach, and a client may stop for any time between two steps. Time passes in ticks.

use stateright::{Checker, Model, Property};

use crate::protocol::set::sentinels::{Count, Master, Report};

const SENTINELS: usize = 3;
const LAST_EPOCH: u8 = 2;
/// The heartbeat period and the guard window, in ticks.
const P: u8 = 1;
const W: u8 = 2;
const EXCLUSION: &str = "one holder at a time";
const SURVIVES: &str = "a lease is renewed on another master";
const GOES_ON: &str = "a lock is granted after the last fail-over";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rules {
    Complete,
    OneSentinelIsBelieved,
    MajorityOfTheAnswers,
    FreshFromThePollsEnd,
    NoEpochInTheRecord,
    NoGuard,
    /// The complete rules, but sentinels restart from a template.
    SentinelsForget,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Server {
    /// The epoch in its record, and the record's age. `None` while it has only a replicated one.
    record: Option<(u8, u8)>,
    /// The lock's owner, and the ticks until the key expires.
    key: Option<(usize, u8)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Client {
    /// The answers of the poll in progress, and its age.
    poll: Option<([Option<u8>; SENTINELS], u8)>,
    /// The epoch that its last poll confirmed, and the ticks for which that lets votes count.
    confirmed: Option<(u8, u8)>,
    /// The ticks that its lease has left, and the epochs of its grant and of its last renewal.
    lease: Option<(u8, u8, u8)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    latest: u8,
    sentinels: [u8; SENTINELS],
    servers: [Server; 2],
    clients: [Client; 2],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Tick,
    FailOver {
        with_the_key: bool,
    },
    Learn {
        sentinel: usize,
        epoch: u8,
    },
    Forget {
        sentinel: usize,
    },
    /// Begins a poll, unless one is in progress.
    Ask {
        client: usize,
        sentinel: usize,
    },
    GiveUpPoll {
        client: usize,
    },
    Identify {
        client: usize,
    },
    Acquire {
        client: usize,
    },
    Renew {
        client: usize,
    },
}

fn server_of(epoch: u8) -> usize {
    usize::from(epoch % 2)
}

impl Rules {
    /// Returns the epoch that these answers confirm.
    fn confirmed(self, answers: &[Option<u8>; SENTINELS]) -> Option<u8> {
        let id = |sentinel: usize| sentinel.to_string().into();
        let report = |(sentinel, epoch): (usize, &Option<u8>)| {
            let others = (0..SENTINELS).filter(|other| *other != sentinel);
            let others =
                others.filter(|other| self != Rules::MajorityOfTheAnswers || answers[*other].is_some());
            Some(Report {
                id: id(sentinel),
                master: Master {
                    host: "server".into(),
                    port: server_of((*epoch)?) as u16,
                    epoch: (*epoch)?.into(),
                },
                quorum: 1,
                others: others.map(id).collect(),
            })
        };
        let count = Count::of(&Vec::from_iter(answers.iter().enumerate().filter_map(report)))?;
        (count.is_majority() || self == Rules::OneSentinelIsBelieved).then_some(count.master.epoch as u8)
    }

    /// Returns the age of the server's record, if a client with this epoch accepts the record.
    fn age(self, server: &Server, epoch: u8) -> Option<u8> {
        let (recorded, age) = server.record?;
        (recorded == epoch || self == Rules::NoEpochInTheRecord).then_some(age)
    }

    /// Returns the client's epoch, and the age of its server's record, if that server's votes count for it now.
    fn voter(self, state: &State, client: usize) -> Option<(u8, u8)> {
        let (epoch, _) = state.clients[client].confirmed.filter(|(_, fresh)| *fresh > 0)?;
        Some((epoch, self.age(&state.servers[server_of(epoch)], epoch)?))
    }
}

impl State {
    fn tick(&mut self) {
        for server in &mut self.servers {
            server.record = server.record.map(|(epoch, age)| (epoch, (age + 1).min(W + P)));
            server.key = server
                .key
                .filter(|(_, left)| *left > 1)
                .map(|(owner, left)| (owner, left - 1));
        }
        for client in &mut self.clients {
            client.poll = client.poll.map(|(answers, age)| (answers, (age + 1).min(P)));
            client.confirmed = client
                .confirmed
                .map(|(epoch, fresh)| (epoch, fresh.saturating_sub(1)));
            let lease = client.lease.filter(|(left, ..)| *left > 1);
            client.lease = lease.map(|(left, granted, renewed)| (left - 1, granted, renewed));
        }
    }

    fn leases(&self) -> impl Iterator<Item = (u8, u8, u8)> {
        self.clients.iter().filter_map(|client| client.lease)
    }
}

impl Model for Rules {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            latest: 0,
            sentinels: [0; SENTINELS],
            servers: [Some((0, W + P)), None].map(|record| Server { record, key: None }),
            clients: Default::default(),
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        steps.push(Step::Tick);
        if state.latest < LAST_EPOCH {
            steps.extend([false, true].map(|with_the_key| Step::FailOver { with_the_key }));
        }
        for sentinel in 0..SENTINELS {
            let later = state.sentinels[sentinel] + 1..=state.latest;
            steps.extend(later.map(|epoch| Step::Learn { sentinel, epoch }));
            steps.extend((*self == Rules::SentinelsForget).then_some(Step::Forget { sentinel }));
            steps.extend([0, 1].map(|client| Step::Ask { client, sentinel }));
        }
        for client in 0..2 {
            steps.extend([
                Step::GiveUpPoll { client },
                Step::Identify { client },
                Step::Acquire { client },
                Step::Renew { client },
            ]);
        }
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = state.clone();
        match step {
            Step::Tick => next.tick(),
            Step::FailOver { with_the_key } => {
                next.latest += 1;
                if with_the_key {
                    // The server was a replica, so its record is not its own (M1).
                    let key = state.servers[server_of(state.latest)].key;
                    next.servers[server_of(next.latest)] = Server { record: None, key };
                }
            }
            Step::Learn { sentinel, epoch } => next.sentinels[sentinel] = epoch,
            Step::Forget { sentinel } => next.sentinels[sentinel] = 0,
            Step::Ask { client, sentinel } => {
                let client = &mut next.clients[client];
                let (mut answers, age) = client.poll.unwrap_or_default();
                answers[sentinel].get_or_insert(state.sentinels[sentinel]);
                client.poll = Some((answers, age));
                if let Some(epoch) = self.confirmed(&answers) {
                    let age = if *self == Rules::FreshFromThePollsEnd {
                        0
                    } else {
                        age
                    };
                    (client.poll, client.confirmed) = (None, Some((epoch, P - age)));
                }
            }
            Step::GiveUpPoll { client } => next.clients[client].poll = None,
            // However long ago the poll was.
            Step::Identify { client } => {
                let (epoch, _) = state.clients[client].confirmed?;
                let server = &mut next.servers[server_of(epoch)];
                if self.age(server, epoch).is_none() {
                    server.record = Some((epoch, 0));
                }
            }
            Step::Acquire { client } => {
                let (epoch, age) = self.voter(state, client)?;
                let server = &mut next.servers[server_of(epoch)];
                let is_guarded = age < W + P && *self != Rules::NoGuard;
                if is_guarded || server.key.is_some() || state.clients[client].lease.is_some() {
                    return None;
                }
                (server.key, next.clients[client].lease) = (Some((client, W)), Some((W, epoch, epoch)));
            }
            Step::Renew { client } => {
                let (_, granted, _) = state.clients[client].lease?;
                let (epoch, _) = self.voter(state, client).filter(|(_, age)| *age >= P)?;
                let server = &mut next.servers[server_of(epoch)];
                server.key.filter(|(owner, _)| *owner == client)?;
                (server.key, next.clients[client].lease) = (Some((client, W)), Some((W, granted, epoch)));
            }
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(EXCLUSION, |_, state: &State| state.leases().count() < 2),
            Property::sometimes(SURVIVES, |_, state: &State| {
                state
                    .leases()
                    .any(|(_, granted, renewed)| server_of(granted) != server_of(renewed))
            }),
            Property::sometimes(GOES_ON, |_, state: &State| {
                state.leases().any(|(_, granted, _)| granted == LAST_EPOCH)
            }),
        ]
    }
}

#[test]
fn a_group_has_one_holder_through_two_fail_overs() {
    let checker = Rules::Complete.checker().threads(2).spawn_bfs().join();
    println!("{} states", checker.unique_state_count());
    checker.assert_properties();
    assert!(checker.unique_state_count() > 1_000_000, "the model has shrunk");
}

#[test]
fn each_weaker_rule_has_two_holders() {
    for rules in [
        Rules::OneSentinelIsBelieved,
        Rules::MajorityOfTheAnswers,
        Rules::FreshFromThePollsEnd,
        Rules::NoEpochInTheRecord,
        Rules::NoGuard,
        Rules::SentinelsForget,
    ] {
        let found = stateright::HasDiscoveries::AnyFailures;
        let checker = rules.checker().finish_when(found).spawn_bfs().join();
        let way = checker.assert_any_discovery(EXCLUSION).into_actions();
        println!("\n{rules:?}: two holders after");
        way.iter().for_each(|step| println!("  {step:?}"));
    }
}
