//! A client connects while its servers are in a state that a failover or a setup passes through (R1). Times
//! are in milliseconds.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use common::cluster::partition_of;
use common::log::Log;
use fastrand::Rng;
use quorlock::{ConnectError, RedlockBuilder};

use super::cluster::name_in;
use super::discovery::{SENTINELS, SERVICE, add_sentinels};
use super::plan::Plan;
use super::process::{address, ms};
use super::world::World;
use super::{SharedLedger, Simulation, sentinel};

const WINDOW: u64 = 30_000;
const CONNECT_TIMEOUT: u64 = 5_000;
const MINUTE: u64 = 60_000;
/// The time that a client may need to notice a change, and to connect.
const DELAY: u64 = 1_500;
const MASTER: usize = 0;
/// The log target of the warning that a state has lasted for a minute.
const LASTING: &str = "quorlock::misconfigured";

#[derive(Clone, Copy)]
enum PassingState {
    Replica,
    UnknownGroup,
    UncreatedCluster { partitions: usize },
}

impl PassingState {
    /// Returns a world whose servers are in this state.
    fn world(self, rng: Rng, ledger: SharedLedger) -> World {
        let mut world = World::new(rng, Plan::without_faults(1, WINDOW), ledger);
        match self {
            PassingState::Replica => {}
            PassingState::UnknownGroup => add_sentinels(&mut world),
            PassingState::UncreatedCluster { .. } => world.nodes[MASTER].server.shard = Some(MASTER),
        }
        self.set(&mut world, true);
        world
    }

    fn set(self, world: &mut World, holds: bool) {
        match self {
            PassingState::Replica => world.nodes[MASTER].server.is_replica = holds,
            PassingState::UnknownGroup => {
                for node in SENTINELS {
                    let sentinel = world.nodes[node].server.sentinel.as_mut().unwrap();
                    sentinel.master = (!holds).then_some(MASTER);
                }
            }
            PassingState::UncreatedCluster { .. } => world.nodes[MASTER].server.shards = usize::from(!holds),
        }
        world.nodes[MASTER].server.write_info();
    }

    fn url(self) -> String {
        match self {
            PassingState::Replica => format!("redis://{}", address(MASTER)),
            PassingState::UnknownGroup => sentinel::url(SERVICE),
            PassingState::UncreatedCluster { partitions } => {
                format!("redis-cluster://{}?partitions={partitions}", address(MASTER))
            }
        }
    }

    /// Returns what the error says about this state.
    fn words(self) -> &'static str {
        match self {
            PassingState::Replica => "it is a replica",
            PassingState::UnknownGroup => "no master called \"group\"",
            PassingState::UncreatedCluster { .. } => "belongs to no cluster",
        }
    }
}

/// The result of `connect`, and the time at which it has returned.
type Outcome = Rc<RefCell<Option<(Result<(), ConnectError>, u64)>>>;

fn start_connecting(
    world: &mut World,
    nodes: &[usize],
    configure: impl FnOnce(RedlockBuilder) -> RedlockBuilder + 'static,
) -> Outcome {
    let outcome = Outcome::default();
    let kept = outcome.clone();
    world.start(nodes, move |host, builder| async move {
        let connected = configure(builder).connect().await.map(drop);
        kept.replace(Some((connected, host.now())));
    });
    outcome
}

fn finish(world: &mut World, outcome: &Outcome) -> (Result<(), ConnectError>, u64) {
    world.pass_until(5 * MINUTE, |_| outcome.borrow().is_some());
    outcome.take().expect("connect has not returned")
}

/// The servers may be down at first. The state then ends either well before the caller's limit, or never.
fn run(seed: u64, ledger: SharedLedger) {
    let (log, _guard) = Log::start();
    let mut rng = Rng::with_seed(seed);
    let partitions = rng.usize(1..=2);
    let state = match seed % 3 {
        0 => PassingState::Replica,
        1 => PassingState::UnknownGroup,
        _ => PassingState::UncreatedCluster { partitions },
    };
    let (within, longest_outage) = match seed / 3 % 3 {
        0 => (Duration::ZERO, 1_000),
        1 => (ms(rng.u64(20_000..90_000)), 10_000),
        _ => (Duration::MAX, 20_000),
    };
    let outage = if rng.bool() { rng.u64(..longest_outage) } else { 0 };
    // Without a limit of the caller's, the minute begins when the client finds the state.
    let limit =
        u64::try_from(within.as_millis()).map_or(outage + MINUTE, |within| within.max(CONNECT_TIMEOUT));
    let end = (seed / 9)
        .is_multiple_of(2)
        .then(|| rng.u64(outage + DELAY..limit - DELAY));

    let mut world = state.world(rng, ledger);
    for node in &mut world.nodes {
        node.down_until = outage;
    }
    let outcome = start_connecting(&mut world, &[], move |builder| {
        builder.urls([state.url()]).connect_within(within)
    });
    if let Some(end) = end {
        world.pass(end);
        state.set(&mut world, false);
    }
    let (connected, at) = finish(&mut world, &outcome);

    let due = end.unwrap_or(limit);
    assert!(
        (due..due + DELAY).contains(&at),
        "{connected:?} at {at}, not at {due}"
    );
    match (end, connected) {
        (Some(_), Ok(())) => world.note("connected after the state", ""),
        (None, Err(error @ ConnectError::Misconfigured(_))) if error.to_string().contains(state.words()) => {
            world.note("refused at the limit", error);
        }
        (_, connected) => panic!("{connected:?}"),
    }
    assert_eq!(log.lines("WARN", "a failover or a setup is under way"), 1);
    // A caller without a limit gets the error instead.
    if due < outage + MINUTE - DELAY || within == Duration::MAX {
        assert_eq!(log.lines("WARN", LASTING), 0);
    } else if due > outage + MINUTE + DELAY {
        assert_eq!(log.lines("WARN", LASTING), 1);
    }
}

#[test]
fn a_state_that_lasts_for_a_minute_is_named_once_and_the_wait_goes_on() {
    for (state, connect_timeout) in [
        (PassingState::Replica, CONNECT_TIMEOUT),
        (PassingState::Replica, 10 * MINUTE),
        (PassingState::UnknownGroup, CONNECT_TIMEOUT),
        (PassingState::UncreatedCluster { partitions: 2 }, CONNECT_TIMEOUT),
    ] {
        let (log, _guard) = Log::start();
        let mut world = state.world(Rng::with_seed(0), Rc::default());
        let outcome = start_connecting(&mut world, &[], move |builder| {
            let builder = builder.urls([state.url()]).connect_timeout(ms(connect_timeout));
            builder.connect_within(ms(60 * MINUTE))
        });
        let warnings = || {
            let text = log.text();
            Vec::from_iter(
                text.lines()
                    .filter(|line| line.contains(LASTING))
                    .map(str::to_owned),
            )
        };
        world.pass(MINUTE - DELAY);
        assert_eq!(warnings(), [""; 0]);
        world.pass(2 * DELAY);
        let named = warnings();
        assert!(
            matches!(&named[..], [line] if line.contains(state.words())),
            "{named:?}"
        );
        world.pass(2 * MINUTE);
        state.set(&mut world, false);
        finish(&mut world, &outcome).0.unwrap();
        assert_eq!(warnings(), named);
    }
}

#[test]
fn an_outage_after_a_passing_state_is_not_called_a_misconfiguration() {
    let (log, _guard) = Log::start();
    let mut world = PassingState::Replica.world(Rng::with_seed(0), Rc::default());
    let outcome = start_connecting(&mut world, &[MASTER], |builder| {
        builder.connect_within(ms(60 * MINUTE))
    });
    world.pass(CONNECT_TIMEOUT);
    world.nodes[MASTER].down_until = 3 * MINUTE;
    PassingState::Replica.set(&mut world, false);
    let (connected, at) = finish(&mut world, &outcome);
    assert!(connected.is_ok() && at >= 3 * MINUTE, "{connected:?} at {at}");
    assert_eq!(log.lines("WARN", LASTING), 0);
}

#[test]
fn connect_waits_for_a_passing_state_as_long_as_its_caller_would() {
    let simulation = Simulation {
        scenario: run,
        // 18 seeds combine each state with each kind of limit, and with each outcome.
        seeds: (18, 72),
        events: &["connected after the state", "refused at the limit"],
        rare_events: &[],
    };
    simulation.run_many();
}

/// The sentinels have named that server, so its address is no mistake, and a slow failover is an outage.
#[test]
fn a_caller_without_a_limit_outlasts_minutes_in_which_the_sentinels_name_a_replica() {
    let mut world = PassingState::Replica.world(Rng::with_seed(0), Rc::default());
    add_sentinels(&mut world);
    let outcome = start_connecting(&mut world, &[], |builder| {
        builder
            .urls([sentinel::url(SERVICE)])
            .connect_within(Duration::MAX)
    });
    world.pass(2 * MINUTE);
    PassingState::Replica.set(&mut world, false);
    finish(&mut world, &outcome).0.unwrap();
}

#[test]
fn a_server_that_is_listed_twice_is_refused_at_once_beside_a_passing_state() {
    let mut world = PassingState::Replica.world(Rng::with_seed(0), Rc::default());
    world.network.leads_to.insert(2, 1);
    let outcome = start_connecting(&mut world, &[MASTER, 1, 2], |builder| {
        builder.connect_within(ms(MINUTE))
    });
    let (connected, at) = finish(&mut world, &outcome);
    let error = connected.unwrap_err().to_string();
    assert!(error.contains("the same server") && at < DELAY, "{error} at {at}");
}

#[test]
fn a_passing_state_delays_no_client_that_has_a_quorum() {
    let mut world = PassingState::Replica.world(Rng::with_seed(0), Rc::default());
    let outcome = start_connecting(&mut world, &[MASTER, 1, 2], |builder| {
        builder.connect_within(ms(MINUTE))
    });
    let (connected, at) = finish(&mut world, &outcome);
    assert!(connected.is_ok() && at < CONNECT_TIMEOUT, "{connected:?} at {at}");
}

/// The client connects to that partition inside the call, whose caller has not asked to wait.
#[test]
fn a_passing_state_delays_no_first_call_to_a_further_partition() {
    let state = PassingState::UncreatedCluster { partitions: 2 };
    let mut world = state.world(Rng::with_seed(0), Rc::default());
    state.set(&mut world, false);
    let took = Rc::new(RefCell::new(None));
    let kept = took.clone();
    world.start(&[], move |host, builder| async move {
        let builder = builder
            .urls([state.url()])
            .for_resources(["job"])
            .connect_within(ms(MINUTE));
        let redlock = builder.connect().await.unwrap();
        tokio::time::sleep(ms(2 * CONNECT_TIMEOUT)).await;
        let (elsewhere, started) = (name_in("job", 1 - partition_of("job", 2), 2), host.now());
        redlock.lock(elsewhere).try_acquire().await.unwrap_err();
        kept.replace(Some(host.now() - started));
    });
    world.pass(CONNECT_TIMEOUT);
    state.set(&mut world, true);
    world.pass(WINDOW);
    assert!(took.take().is_some_and(|took| took < DELAY));
}
