//! A holder whose TTL exceeds the guard window meets one fault, while a rival waits for the lock (E11). Times are in
//! milliseconds.
//!
//! No two leases may be valid together, and a confirmed release must leave no quorum of keys. Unless the nodes lose
//! data or change, the keys must keep the rival out until the holder releases them, or their whole TTL is over.

use std::cell::Cell;
use std::rc::Rc;

use fastrand::Rng;
use quorlock::simulation::OwnerToken;
use quorlock::{LockRequest, Redlock, RedlockBuilder, ReleaseOutcome};
use tokio::time::sleep;

use super::faults::Fault;
use super::gate::{Gate, Uninstall};
use super::jobs::{JOB, give_up, work_under};
use super::latency::Latency;
use super::plan::Plan;
use super::process::{Host, ms};
use super::world::World;
use super::{SharedLedger, Simulation};
use crate::node_model::Resp;

const WINDOW: u64 = 3_000;
const ONE_WAY: u64 = 4;

const LONG_KEYS: Simulation = Simulation {
    scenario: run,
    seeds: (24, 144),
    events: &[
        "excluded during a cut",
        "excluded after a crash",
        "released after a loss",
        "drained after an uncertain release",
        "lease ended by a data loss",
        "kept through a change",
        "lost in a change",
        "kept through a stall",
        "handover",
    ],
    rare_events: &[],
};

#[test]
fn long_keys_exclude_through_any_fault_until_their_release() {
    LONG_KEYS.run_many();
}

/// What the world and the holder tell each other.
#[derive(Default)]
struct Signals {
    owner: Cell<Option<OwnerToken>>,
    must_stall: Cell<bool>,
    must_release: Cell<bool>,
    is_lost: Cell<bool>,
}

struct Scene {
    world: World,
    key_ttl: u64,
    is_permit: bool,
    signals: Rc<Signals>,
    holder: usize,
    rival: usize,
}

fn run(seed: u64, ledger: SharedLedger) {
    let _uninstall = Uninstall;
    let mut rng = Rng::with_seed(seed);
    let (nodes, key_ttl) = ([1, 3, 5][rng.usize(..3)], rng.u64(14 * WINDOW..18 * WINDOW));
    let mut world = World::new(rng, Plan::without_faults(nodes, WINDOW), ledger);
    world.settle();
    world.take_images();
    // Each fault meets a free lock, a permit, and a lock that passes from holder to holder.
    let (fault, kind) = (seed % 6, seed / 6 % 3);
    let mut scene = Scene {
        world,
        key_ttl,
        is_permit: kind == 1,
        signals: Rc::default(),
        holder: 0,
        rival: 0,
    };
    scene.start_holder(kind == 2, fault == 5);
    scene.rival = scene.start_rival(0, 100);
    // Sometimes the fault comes before the first renewal.
    let pause = scene.world.rng.u64(..WINDOW);
    scene.world.pass(pause);
    match fault {
        0 => scene.cut_for_good(),
        1 => scene.crash(),
        2 => scene.release_around_the_end_of_a_cut(),
        3 => scene.lose_data(),
        4 => scene.change_nodes(seed / 18 % 2 == 1),
        _ => scene.stall(),
    }
    scene.world.note("run", "");
    scene.world.processes.clear();
    let mut ledger = scene.world.ledger.borrow_mut();
    ledger.check_exclusion();
    ledger.check_tokens(0);
}

fn request(redlock: &Redlock, is_permit: bool) -> LockRequest {
    if is_permit {
        redlock.semaphore(JOB, 1)
    } else {
        redlock.lock(JOB)
    }
}

/// Holds the lock until the world asks for the release, and exits as soon as that release is confirmed.
async fn hold(host: &Host, redlock: &Redlock, request: LockRequest, gate: &Gate, signals: &Signals) {
    let lease = request.forever().await.unwrap();
    assert_eq!(lease.ttl(), ms(WINDOW));
    signals.owner.set(Some(lease.owner()));
    let until_told = async || {
        while !signals.must_release.get() {
            if signals.must_stall.get() {
                gate.close(host.now(), 0);
            } else {
                gate.open_if_due(u64::MAX);
            }
            sleep(ms(50)).await;
        }
    };
    let (grant, lost) = work_under(host, &lease, None, until_told()).await;
    signals.is_lost.set(lost.is_some());
    until_told().await;
    give_up(host, grant);
    match lease.release().await {
        ReleaseOutcome::Uncertain(_) => {
            redlock.drain(ms(10 * WINDOW)).await.unwrap();
            host.note("drained after an uncertain release", "");
        }
        outcome if lost.is_some() => {
            assert_eq!(outcome, ReleaseOutcome::AlreadyGone);
            host.note("released after a loss", "");
        }
        outcome => host.note("released", outcome),
    }
}

impl Scene {
    /// Starts a process that `World::settle` does not wait for. Returns its number.
    fn start<F: Future<Output = ()> + 'static>(
        &mut self,
        job: impl FnOnce(Rc<Host>, RedlockBuilder) -> F + 'static,
    ) -> usize {
        let (members, addresses) = (self.world.members.clone(), self.world.nodes.len());
        let process = self.world.start(&members, job);
        process.is_brief = false;
        process.routes.latencies = vec![Latency::Constant(ONE_WAY); addresses];
        process.host.number
    }

    /// Starts a client that asks for the lock after `delay`, with a short TTL, and holds it for `time`.
    fn start_rival(&mut self, delay: u64, time: u64) -> usize {
        let is_permit = self.is_permit;
        self.start(async move |host, builder| {
            let redlock = builder.connect().await.unwrap();
            sleep(ms(delay)).await;
            let lease = loop {
                match request(&redlock, is_permit).within(ms(WINDOW)).await {
                    Ok(lease) => break lease,
                    Err(_) => sleep(ms(100)).await,
                }
            };
            let (grant, _) = work_under(&host, &lease, None, sleep(ms(time))).await;
            give_up(&host, grant);
            let _ = lease.release().await;
        })
    }

    /// Returns once the holder has the lock. Behind other holders, the nodes would park a request with short keys (P1).
    fn start_holder(&mut self, is_behind_others: bool, may_stall: bool) {
        if is_behind_others {
            for (delay, time) in [(0, 1_000), (200, 20), (300, 20)] {
                self.start_rival(delay, time);
            }
        }
        let (signals, is_permit, key_ttl) = (self.signals.clone(), self.is_permit, self.key_ttl);
        self.holder = self.start(async move |host, builder| {
            let gate = Gate::default();
            if may_stall {
                gate.install();
            }
            let redlock = builder.connect_lazy().unwrap();
            if may_stall {
                // The clients that follow must not stall with this one.
                Gate::default().install();
            }
            redlock.ready().await.unwrap();
            sleep(ms(400)).await;
            let request = request(&redlock, is_permit).ttl(ms(key_ttl));
            hold(&host, &redlock, request, &gate, &signals).await;
        });
        let usual_step = std::mem::replace(&mut self.world.subscriber_step, 1);
        let (end, mut parked) = (self.world.now + 2 * WINDOW, String::new());
        let owner = loop {
            if let Some(owner) = self.signals.owner.get() {
                break owner;
            }
            assert!(self.world.now < end, "the holder gets no lock");
            self.world.pass(ONE_WAY);
            if let Resp::Bulk(request) = self.read(0, "GET", "quorlock:job#parked#views") {
                parked.push_str(&String::from_utf8_lossy(&request));
            }
        };
        self.world.subscriber_step = usual_step;
        assert!(
            !parked.contains(&owner.to_string()),
            "a request for long keys was parked"
        );
        if is_behind_others {
            self.world.note("handover", "");
        }
    }

    fn read(&mut self, node: usize, command: &str, key: &str) -> Resp {
        let node = &mut self.world.nodes[node];
        node.server.keyspace.now = node.clock.read(self.world.now);
        node.server.keyspace.execute(&[command, key])
    }

    /// Returns whether a quorum of the members has a key of the holder that lasts for longer than `time`.
    fn has_quorum_for(&mut self, time: u64) -> bool {
        let (members, owner) = (self.world.members.clone(), self.signals.owner.get());
        let with_key = members.iter().filter(|member| {
            let node = &mut self.world.nodes[**member];
            let owners = node.server.lock_owners(node.clock.read(self.world.now + time));
            owners.iter().any(|(_, found)| Some(*found) == owner)
        });
        with_key.count() > members.len() / 2
    }

    fn cut_holder(&mut self, is_cut: bool) {
        let nodes = Vec::from_iter((0..self.world.nodes.len()).filter(|_| is_cut));
        if let Some(index) = self.world.find(self.holder) {
            self.world.processes[index].routes.cut(&nodes);
        }
    }

    fn rival_entered_at(&self) -> Option<u64> {
        let ledger = self.world.ledger.borrow();
        ledger
            .holds
            .iter()
            .find(|hold| hold.client == self.rival)
            .map(|hold| hold.from)
    }

    /// Checks that the rival enters when the keys of the last renewal expire.
    fn await_expiry(&mut self) {
        let latest = self.world.now + self.key_ttl;
        self.world.pass(self.key_ttl + WINDOW);
        let entered = self.rival_entered_at().expect("the keys outlast their TTL");
        assert!(
            entered > latest - WINDOW / 2,
            "the rival enters {} ms early",
            latest - entered
        );
    }

    /// Checks that the holder's exit leaves no quorum of keys, and that the rival gets the lock.
    fn await_release(&mut self) {
        let (holder, rival) = (self.holder, self.rival);
        self.signals.must_release.set(true);
        self.world
            .pass_until(11 * WINDOW, |world| world.find(holder).is_none());
        assert!(self.world.find(holder).is_none(), "the release hangs");
        assert!(
            !self.has_quorum_for(0),
            "a confirmed release has left a quorum of keys"
        );
        self.world
            .pass_until(4 * WINDOW, |world| world.find(rival).is_none());
        assert!(self.rival_entered_at().is_some(), "the lock stays blocked");
    }

    /// Checks that the holder has its lease and its long keys, and that it can release them.
    fn check_kept(&mut self, event: &'static str) {
        assert!(!self.signals.is_lost.get() && self.rival_entered_at().is_none());
        assert!(self.has_quorum_for(self.key_ttl - WINDOW), "the keys are short");
        self.world.note(event, "");
        self.await_release();
    }

    fn cut_for_good(&mut self) {
        self.cut_holder(true);
        self.await_expiry();
        assert!(self.signals.is_lost.get());
        self.world.note("excluded during a cut", "");
    }

    fn crash(&mut self) {
        let index = self.world.find(self.holder).unwrap();
        self.world.kill(index);
        self.await_expiry();
        self.world.note("excluded after a crash", "");
    }

    fn release_around_the_end_of_a_cut(&mut self) {
        self.cut_holder(true);
        self.world.pass(2 * WINDOW);
        assert!(self.signals.is_lost.get());
        let (is_early, pause) = (self.world.rng.bool(), self.world.rng.u64(..2 * WINDOW));
        self.signals.must_release.set(is_early);
        self.cut_holder(is_early);
        self.world.pass(pause);
        assert!(self.rival_entered_at().is_none(), "a loss has freed the lock");
        self.cut_holder(false);
        self.await_release();
    }

    /// A majority restarts, or fails over to replicas that may have missed the acquire.
    fn lose_data(&mut self) {
        if self.world.one_in(2) {
            self.world.take_images();
        }
        let is_cut = self.world.rng.bool();
        self.cut_holder(is_cut);
        let fault = [Fault::Empty, Fault::Promote, Fault::Image, Fault::Restart][self.world.rng.usize(..4)];
        for node in 0..=self.world.members.len() / 2 {
            self.world.inflict(fault, node);
        }
        self.world.pass(3 * WINDOW);
        if self.rival_entered_at().is_some() {
            self.world.note("lease ended by a data loss", "");
        }
        self.cut_holder(false);
        self.await_release();
    }

    /// Only a holder that reaches the new nodes can copy its keys to them.
    fn change_nodes(&mut self, is_cut: bool) {
        self.cut_holder(is_cut);
        self.world.change(&[8, 9, 10]);
        if !is_cut {
            return self.check_kept("kept through a change");
        }
        assert!(self.signals.is_lost.get() && self.rival_entered_at().is_some());
        self.world.note("lost in a change", "");
    }

    /// The second client's renewals must send the whole TTL, too.
    fn stall(&mut self) {
        self.signals.must_stall.set(true);
        self.world.pass(3 * WINDOW);
        assert!(self.has_quorum_for(self.key_ttl - WINDOW), "the keys are short");
        self.signals.must_stall.set(false);
        self.world.pass(200);
        self.check_kept("kept through a stall");
    }
}
