//! The runtimes of clients stall and resume at random, so that second clients rescue their leases (L10). Meanwhile
//! nodes restart, the node set changes, or an operator breaks locks. Times are in milliseconds.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::ready;

use fastrand::Rng;
use quorlock::simulation::OwnerToken;
use quorlock::{LeaseHandle, Redlock, RedlockBuilder};
use tokio::time::sleep;

use super::faults::Fault;
use super::gate::{Gate, Uninstall};
use super::latency::Latency;
use super::plan::Plan;
use super::process::{Host, address, ms};
use super::replay::assert_repeats;
use super::world::World;
use super::{SharedLedger, Simulation};

const TTL: u64 = 3_000;
/// How long after it was sent a request may be executed: the request timeout (A9).
const MAX_DELAY: u64 = TTL / 10;
const STEP: u64 = 25;
const FIRST_LIST: [usize; 3] = [0, 1, 2];
const SECOND_LIST: [usize; 3] = [2, 3, 4];

const STALLS: Simulation = Simulation {
    scenario: run,
    seeds: (8, 80),
    events: &[
        "held after a stall of a TTL",
        "stalled with an acquire's reply unread",
        "extended after a long stall",
        "ended during a stall",
        "durable restart",
        "empty restart",
        "changed",
        "broken",
        "broken during a stall",
    ],
    rare_events: &[],
};

#[test]
fn leases_outlast_stalls_of_their_runtime() {
    STALLS.run_many();
}

#[test]
fn a_run_with_stalls_repeats() {
    assert_repeats((1, 4), run);
}

#[derive(Clone, Copy, PartialEq)]
enum Trouble {
    None,
    Restarts,
    Change,
    Breaks,
}

fn length_of_stall(rng: &mut Rng) -> u64 {
    let longest = [TTL / 4, TTL, 3 * TTL][rng.usize(..3)];
    rng.u64(1..longest)
}

struct Record {
    client: usize,
    gate: Gate,
    resource: String,
    owner: OwnerToken,
    /// `None` once the owner has given the lease up.
    lease: Option<LeaseHandle>,
    ended: Option<u64>,
    /// When an operator began to break the lock.
    broken: Option<u64>,
    has_outlasted_stall: bool,
}

type Records = Rc<RefCell<Vec<Record>>>;

struct Worker {
    host: Rc<Host>,
    gate: Gate,
    rng: Rng,
    records: Records,
    trouble: Trouble,
}

impl Worker {
    async fn work(mut self, builder: RedlockBuilder, until: u64) {
        self.gate.install();
        let client = builder.ttl(ms(TTL)).connect_lazy().unwrap();
        while self.host.now() < until {
            self.hold_once(&client).await;
            sleep(ms(self.rng.u64(1..300))).await;
        }
        std::future::pending().await
    }

    async fn hold_once(&mut self, client: &Redlock) {
        let request = match self.rng.u8(..6) {
            0 => {
                if let Ok(lease) = client.lock_all(["a", "b"]).within(ms(TTL / 2)).await {
                    self.hold(lease.leases()).await;
                }
                return;
            }
            1 => client.lock("a").shared(),
            2 => client.lock("b").note("busy"),
            3 => client.lock("c").min_hold(ms(TTL / 2)),
            _ => client.lock("a"),
        };
        let Ok(lease) = request.within(ms(TTL / 2)).await else {
            return;
        };
        if lease.votes().yes() < FIRST_LIST.len() && self.rng.bool() {
            self.host.note("stalled with an acquire's reply unread", "");
            self.gate.close(self.host.now(), length_of_stall(&mut self.rng));
        }
        self.hold(&[lease.handle()]).await;
        if self.rng.bool() {
            let _ = lease.release().await;
        }
    }

    /// Keeps the leases for a while. The caller gives them up at once afterwards.
    async fn hold(&mut self, leases: &[LeaseHandle]) {
        let first = self.records.borrow().len();
        for lease in leases {
            self.host.note("granted", lease.resource());
            self.records.borrow_mut().push(Record {
                client: self.host.number,
                gate: self.gate.clone(),
                resource: lease.resource().to_owned(),
                owner: lease.owner(),
                lease: Some(lease.clone()),
                ended: None,
                broken: None,
                has_outlasted_stall: false,
            });
        }
        for _ in 0..self.rng.u8(1..=3) {
            sleep(ms(self.rng.u64(..TTL))).await;
            let is_late = self.records.borrow()[first].has_outlasted_stall;
            if self.rng.bool() && leases[0].extend().await.is_ok() && is_late {
                self.host.note("extended after a long stall", "");
            }
        }
        let now = self.host.now();
        if self.gate.closed_for(now).is_some() {
            self.host.note("ended during a stall", "");
        }
        for record in &mut self.records.borrow_mut()[first..][..leases.len()] {
            let is_held = record.lease.take().unwrap().is_held();
            record.ended = Some(now);
            self.host
                .note(if is_held { "released" } else { "lost" }, &record.resource);
            if !is_held && self.trouble == Trouble::None {
                let violation = format!("client {} has lost a lease by {now}", record.client);
                self.host.ledger.borrow_mut().violations.push(violation);
            }
        }
    }
}

struct Run {
    world: World,
    records: Records,
    /// When each node last lost its data.
    emptied: [Option<u64>; 5],
}

fn run(seed: u64, ledger: SharedLedger) {
    let _uninstall = Uninstall;
    let trouble = [Trouble::Restarts, Trouble::Change, Trouble::Breaks, Trouble::None][seed as usize % 4];
    let mut world = World::new(Rng::with_seed(seed), Plan::without_faults(3, TTL), ledger);
    world.settle();
    let mut run = Run {
        world,
        records: Records::default(),
        emptied: [None; 5],
    };
    let (began, until) = (run.world.now, run.world.now + 10 * TTL);
    let gates = [false, true, true].map(|is_blocked_too| run.start_worker(trouble, is_blocked_too, until));
    // Afterwards the last leases and stalls end, and their keys expire.
    while run.world.now < until + 10 * TTL {
        let now = run.world.now;
        for gate in &gates {
            gate.open_if_due(now);
            if now < until && run.world.one_in(100) {
                gate.close(now, length_of_stall(&mut run.world.rng));
            }
        }
        let is_due = now < until && run.world.one_in(120);
        match trouble {
            Trouble::Change if now == began + 3 * TTL => run.change(),
            Trouble::Change | Trouble::Restarts if is_due => run.restart(trouble),
            Trouble::Breaks if is_due => run.break_lock(),
            _ => {}
        }
        run.world.pass(STEP);
        if let Err(violation) = run.check() {
            let violation = format!("at {}: {violation}", run.world.now);
            return run.world.ledger.borrow_mut().violations.push(violation);
        }
    }
    assert!(run.records.borrow().iter().all(|it| it.ended.is_some()));
    run.world.note("run", "");
}

impl Run {
    /// Unless it `is_blocked_too`, the leases' owner acts during a stall, as another thread does.
    fn start_worker(&mut self, trouble: Trouble, is_blocked_too: bool, until: u64) -> Gate {
        let (gate, rng, records) = (Gate::default(), self.world.rng.fork(), self.records.clone());
        let latencies = [0; 5].map(|_| Latency::Constant(self.world.rng.u64(..12)));
        let own = gate.clone();
        let process = self.world.start(&FIRST_LIST, async move |host, builder| {
            let worker = Worker {
                host,
                gate: own.clone(),
                rng,
                records,
                trouble,
            };
            let mut work = pin!(worker.work(builder, until));
            poll_fn(|cx| {
                if is_blocked_too {
                    ready!(own.poll(cx));
                }
                work.as_mut().poll(cx)
            })
            .await
        });
        process.routes.latencies = latencies.into();
        gate
    }

    /// A change of the set needs nodes that keep their data (N, "Limits").
    fn restart(&mut self, trouble: Trouble) {
        let node = self.world.rng.usize(..3);
        if trouble == Trouble::Restarts && self.world.one_in(3) {
            self.emptied[node] = Some(self.world.now);
            self.world.inflict(Fault::Empty, node);
        } else {
            self.world.inflict(Fault::Restart, node);
        }
    }

    fn change(&mut self) {
        self.world.start(&FIRST_LIST, async |host, builder| {
            Gate::default().install();
            let mut proposer = builder.proposer().unwrap();
            if let Ok(plan) = proposer.plan(SECOND_LIST.map(address)).await
                && proposer.carry_out(&plan).await.is_ok()
            {
                host.note("changed", "");
            }
        });
    }

    fn break_lock(&mut self) {
        let mut records = self.records.borrow_mut();
        let held = Vec::from_iter(records.iter_mut().filter(|it| it.ended.is_none()));
        let Some(record) = self.world.rng.choice(held) else {
            return;
        };
        record.broken.get_or_insert(self.world.now);
        let (resource, owner, gate) = (record.resource.clone(), record.owner, record.gate.clone());
        self.world.start(&FIRST_LIST, async move |host, builder| {
            Gate::default().install();
            let client = builder.connect().await.unwrap();
            client.break_lock(&resource, owner).await.unwrap();
            let is_stalled = gate.closed_for(host.now()).is_some();
            host.note(
                if is_stalled {
                    "broken during a stall"
                } else {
                    "broken"
                },
                resource,
            );
        });
    }

    fn check(&mut self) -> Result<(), String> {
        let (now, world) = (self.world.now, &mut self.world);
        let nodes = world.nodes[..5].iter_mut();
        let keys = Vec::from_iter(nodes.map(|node| node.server.lock_owners(node.clock.read(now))));
        let mut valid: Vec<(String, bool)> = Vec::new();
        for record in self.records.borrow_mut().iter_mut() {
            let key = (format!("quorlock:{}", record.resource), record.owner);
            let has_key = |node: usize| keys[node].contains(&key);
            let lease_name = format!("the lease of client {} on {}", record.client, record.resource);
            if let Some(ended) = record.ended {
                if now > ended + TTL + MAX_DELAY && (0..5).any(has_key) {
                    return Err(format!("{lease_name} ended at {ended}, and has a key"));
                }
                let (_, sent) = world.ledger.borrow().last_sent[&record.owner];
                if sent > ended {
                    return Err(format!(
                        "{lease_name} ended at {ended}, and was renewed at {sent}"
                    ));
                }
            }
            let process = &world.processes[world.find(record.client).unwrap()];
            let Some(lease) = record.lease.as_ref().filter(|it| process.inside(|| it.is_held())) else {
                continue;
            };
            let stalled = record.gate.closed_for(now).unwrap_or(0);
            if stalled > TTL && !std::mem::replace(&mut record.has_outlasted_stall, true) {
                world.note("held after a stall of a TTL", &lease_name);
            }
            // The restart guard stands in for the keys that a node has lost (M2).
            let is_guarded = |node: usize| self.emptied[node].is_some_and(|at| now <= at + TTL);
            let counts = |node: &&usize| has_key(**node) || is_guarded(**node);
            let has_quorum = |list: &[usize; 3]| list.iter().filter(counts).count() >= 2;
            // The holder of a broken lock finds out by its deadline at the latest.
            if record.broken.is_some_and(|at| now <= at + TTL + MAX_DELAY) {
                continue;
            }
            if !has_quorum(&FIRST_LIST) && !has_quorum(&SECOND_LIST) {
                return Err(format!("{lease_name} is valid without its keys"));
            }
            let excludes = |(resource, is_shared): &(String, bool)| {
                *resource == record.resource && !(*is_shared && lease.is_shared())
            };
            if valid.iter().any(excludes) {
                return Err(format!("two holders: {lease_name}"));
            }
            valid.push((record.resource.clone(), lease.is_shared()));
        }
        Ok(())
    }
}
