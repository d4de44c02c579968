//! No line of calls lasts beside free permits, and a busy client starves no other (B8, B13, B14). All times
//! are in milliseconds.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::pending;
use std::rc::Rc;

use fastrand::Rng;
use futures_util::stream::{FuturesUnordered, StreamExt};
use quorlock::{LockRequest, Redlock};
use tokio::time::sleep;

use super::room::{DEFAULT_TTL, NAME};
use super::run;
use crate::cold::SharedLedger;
use crate::cold::latency::Latency;
use crate::cold::plan::Plan;
use crate::cold::process::{Host, ms};
use crate::cold::world::World;

/// Enough for distant clients to connect.
const START_UP: u64 = 1_000;

#[derive(Clone, Copy, Debug)]
struct Setting {
    nodes: usize,
    round_trip: u64,
    hold: u64,
    permits: u64,
    /// Whether the calls are readers. Each client then has one writer, too, behind which its readers queue.
    has_readers: bool,
}

/// One client's calls.
#[derive(Clone, Copy, Debug)]
struct Load {
    /// The part of the permits that its steady calls need.
    percent: u64,
    /// How many further calls come at once, after one cycle.
    burst: u64,
}

#[derive(Clone, Copy)]
struct Call {
    client: usize,
    asked: u64,
    granted: Option<u64>,
}

/// What a client has got in the last third of a run.
#[derive(Debug)]
struct Service {
    calls: u64,
    grants: u64,
    /// Includes the calls that still wait.
    longest_wait: u64,
}

impl Setting {
    /// Returns for how long a call keeps its permit on the nodes.
    fn cycle(self) -> u64 {
        self.hold + self.round_trip
    }

    fn request(self, redlock: &Redlock) -> LockRequest {
        if self.has_readers {
            redlock.lock(NAME).shared()
        } else {
            redlock.semaphore(NAME, self.permits as usize)
        }
    }

    /// Returns the times of a client's calls, from the start of the run. Each is at a random point of its interval.
    fn arrivals(self, load: Load, length: u64, rng: &mut Rng) -> Vec<u64> {
        let interval_us = self.cycle() * 100_000 / (load.percent * self.permits);
        let steady = (0..length * 1_000 / interval_us)
            .map(|call| (call * interval_us + rng.u64(..interval_us)) / 1_000);
        let mut times = Vec::from_iter(steady.chain((0..load.burst).map(|_| self.cycle())));
        times.sort_unstable();
        times
    }

    /// Runs one client for each load, for this many cycles.
    fn serve(self, loads: &[Load], cycles: u64, seed: u64, ledger: SharedLedger) -> Vec<Service> {
        let plan = Plan::without_faults(self.nodes, DEFAULT_TTL);
        let mut world = World::new(Rng::with_seed(seed), plan, ledger);
        world.settle();
        world.subscriber_step = self.round_trip.div_ceil(8);
        world.note("run", format_args!("{self:?}, {loads:?}"));
        let (start, length) = (world.now + START_UP, cycles * self.cycle());
        let record = Rc::<Record>::default();
        // A tick is a millisecond, so for the shortest round trip, only the replies take time.
        let one_way = self.round_trip / 2;
        let latencies = vec![Latency::Jitter(one_way.saturating_sub(1), one_way + 1); self.nodes];
        world.nodes.iter_mut().for_each(|node| node.latency = 1);
        for (client, load) in loads.iter().enumerate() {
            let arrivals = self.arrivals(*load, length, &mut world.rng);
            let (members, record) = (world.members.clone(), record.clone());
            let process = world.spawn();
            if one_way > 0 {
                process.routes.latencies = latencies.clone();
            }
            let host = process.host.clone();
            process.set_job(async move {
                let redlock = host.builder(&members).connect().await.unwrap();
                let calls = arrivals.iter().map(async |time| {
                    sleep(ms(start + time - host.now())).await;
                    record
                        .call(client, &host, self.request(&redlock), self.hold)
                        .await;
                });
                let writer = async {
                    if self.has_readers {
                        sleep(ms(start + self.cycle() - host.now())).await;
                        record.call(client, &host, redlock.lock(NAME), self.cycle()).await;
                    }
                };
                tokio::join!(biased; FuturesUnordered::from_iter(calls).count(), writer);
                pending().await
            });
        }
        world.pass(START_UP + length);
        let (from, to) = (start + length * 2 / 3, start + length);
        Vec::from_iter((0..loads.len()).map(|client| record.service(client, from, to)))
    }
}

#[derive(Default)]
struct Record {
    calls: RefCell<Vec<Call>>,
    /// Until when each permit was held, if it has been.
    held_until: RefCell<BTreeMap<usize, u64>>,
}

impl Record {
    async fn call(&self, client: usize, host: &Host, request: LockRequest, hold: u64) {
        let index = self.calls.borrow().len();
        host.note("arrived", "");
        self.calls.borrow_mut().push(Call {
            client,
            asked: host.now(),
            granted: None,
        });
        let lease = request.forever().acquire().await.unwrap();
        host.note("granted", format_args!("{:?}", lease.permit()));
        self.calls.borrow_mut()[index].granted = Some(host.now());
        if let Some(permit) = lease.permit() {
            let earlier = self.held_until.borrow_mut().insert(permit, host.now() + hold);
            assert!(earlier <= Some(host.now()), "permit {permit} has two holders");
        }
        sleep(ms(hold)).await;
        let _ = lease.release().await;
    }

    fn service(&self, client: usize, from: u64, to: u64) -> Service {
        let calls = self.calls.borrow();
        let own = || calls.iter().filter(|call| call.client == client);
        let waited = own().filter(|call| call.granted.is_none_or(|time| time >= from));
        Service {
            calls: own().filter(|call| call.asked >= from).count() as u64,
            grants: own().filter(|call| call.granted >= Some(from)).count() as u64,
            longest_wait: waited
                .map(|call| call.granted.unwrap_or(to) - call.asked)
                .max()
                .unwrap(),
        }
    }
}

/// Returns equal loads that together need 80 % of the permits, and have a burst of this many calls.
fn steady(clients: u64, burst: u64) -> Vec<Load> {
    let load = Load {
        percent: 80 / clients,
        burst: burst / clients,
    };
    vec![load; clients as usize]
}

/// Returns loads that together need twice the permits, and a last one that needs a tenth of them.
fn overloaded_beside_light(busy: u64) -> Vec<Load> {
    let mut loads = vec![
        Load {
            percent: 200 / busy,
            burst: 0
        };
        busy as usize
    ];
    loads.push(Load {
        percent: 10,
        burst: 0,
    });
    loads
}

/// Returns distant nodes, and more permits than one attempt in each round trip could keep in use.
/// `holds` is 0 for long holds, and 1 for short ones.
fn distant(holds: u64, nodes: usize) -> Setting {
    let (hold, permits) = [(1_200, 64), (10, 16)][holds as usize];
    Setting {
        nodes,
        round_trip: 40,
        hold,
        permits,
        has_readers: false,
    }
}

fn cycles(setting: Setting) -> u64 {
    if setting.hold > 1_000 { 12 } else { 60 }
}

/// A search for a permit takes several round trips, so only a longer wait shows a line.
fn assert_no_line(setting: Setting, services: &[Service]) {
    let is_prompt = |service: &Service| service.longest_wait < 15 * setting.round_trip;
    assert!(services.iter().all(is_prompt), "{setting:?}: {services:?}");
}

#[test]
fn the_backlog_of_a_burst_ends_beside_a_steady_load() {
    // Clients, nodes and holds. Four clients with short holds on five nodes cannot quite use 80 % (B13).
    const CASES: [(u64, usize, u64); 7] = [
        (1, 1, 0),
        (1, 1, 1),
        (4, 1, 0),
        (4, 1, 1),
        (1, 5, 0),
        (1, 5, 1),
        (4, 5, 0),
    ];
    run((4, 7), |seed, ledger| {
        let (clients, nodes, holds) = CASES[seed as usize % CASES.len()];
        let setting = distant(holds, nodes);
        let loads = steady(clients, setting.permits);
        assert_no_line(setting, &setting.serve(&loads, cycles(setting), seed, ledger));
    });
}

#[test]
fn subscribed_holders_make_no_call_wait_for_a_free_permit() {
    run((1, 4), |seed, ledger| {
        let setting = distant(0, 1);
        let services = setting.serve(&steady(1, 0), 6, seed, ledger);
        assert!(services[0].longest_wait < 2 * setting.round_trip, "{services:?}");
    });
}

#[test]
fn the_readers_behind_a_writer_catch_up_beside_a_steady_load() {
    run((1, 4), |seed, ledger| {
        let setting = Setting {
            has_readers: true,
            ..distant(1, 1)
        };
        let services = setting.serve(&steady(1 + seed % 2, 0), 30, seed, ledger);
        assert!(
            services.iter().all(|it| it.longest_wait < 3 * setting.round_trip),
            "{services:?}"
        );
    });
}

#[test]
fn overloaded_clients_leave_a_light_one_its_permits() {
    run((2, 4), |seed, ledger| {
        let setting = distant(1, 1);
        let loads = overloaded_beside_light([1, 4][seed as usize % 2]);
        let services = setting.serve(&loads, cycles(setting), seed, ledger);
        let (busy, light) = services.split_at(loads.len() - 1);
        assert_no_line(setting, light);
        assert!(
            busy.iter().all(|it| (1..it.calls).contains(&it.grants)),
            "{services:?}"
        );
    });
}
