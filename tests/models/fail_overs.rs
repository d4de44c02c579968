//! Checks the rules for a Sentinel group and for a cluster's slot (G) in every interleaving, and that weaker rules fail.
//!
//! Epoch 0 names server 0, epoch 1 names server 1, and epoch 2 names server 0 again. No server ever learns that it was replaced, as in a
//! partition. Any sentinel may be out of a client's reach, and a client may stop for any time between two steps. Time passes in ticks.
//!
//! On a cluster, the three sentinels stand for its masters, and the first two are the servers themselves. Records have no epoch there.
//!
//! Three sentinels cannot show what a reset does to the count, so one world has five. To keep that world small, its polls are single steps,
//! and its sentinels stand in a row: they learn of the fail-over from the last one on, and are reset from the first one on.
//! There, a client also keeps the total of its last poll, which may expire at any time. It begins with a total from before the
//! sentinels were replaced.

use stateright::{Checker, Model, Property};

use crate::node::Decided;
use crate::protocol::set::poll::{Count, Master, PeerReport};

const MOST_SENTINELS: usize = 5;
/// The heartbeat period and the guard window, in ticks.
const P: u8 = 1;
const W: u8 = 2;
const EXCLUSION: &str = "one holder at a time";
const SURVIVES: &str = "a lease is renewed on another master";
const GOES_ON: &str = "a lock is granted after the last fail-over";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rules {
    Complete,
    /// The complete rules, through one fail-over.
    CompleteOnce,
    OneSentinelIsBelieved,
    MajorityOfTheAnswers,
    FreshFromThePollsEnd,
    NoEpochInTheRecord,
    NoGuard,
    /// The complete rules, but sentinels restart from a template.
    SentinelsForget,
    /// The complete rules, with five sentinels that may be reset. Their `quorum` is 3.
    FiveSentinels,
    FiveWithQuorumAsTheSize,
    FiveWithQuorumTwo,
    FiveWithLastingTotal,
    Cluster,
    ClusterOnce,
    ClusterBelievesTheOwner,
    ClusterWithoutGuard,
    /// The rules for a cluster, but the slot returns to a server before everybody knows that it had left.
    ClusterOutrunsItsGossip,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Server {
    /// The epoch in its record, and the record's age. `None` while it has only a replicated one.
    record: Option<(u8, u8)>,
    /// The lock's owner, and the ticks until the key expires.
    key: Option<(usize, u8)>,
}

/// The epoch that each sentinel has named.
type Answers = [Option<u8>; MOST_SENTINELS];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Client {
    /// The answers of the poll in progress, and its age.
    poll: Option<(Answers, u8)>,
    /// The epoch that its last poll confirmed, and the ticks for which that lets votes count.
    confirmed: Option<(u8, u8)>,
    /// The ticks that its lease has left, and the server that confirmed it last.
    lease: Option<(u8, usize)>,
    /// The number of sentinels in its last successful poll. Zero once that lower bound has expired.
    total: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    latest: u8,
    /// The epoch that each sentinel names.
    sentinels: Vec<u8>,
    /// How many sentinels were reset, and know no other.
    reset: usize,
    servers: [Server; 2],
    clients: [Client; 2],
    /// What the last step has shown, for the properties.
    event: Option<&'static str>,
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
    /// `SENTINEL RESET` on the next sentinel.
    Reset,
    /// A whole poll, which reaches the sentinels from `first` to `last`.
    Poll {
        client: usize,
        first: usize,
        last: usize,
    },
    TotalExpires {
        client: usize,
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
    fn is_cluster(self) -> bool {
        matches!(
            self,
            Rules::Cluster
                | Rules::ClusterOnce
                | Rules::ClusterBelievesTheOwner
                | Rules::ClusterWithoutGuard
                | Rules::ClusterOutrunsItsGossip
        )
    }

    fn has_five_sentinels(self) -> bool {
        matches!(
            self,
            Rules::FiveSentinels
                | Rules::FiveWithQuorumAsTheSize
                | Rules::FiveWithQuorumTwo
                | Rules::FiveWithLastingTotal
        )
    }

    fn sentinels(self) -> usize {
        if self.has_five_sentinels() {
            MOST_SENTINELS
        } else {
            3
        }
    }

    /// Returns the `quorum` setting that the count is given.
    fn quorum(self) -> usize {
        match self {
            Rules::FiveSentinels | Rules::FiveWithLastingTotal => 3,
            Rules::FiveWithQuorumTwo => 2,
            _ => 1,
        }
    }

    /// Returns the number of fail-overs. A weaker rule gets as few as it needs to fail.
    fn last_epoch(self) -> u8 {
        match self {
            Rules::Complete | Rules::NoEpochInTheRecord | Rules::Cluster | Rules::ClusterOutrunsItsGossip => {
                2
            }
            _ => 1,
        }
    }

    /// Returns the epoch that these answers confirm for a client with this `total`, and its next total. The first `reset`
    /// sentinels name no other.
    fn confirmed(self, answers: &Answers, reset: usize, total: usize) -> Option<(u8, usize)> {
        let id = |sentinel: usize| sentinel.to_string().into();
        let report = |(sentinel, epoch): (usize, &Option<u8>)| {
            let others = (0..self.sentinels()).filter(|other| *other != sentinel && sentinel >= reset);
            let others =
                others.filter(|other| self != Rules::MajorityOfTheAnswers || answers[*other].is_some());
            Some(PeerReport {
                id: id(sentinel),
                master: Master {
                    epoch: if self.is_cluster() { 0 } else { (*epoch)?.into() },
                    ..Master::at("server", server_of((*epoch)?) as u16)
                },
                quorum: self.quorum(),
                others: others.map(id).collect(),
            })
        };
        let least = if self == Rules::FiveWithQuorumAsTheSize {
            total.max(3)
        } else {
            total
        };
        let count = Count::of(
            &Vec::from_iter(answers.iter().enumerate().filter_map(report)),
            least,
        )?;
        // A cluster's clients know only the server.
        let epoch = if self.is_cluster() {
            count.master.port as u8
        } else {
            count.master.epoch as u8
        };
        let is_believed = match self {
            Rules::OneSentinelIsBelieved => true,
            Rules::ClusterBelievesTheOwner => {
                answers[server_of(epoch)].map(server_of) == Some(server_of(epoch))
            }
            _ => count.is_confirmed(),
        };
        is_believed.then_some((epoch, count.reported))
    }

    /// Returns the age of the server's record, if a client with this epoch accepts the record.
    fn age(self, server: &Server, epoch: u8) -> Option<u8> {
        let (recorded, age) = server.record?;
        (recorded == epoch || self == Rules::NoEpochInTheRecord).then_some(age)
    }

    /// Returns the client's epoch, and the age of its server's record, if that server's votes count for it now.
    fn voter(self, state: &State, client: usize) -> Option<(u8, u8)> {
        let (epoch, fresh) = state.clients[client].confirmed?;
        let decided = Decided {
            is_eligible: true,
            is_fresh: fresh > 0,
            ..Decided::default()
        };
        if !decided.counts_grant() {
            return None;
        }
        Some((epoch, self.age(&state.servers[server_of(epoch)], epoch)?))
    }
}

impl State {
    /// Returns whether a witness, or a client that is connecting, still takes the first server for the master.
    fn remembers_the_first_epoch(&self) -> bool {
        let remembers = |client: &Client| {
            client.confirmed.is_some_and(|(epoch, _)| epoch == 0)
                || client.poll.is_some_and(|(answers, _)| answers.contains(&Some(0)))
        };
        self.sentinels.contains(&0) || self.clients.iter().any(remembers)
    }

    /// Adds the steps of three sentinels, which a client asks one by one.
    fn steps_of_three(&self, rules: Rules, steps: &mut Vec<Step>) {
        for (sentinel, epoch) in self.sentinels.iter().enumerate() {
            steps.extend((epoch + 1..=self.latest).map(|epoch| Step::Learn { sentinel, epoch }));
            steps.extend((rules == Rules::SentinelsForget).then_some(Step::Forget { sentinel }));
            steps.extend([0, 1].map(|client| Step::Ask { client, sentinel }));
        }
    }

    /// Adds the steps of five sentinels. A client reaches either side of a cut in their row, or all of them.
    fn steps_of_five(&self, steps: &mut Vec<Step>) {
        let epoch = self.latest;
        if let Some(sentinel) = self.sentinels.iter().rposition(|named| *named < epoch) {
            steps.push(Step::Learn { sentinel, epoch });
        }
        if self.reset < MOST_SENTINELS {
            steps.push(Step::Reset);
        }
        for cut in 0..MOST_SENTINELS {
            for (first, last) in [(0, cut), (cut, MOST_SENTINELS - 1)] {
                steps.extend([0, 1].map(|client| Step::Poll { client, first, last }));
            }
        }
    }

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
            client.lease = lease.map(|(left, server)| (left - 1, server));
        }
    }
}

impl Model for Rules {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            latest: 0,
            sentinels: vec![0; self.sentinels()],
            reset: 0,
            servers: [Some((0, W + P)), None].map(|record| Server { record, key: None }),
            clients: [Client {
                total: if self.has_five_sentinels() {
                    2 * MOST_SENTINELS
                } else {
                    0
                },
                ..Client::default()
            }; 2],
            event: None,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        steps.push(Step::Tick);
        let returns_too_soon =
            *self == Rules::Cluster && state.latest == 1 && state.remembers_the_first_epoch();
        if state.latest < self.last_epoch() && !returns_too_soon {
            steps.extend([false, true].map(|with_the_key| Step::FailOver { with_the_key }));
        }
        if self.has_five_sentinels() {
            state.steps_of_five(steps);
            if *self != Rules::FiveWithLastingTotal {
                steps.extend([0, 1].map(|client| Step::TotalExpires { client }));
            }
        } else {
            state.steps_of_three(*self, steps);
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
        let mut next = State {
            event: None,
            ..state.clone()
        };
        match step {
            Step::Tick => next.tick(),
            Step::FailOver { with_the_key } => {
                next.latest += 1;
                if with_the_key {
                    // The server was a replica, so its record is not its own (M1).
                    let key = state.servers[server_of(state.latest)].key;
                    next.servers[server_of(next.latest)] = Server { record: None, key };
                } else if self.is_cluster() {
                    // A cluster's master gives up the keys of a slot that it loses.
                    next.servers[server_of(next.latest)] = Server {
                        record: None,
                        key: None,
                    };
                }
            }
            Step::Learn { sentinel, epoch } => next.sentinels[sentinel] = epoch,
            Step::Forget { sentinel } => next.sentinels[sentinel] = 0,
            Step::Ask { client, sentinel } => {
                let client = &mut next.clients[client];
                let (mut answers, age) = client.poll.unwrap_or_default();
                answers[sentinel].get_or_insert(state.sentinels[sentinel]);
                client.poll = Some((answers, age));
                if let Some((epoch, _)) = self.confirmed(&answers, state.reset, 0) {
                    let age = if *self == Rules::FreshFromThePollsEnd {
                        0
                    } else {
                        age
                    };
                    (client.poll, client.confirmed) = (None, Some((epoch, P - age)));
                } else if answers.iter().flatten().count() > 1 {
                    // A third answer confirms nothing that a poll of the two agreeing sentinels would not.
                    return None;
                }
            }
            Step::Reset => next.reset += 1,
            Step::Poll { client, first, last } => {
                let mut answers = Answers::default();
                for (sentinel, answer) in answers.iter_mut().enumerate() {
                    *answer = (first..=last)
                        .contains(&sentinel)
                        .then_some(state.sentinels[sentinel]);
                }
                let client = &mut next.clients[client];
                let (epoch, total) = self.confirmed(&answers, state.reset, client.total)?;
                (client.confirmed, client.total) = (Some((epoch, P)), total);
            }
            Step::TotalExpires { client } => next.clients[client].total = 0,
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
                let is_guarded = age < W + P && !matches!(self, Rules::NoGuard | Rules::ClusterWithoutGuard);
                if is_guarded || server.key.is_some() || state.clients[client].lease.is_some() {
                    return None;
                }
                (server.key, next.clients[client].lease) = (Some((client, W)), Some((W, server_of(epoch))));
                let have_all_learned = state.sentinels.iter().all(|named| *named == self.last_epoch());
                next.event = have_all_learned.then_some(GOES_ON);
            }
            Step::Renew { client } => {
                let (_, before) = state.clients[client].lease?;
                let (epoch, _) = self.voter(state, client).filter(|(_, age)| *age >= P)?;
                let server = &mut next.servers[server_of(epoch)];
                server.key.filter(|(owner, _)| *owner == client)?;
                (server.key, next.clients[client].lease) = (Some((client, W)), Some((W, server_of(epoch))));
                next.event = (before != server_of(epoch)).then_some(SURVIVES);
            }
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(EXCLUSION, |_, state: &State| {
                state.clients.iter().any(|client| client.lease.is_none())
            }),
            Property::sometimes(SURVIVES, |_, state: &State| state.event == Some(SURVIVES)),
            Property::sometimes(GOES_ON, |_, state: &State| state.event == Some(GOES_ON)),
        ]
    }
}

fn exhaust(rules: Rules) {
    let checker = rules.checker().threads(2).spawn_bfs().join();
    println!("{rules:?}: {} states", checker.unique_state_count());
    checker.assert_properties();
    let least = if rules.has_five_sentinels() { 5_000 } else { 50_000 };
    assert!(checker.unique_state_count() > least, "the model has shrunk");
}

fn refute(weaker: &[Rules]) {
    for rules in weaker {
        let found = stateright::HasDiscoveries::AnyFailures;
        let checker = rules.checker().finish_when(found).spawn_bfs().join();
        let way = checker.assert_any_discovery(EXCLUSION).into_actions();
        println!("\n{rules:?}: two holders after");
        way.iter().for_each(|step| println!("  {step:?}"));
    }
}

#[test]
fn a_group_has_one_holder_through_a_fail_over() {
    exhaust(Rules::CompleteOnce);
}

#[test]
fn five_sentinels_keep_one_holder_despite_reset() {
    exhaust(Rules::FiveSentinels);
}

#[test]
fn a_total_that_never_expires_stops_the_locks_for_good() {
    let checker = Rules::FiveWithLastingTotal.checker().spawn_bfs().join();
    assert!(checker.discovery(GOES_ON).is_none());
}

#[test]
fn a_slot_has_one_holder_through_a_move() {
    exhaust(Rules::ClusterOnce);
}

#[test]
fn each_weaker_rule_has_two_holders() {
    refute(&[
        Rules::OneSentinelIsBelieved,
        Rules::MajorityOfTheAnswers,
        Rules::FreshFromThePollsEnd,
        Rules::NoGuard,
        Rules::SentinelsForget,
        Rules::FiveWithQuorumAsTheSize,
        Rules::FiveWithQuorumTwo,
        Rules::ClusterBelievesTheOwner,
        Rules::ClusterWithoutGuard,
    ]);
}

#[test]
#[ignore = "minutes"]
fn largest_worlds_keep_one_holder_on_fail_back() {
    exhaust(Rules::Complete);
    exhaust(Rules::Cluster);
    refute(&[Rules::NoEpochInTheRecord, Rules::ClusterOutrunsItsGossip]);
}
