//! Checks the proof that a fail-over has lost nothing (G10 to G13) in every interleaving, and that each of its conditions is needed.
//!
//! Three servers replicate as Redis does, at any pace. Any server may be named the master at any time, and the others follow when they
//! please. So a planned fail-over is just one order of these steps. Polls are single steps, because `fail_overs` checks them. Each client
//! acquires once, and keeps its connection until it polls again. A server that has evicted the key grants nothing afterwards (M2).

use stateright::{Checker, HasDiscoveries, Model, Property};

use crate::protocol::set::incarnation::{Durability, Process, Record};
use crate::protocol::set::succession::{MasterRecord, Replication, Role};

/// The heartbeat period and the guard window, in ticks.
const P: u8 = 1;
const W: u8 = 2;
const EXCLUSION: &str = "one holder at a time";
const NO_GUARD: &str = "a new master grants a lock without a guard";

/// The condition that a world leaves out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Omitted {
    Nothing,
    SameProcess,
    SameHistory,
    StoredReplicationId,
    NextEpoch,
    ReadOnly,
    NoEviction,
    MarkReplicated,
    ProcessInRequests,
    DelayForClock,
}

#[derive(Clone, Copy, Debug)]
struct World {
    omitted: Omitted,
    servers: usize,
    fail_overs: u8,
    /// Whether replicas may be writable, masters may evict, and the second server's clock is a tick ahead.
    has_hazards: bool,
}

/// The keys of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Data {
    incarnation: u8,
    /// The ticks since the incarnation began.
    age: u8,
    /// The server and the epoch that the incarnation record names.
    process: (usize, u8),
    /// The ticks since the record was marked as unproven.
    unproven: Option<u8>,
    /// By how many ticks grants are delayed.
    delay: u8,
    /// The master record: an incarnation, a server and its replication ID.
    master: (u8, usize, u8),
    /// The ticks until the lock's key expires, and the server whose clock has set that time.
    key: Option<(u8, usize)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Server {
    /// The server that it replicates, and whether it accepts writes meanwhile.
    follows: Option<(usize, bool)>,
    id: u8,
    continues: Option<(u8, u8)>,
    offset: u8,
    has_evicted: bool,
    data: Data,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Client {
    /// The server and the incarnation whose votes count, until the next tick.
    Idle(Option<(usize, u8)>),
    /// The ticks until the grant counts, and until the lease ends.
    Granted(u8, u8),
    Done,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    /// The master that the discovery peers name, and its epoch.
    named: (usize, u8),
    servers: Vec<Server>,
    clients: [Client; 2],
    /// A proof that its client has not stored yet: the record's process, and the delay.
    proof: Option<((usize, u8), u8)>,
    has_skipped_guard: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Tick,
    /// Promotes a replica, or reinstates a master that never stepped down.
    Name(usize),
    Follow {
        server: usize,
        is_writable: bool,
    },
    Replicate(usize),
    Evict,
    /// Marks the record of the named master, or begins a new incarnation there.
    Identify,
    Prove {
        old: usize,
    },
    StoreProof,
    Heartbeat(usize),
    Acquire(usize),
}

fn name(number: impl ToString) -> std::sync::Arc<str> {
    number.to_string().into()
}

impl Server {
    fn write(&mut self, change: impl FnOnce(&mut Data)) {
        change(&mut self.data);
        // The writes of a writable replica are not part of any history.
        self.offset += u8::from(self.follows.is_none());
    }

    fn replication(&self, number: usize) -> Replication {
        Replication {
            run_id: name(number),
            role: match self.follows {
                None => Role::Master,
                Some((_, false)) => Role::ReadOnlyReplica,
                Some((_, true)) => Role::WritableReplica,
            },
            id: name(self.id),
            continues: self.continues.map(|(id, offset)| (name(id), offset.into())),
            offset: self.offset.into(),
            has_evicted: self.has_evicted,
        }
    }

    /// `PSYNC`: continues if the master has all of this server's history, and otherwise copies everything.
    fn follow(&mut self, master: &Server) {
        if matches!(master.continues, Some((id, end)) if id == self.id && self.offset <= end) {
            self.continues = Some((self.id, self.offset));
        } else {
            (self.continues, self.offset, self.data) = (None, master.offset, master.data);
        }
        self.id = master.id;
    }
}

impl World {
    fn lead(&self, server: usize) -> u8 {
        u8::from(self.has_hazards && server == 1)
    }

    fn master_record(&self, server: &Server) -> MasterRecord {
        let (incarnation, process, id) = server.data.master;
        // Without the stored ID, a client can only trust whatever the new master continues.
        let id = match server.continues {
            Some((continued, _)) if self.omitted == Omitted::StoredReplicationId => continued,
            _ => id,
        };
        MasterRecord {
            incarnation: u128::from(incarnation).into(),
            run_id: name(process),
            replication_id: name(id),
            cluster_epoch: None,
        }
    }

    fn identify(&self, state: &mut State) -> Option<()> {
        let named @ (number, epoch) = state.named;
        let server = &mut state.servers[number];
        let data = server.data;
        if data.process == named {
            // The time for a proof may run out at any moment. The guard then counts from the marking.
            let age = data.unproven?;
            server.write(|data| {
                (data.incarnation, data.age, data.unproven, data.delay) = (epoch, age, None, 0)
            });
            return Some(());
        }
        let process = |number, epoch: u8, former_master| Process {
            run_id: name(number),
            former_master,
            epoch: (self.omitted != Omitted::NextEpoch).then_some(epoch.into()),
        };
        let old = process(data.process.0, data.process.1, None);
        let mut record = Record::new(
            u128::from(data.incarnation).into(),
            0,
            old.clone(),
            Durability::Partial,
        );
        if data.unproven.is_some() {
            record = record.unproven(&old, Durability::Partial, 0);
        }
        let mut new = process(number, epoch, server.continues.map(|(id, _)| name(id)));
        // The epoch would hide that the replication ID is needed. On a cluster, it has gaps (Limits).
        if self.omitted == Omitted::StoredReplicationId {
            new.epoch = old.epoch.map(|epoch| epoch + 1);
        }
        if self.master_record(server).is_succeeded_by(&new, &record) {
            server.write(|data| (data.process, data.unproven) = (named, Some(0)));
        } else {
            server.write(|data| {
                (
                    data.process,
                    data.incarnation,
                    data.age,
                    data.unproven,
                    data.delay,
                ) = (named, epoch, 0, None, 0);
            });
        }
        Some(())
    }

    fn prove(&self, state: &State, old: usize) -> Option<u8> {
        let number = state.named.0;
        let server = &state.servers[number];
        server
            .data
            .unproven
            .filter(|_| server.data.process == state.named)?;
        let master = self.master_record(server);
        let (mut seen, new) = (state.servers[old].replication(old), server.replication(number));
        match self.omitted {
            Omitted::SameProcess => seen.run_id = master.run_id.clone(),
            Omitted::SameHistory => (seen.id, seen.continues) = (new.id.clone(), new.continues.clone()),
            Omitted::ReadOnly if seen.role == Role::WritableReplica => seen.role = Role::ReadOnlyReplica,
            Omitted::NoEviction => seen.has_evicted = false,
            Omitted::MarkReplicated => seen.offset = new.offset,
            _ => {}
        }
        master.prove(&seen, &new).ok()?;
        let lead = self.lead(number).saturating_sub(self.lead(old));
        Some(
            server.data.delay
                + if self.omitted == Omitted::DelayForClock {
                    0
                } else {
                    lead
                },
        )
    }

    fn acquire(&self, state: &mut State, client: usize) -> Option<()> {
        let Client::Idle(Some((number, incarnation))) = state.clients[client] else {
            return None;
        };
        let server = &mut state.servers[number];
        let data = server.data;
        let names_process = data.process.0 == number && data.unproven.is_none();
        let is_held = data
            .key
            .is_some_and(|(left, setter)| left + self.lead(setter) > self.lead(number));
        let is_refused = matches!(server.follows, Some((_, false)))
            || data.incarnation != incarnation
            || !names_process && self.omitted != Omitted::ProcessInRequests
            || data.age < W + P
            || server.has_evicted;
        if is_refused || is_held {
            return None;
        }
        server.write(|data| data.key = Some((W, number)));
        state.clients[client] = Client::Granted(data.delay, W);
        state.has_skipped_guard |= number != 0 && incarnation == 0;
        Some(())
    }
}

impl State {
    /// Assumes a documented limit, which no proof affects: such a server is not writable again within a heartbeat period.
    fn lose_keys_as_replica(&mut self, server: usize) {
        for client in &mut self.clients {
            if matches!(client, Client::Idle(Some((connected, _))) if *connected == server) {
                *client = Client::Idle(None);
            }
        }
    }

    fn tick(&mut self) {
        let older = |age: u8| (age + 1).min(W + P);
        for Server { data, .. } in &mut self.servers {
            (data.age, data.unproven) = (older(data.age), data.unproven.map(older));
            data.key = data
                .key
                .filter(|(left, _)| *left > 1)
                .map(|(left, setter)| (left - 1, setter));
        }
        for client in &mut self.clients {
            *client = match *client {
                Client::Idle(_) => Client::Idle(None),
                Client::Granted(delay, left) if left > 1 => {
                    Client::Granted(delay.saturating_sub(1), left - 1)
                }
                Client::Granted(..) | Client::Done => Client::Done,
            };
        }
    }
}

impl Model for World {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let data = Data {
            incarnation: 0,
            age: W + P,
            process: (0, 0),
            unproven: None,
            delay: 0,
            master: (0, 0, 0),
            key: None,
        };
        let server = |number| Server {
            follows: (number > 0).then_some((0, false)),
            id: 0,
            continues: None,
            offset: 0,
            has_evicted: false,
            data,
        };
        vec![State {
            named: (0, 0),
            servers: (0..self.servers).map(server).collect(),
            clients: [Client::Idle(None); 2],
            proof: None,
            has_skipped_guard: false,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        steps.extend([Step::Tick, Step::Identify, Step::StoreProof]);
        steps.extend(self.has_hazards.then_some(Step::Evict));
        for server in (0..self.servers).filter(|server| *server != state.named.0) {
            steps.extend((state.named.1 < self.fail_overs).then_some(Step::Name(server)));
            steps.extend([Step::Replicate(server), Step::Prove { old: server }]);
            let follow = |is_writable| Step::Follow { server, is_writable };
            steps.push(follow(false));
            steps.extend(self.has_hazards.then_some(follow(true)));
        }
        steps.extend(
            [0, 1]
                .into_iter()
                .flat_map(|client| [Step::Heartbeat(client), Step::Acquire(client)]),
        );
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut next = state.clone();
        let master = state.servers[state.named.0];
        match step {
            Step::Tick => next.tick(),
            Step::Name(number) => {
                next.named = (number, state.named.1 + 1);
                let server = &mut next.servers[number];
                if server.follows.take().is_some() {
                    (server.continues, server.id) = (Some((server.id, server.offset)), next.named.1);
                }
            }
            Step::Follow {
                server: number,
                is_writable,
            } => {
                let server = &mut next.servers[number];
                if server.follows.is_some() && server.id == master.id {
                    return None;
                }
                server.follow(&master);
                server.follows = Some((state.named.0, is_writable));
                if server.continues.is_none() {
                    next.lose_keys_as_replica(number);
                }
            }
            Step::Replicate(number) => {
                let server = &mut next.servers[number];
                let source =
                    Some(state.servers[server.follows?.0]).filter(|source| source.id == server.id)?;
                let own_key = server
                    .data
                    .key
                    .filter(|_| matches!(server.follows, Some((_, true))));
                (server.offset, server.data) = (source.offset, source.data);
                server.data.key = source.data.key.or(own_key);
                if source.has_evicted {
                    next.lose_keys_as_replica(number);
                }
            }
            Step::Evict => {
                master.data.key?;
                let server = &mut next.servers[state.named.0];
                server.write(|data| data.key = None);
                server.has_evicted = true;
            }
            Step::Identify => self.identify(&mut next)?,
            Step::Prove { old } => next.proof = Some((state.named, self.prove(state, old)?)),
            Step::StoreProof => {
                let (process, delay) = next.proof.take()?;
                let server = &mut next.servers[process.0];
                if server.follows.is_none()
                    && server.data.process == process
                    && server.data.unproven.is_some()
                {
                    server.write(|data| (data.unproven, data.delay) = (None, delay));
                }
            }
            Step::Heartbeat(client) => {
                let data = master.data;
                let is_usable = data.process == state.named && data.unproven.is_none();
                if !is_usable || !matches!(state.clients[client], Client::Idle(_)) {
                    return None;
                }
                next.clients[client] = Client::Idle(Some((state.named.0, data.incarnation)));
                let record = (data.incarnation, state.named.0, master.id);
                if data.master != record {
                    next.servers[state.named.0].write(|data| data.master = record);
                }
            }
            Step::Acquire(client) => self.acquire(&mut next, client)?,
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(EXCLUSION, |_, state: &State| {
                !state
                    .clients
                    .iter()
                    .all(|client| matches!(client, Client::Granted(0, _)))
            }),
            Property::sometimes(NO_GUARD, |_, state: &State| state.has_skipped_guard),
        ]
    }
}

fn world(omitted: Omitted, servers: usize, fail_overs: u8, has_hazards: bool) -> World {
    World {
        omitted,
        servers,
        fail_overs,
        has_hazards,
    }
}

fn exhaust(world: World) {
    let checker = world.checker().threads(2).spawn_bfs().join();
    println!("{world:?}: {} states", checker.unique_state_count());
    checker.assert_properties();
    assert!(checker.unique_state_count() > 5_000, "the model has shrunk");
}

fn refute(world: World) {
    let checker = world
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    let way = checker.assert_any_discovery(EXCLUSION).into_actions();
    println!("\nwithout {:?}: two holders after", world.omitted);
    way.iter().for_each(|step| println!("  {step:?}"));
}

#[test]
fn a_proof_keeps_one_holder() {
    exhaust(world(Omitted::Nothing, 2, 2, true));
    exhaust(world(Omitted::Nothing, 3, 1, true));
}

#[test]
fn each_condition_is_needed() {
    refute(world(Omitted::SameProcess, 3, 1, false));
    refute(world(Omitted::SameHistory, 2, 1, false));
    refute(world(Omitted::StoredReplicationId, 3, 2, false));
    refute(world(Omitted::ReadOnly, 2, 1, true));
    refute(world(Omitted::NoEviction, 2, 1, true));
    refute(world(Omitted::MarkReplicated, 2, 2, false));
    refute(world(Omitted::ProcessInRequests, 2, 2, false));
    refute(world(Omitted::DelayForClock, 2, 1, true));
}

#[test]
#[ignore = "minutes"]
fn largest_worlds_need_the_epoch() {
    exhaust(world(Omitted::Nothing, 3, 2, false));
    refute(world(Omitted::NextEpoch, 3, 3, false));
}
