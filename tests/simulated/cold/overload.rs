//! Calls arrive faster than nodes of a finite speed can serve them, from one client or from fifty (O1 to O8). The excess may be shed,
//! but no lease is lost, no node is blamed, and the rate returns. Times are in milliseconds.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

use fastrand::Rng;
use futures_util::future::join_all;
use quorlock::{Backoff, Redlock};
use tokio::time::sleep;

use super::admission::{EarlyForecast, flood_the_runtime};
use super::latency::Latency;
use super::plan::Plan;
use super::process::{Host, ms};
use super::world::World;
use super::{SharedLedger, Simulation};

const TTL: u64 = 30_000;
/// By then, the clients have connected, and hold their older leases.
const LOAD_BEGINS: u64 = 6_000;
/// The longest round trip between a client and a node.
const DISTANT: u64 = 70;
const CROWD: u64 = 50;
/// One seed in this many has a crowd of clients, which is costly.
const SEEDS_PER_CROWD: u64 = 4;
/// The round trip in a crowd, in which each client has the lowest limit (O6), and as many releases in flight.
const SLOWEST_REPLY: u64 = 2_000;

pub(super) const OVERLOAD: Simulation = Simulation {
    scenario,
    seeds: (4, 7),
    events: &[
        "one client",
        "crowd",
        "calls shed",
        "shed at once",
        "flooded",
        "lease kept",
    ],
    rare_events: &[],
};

#[test]
fn under_overload_the_invariants_hold() {
    OVERLOAD.run_many();
}

/// With this seed, a heartbeat is sent just before the reply to a slow batch (O6).
#[test]
fn a_quick_heartbeat_lets_no_flood_through() {
    OVERLOAD.check(16).unwrap_or_else(|failure| panic!("{failure}"));
}

/// With this seed, a limit that rises too cautiously leaves the nodes idle for a third of the time (O6).
#[test]
fn the_limit_keeps_the_nodes_busy() {
    OVERLOAD.check(56).unwrap_or_else(|failure| panic!("{failure}"));
}

#[derive(Clone, Debug)]
struct Load {
    clients: u64,
    /// How many locks a node can grant and release in a second.
    capacity: u64,
    /// How many times the capacity arrives in the spike.
    factor: u64,
    spike: Range<u64>,
    /// The calls' limit. Zero for single attempts.
    limit: u64,
    drops_leases: bool,
    /// Whether other tasks flood the runtime now and then, during the spike (O8).
    has_floods: bool,
}

impl Load {
    /// Returns the time in which calls arrive at a third of the capacity, and must all be served.
    fn calm(&self) -> Range<u64> {
        // After its limit, a call waits for one more reply (O4), and then for its own.
        let longest_call = self.limit.max(TTL / 10) + 2 * SLOWEST_REPLY;
        // The calls that arrive behind the spike's backlog take half as long again.
        let start = self.spike.end + longest_call * 3 / 2;
        start..start + 2_000
    }

    /// Returns when one client's calls arrive.
    fn arrivals(&self, rng: &mut Rng) -> Vec<u64> {
        let mut arrivals = Vec::new();
        let after_spike = self.spike.end..self.calm().end;
        for (time, rate) in [
            (self.spike.clone(), self.factor * self.capacity),
            (after_spike, self.capacity / 3),
        ] {
            let count = (time.end - time.start) * rate / 1_000 / self.clients;
            arrivals.extend((0..count).map(|_| rng.u64(time.clone())));
        }
        arrivals
    }
}

struct Call {
    arrived: u64,
    ended: u64,
    outcome: &'static str,
}

fn scenario(seed: u64, ledger: SharedLedger) {
    let _forecast = EarlyForecast::start();
    let mut rng = Rng::with_seed(seed);
    let is_crowd = seed % SEEDS_PER_CROWD == 1;
    let nodes = if is_crowd { 1 } else { [1, 3, 3][rng.usize(..3)] };
    let mut world = World::new(rng.fork(), Plan::without_faults(nodes, TTL), ledger);
    world.settle();
    let begins = world.now + LOAD_BEGINS;
    let mut load = Load {
        clients: if is_crowd { CROWD } else { 1 },
        capacity: if is_crowd { 1_000 } else { rng.u64(100..=200) },
        factor: rng.u64(2..=4),
        spike: begins
            ..begins
                + if is_crowd {
                    (5_000 * seed).min(30_000)
                } else {
                    rng.u64(8_000..=20_000)
                },
        limit: [0, 500, 3_000, 10_000][rng.usize(..if is_crowd { 3 } else { 4 })],
        drops_leases: rng.bool(),
        has_floods: seed % SEEDS_PER_CROWD == 2,
    };
    // Only a long queue is worth a forecast (O5).
    if seed % SEEDS_PER_CROWD == 3 {
        (load.factor, load.limit) = (4, 10_000);
    }
    world.note("run", format_args!("{nodes} nodes, {load:?}"));
    world.note(if is_crowd { "crowd" } else { "one client" }, "");
    for node in &mut world.nodes {
        node.slowness.micros_per_request = 1_000_000 / (2 * load.capacity);
    }
    if nodes > 1 && rng.bool() {
        world.nodes[0].down_until = u64::MAX;
        world.note("refusing", "node 0");
    }
    let calls = Rc::new(RefCell::new(Vec::new()));
    let mut has_distant_node = false;
    for _ in 0..load.clients {
        let arrivals = load.arrivals(&mut rng);
        let load = load.clone();
        let calls = calls.clone();
        let process = world.start(&world.members.clone(), async move |host, builder| {
            let builder = if load.has_floods {
                builder.max_waiting_calls(100_000)
            } else {
                builder
            };
            let redlock = builder.backoff(Backoff::default()).connect().await.unwrap();
            let ended = serve(&host, &redlock, &load, arrivals).await;
            calls.borrow_mut().extend(ended);
        });
        let round_trips = Vec::from_iter((0..nodes).map(|_| [1, 1, 10, DISTANT][rng.usize(..4)]));
        has_distant_node |= round_trips.contains(&DISTANT);
        process.routes.latencies = round_trips.into_iter().map(Latency::Constant).collect();
    }
    world.pass_until(5 * TTL, |world| world.processes.is_empty());
    assert!(world.processes.is_empty(), "a client hangs");
    check(&world, &load, has_distant_node, &calls.borrow());
}

/// Makes the calls, while it holds an older lease.
async fn serve(host: &Host, redlock: &Redlock, load: &Load, arrivals: Vec<u64>) -> Vec<Call> {
    let older = redlock.lock(format!("older {}", host.number)).await.unwrap();
    let call = async |(number, arrived): (usize, u64)| {
        sleep(ms(arrived - host.now())).await;
        if load.has_floods && load.spike.contains(&arrived) && number.is_multiple_of(500) {
            host.note("flooded", "");
            flood_the_runtime();
        }
        let request = redlock.lock(format!("order {} {number}", host.number));
        let acquired = match load.limit {
            0 => request.try_acquire().await,
            limit => request.within(ms(limit)).await,
        };
        let ended = host.now();
        let outcome = match acquired {
            Ok(_) if load.drops_leases => "released",
            Ok(lease) => lease.release().await.kind(),
            Err(error) => error.kind(),
        };
        Call {
            arrived,
            ended,
            outcome,
        }
    };
    let calls = join_all(arrivals.into_iter().enumerate().map(call)).await;
    // A lease that has missed no renewal has two thirds of its TTL, less the time of a reply.
    if older.remaining() > ms(TTL / 2) {
        host.note("lease kept", "");
    } else {
        let text = format!(
            "a lease was not renewed: client {} has {:?} left",
            host.number,
            older.remaining()
        );
        host.ledger.borrow_mut().violations.push(text);
    }
    calls
}

fn check(world: &World, load: &Load, has_distant_node: bool, calls: &[Call]) {
    let count =
        |is_counted: &dyn Fn(&Call) -> bool| calls.iter().filter(|call| is_counted(call)).count() as u64;
    let violation = |text: String| world.ledger.borrow_mut().violations.push(text);
    for second in (load.spike.start..load.calm().end).step_by(1_000) {
        let ended = calls
            .iter()
            .filter(|call| (second..second + 1_000).contains(&call.ended));
        let served = ended.clone().filter(|call| call.outcome == "released").count();
        let longest = ended.map(|call| call.ended - call.arrived).max().unwrap_or(0);
        let detail = format_args!("{served} served, after up to {longest} ms");
        world.ledger.borrow_mut().note(second, "second of load", detail);
    }
    let shed = count(&|call| call.outcome == "overloaded");
    if shed > 0 {
        world.note("calls shed", shed);
    }
    let is_shed_at_once = |call: &Call| call.outcome == "overloaded" && call.ended == call.arrived;
    if let Some(first) = calls
        .iter()
        .filter(|call| is_shed_at_once(call))
        .map(|call| call.arrived)
        .min()
    {
        world.note("shed at once", count(&is_shed_at_once));
        let unfinished = count(&|call| (call.arrived..=call.ended).contains(&first));
        // O5: a young burst waits, and so does a call for which the nodes have the time.
        if first < load.spike.start + 2_000 || 1_000 * unfinished < load.capacity * load.limit {
            violation(format!(
                "a call is shed too early: at {first}: behind {unfinished} calls"
            ));
        }
    }
    let is_wrong = |call: &Call| !matches!(call.outcome, "released" | "overloaded");
    if let Some(first) = calls.iter().find(|call| is_wrong(call)) {
        violation(format!(
            "healthy nodes are blamed: at {}: {} calls, such as {}",
            first.ended,
            count(&is_wrong),
            first.outcome
        ));
    }
    let served = count(&|call| call.outcome == "released" && load.spike.contains(&call.ended));
    let percent = 100 * 1_000 * served / load.capacity / (load.spike.end - load.spike.start);
    world.note("rate in the spike", format_args!("{percent} % of the capacity"));
    // "Limits" in docs/design/overload.md: a node that is distant and slow idles between the batches of a single client, which then uses
    // only about 70 % of the capacity. Near nodes have short gaps, and other clients fill the gaps.
    let least_percent = if has_distant_node && load.clients == 1 {
        70
    } else {
        80
    };
    if percent < least_percent {
        violation(format!(
            "the rate has fallen: at {:?}: {percent} % of the capacity",
            load.spike
        ));
    }
    let is_prompt = |call: &Call| call.outcome == "released" && call.ended < call.arrived + 1_000;
    let late = count(&|call| load.calm().contains(&call.arrived) && !is_prompt(call));
    if late > 0 {
        violation(format!(
            "the rate has not returned: at {:?}: {late} calls are late",
            load.calm()
        ));
    }
}
