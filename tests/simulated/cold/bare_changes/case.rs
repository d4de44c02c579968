//! One run: a client holds leases on bare majorities, one of their nodes fails, and an operator changes the node set.

use std::cell::RefCell;
use std::future::pending;
use std::rc::Rc;
use std::sync::Arc;

use fastrand::Rng;
use futures_util::future::{join, join_all};
use quorlock::change::AgreedView;
use quorlock::{ExtendError, LeaseHandle, Redlock};
use tokio::time::sleep;

use crate::cold::SharedLedger;
use crate::cold::latency::Latency;
use crate::cold::plan::Plan;
use crate::cold::process::{Host, address, ms, node_at};
use crate::cold::world::World;

/// When the node fails. By then, the holder has acquired all its leases.
pub(super) const FAILURE: u64 = 3_000;
/// The interval at which the leases are compared with the nodes' keys.
const TICK: u64 = 100;
/// The holder's index in `World::processes`.
const HOLDER: usize = 0;

/// Times are in milliseconds, and count from the start of the holder.
#[derive(Clone, Debug)]
pub(super) struct Case {
    /// The number of nodes before the change.
    pub(super) members: usize,
    pub(super) target: Vec<usize>,
    pub(super) change_at: u64,
    /// The TTL, and also the guard window.
    pub(super) ttl: u64,
    pub(super) request_timeout: u64,
    /// The one-way latency from the holder to each node.
    pub(super) latencies: Vec<Latency>,
    pub(super) leases: Vec<BareLease>,
    pub(super) failing_node: usize,
    pub(super) failure: Failure,
    /// How long the failure lasts. `None` if the node never returns.
    pub(super) outage: Option<u64>,
}

#[derive(Clone, Debug)]
pub(super) struct BareLease {
    pub(super) acquired_at: u64,
    /// The nodes on which a loser of the race has its key until the failure.
    pub(super) lacking: Vec<usize>,
    /// When the holder first calls `extend`. `None` if the watchdog renews the lease.
    pub(super) extended_at: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Failure {
    Hung,
    /// The node refuses connections. It keeps its data.
    Dead,
    /// The node seems hung to the holder, but does not delay the operator.
    CutOff,
}

/// The leases that the holder has acquired, with their keys.
type Leases = Rc<RefCell<Vec<(String, LeaseHandle)>>>;

struct Run<'a> {
    case: &'a Case,
    world: World,
    /// The world's time at which the case's time is zero.
    start: u64,
    leases: Leases,
    /// The latest view that any node has installed.
    view: Option<Arc<AgreedView>>,
}

impl Case {
    /// Records a violation if a lease is held without keys on a quorum, or is lost although the node returns.
    pub(super) fn run(&self, rng: Rng, ledger: SharedLedger) {
        let mut run = Run::new(self, rng, ledger);
        run.set_rival_keys(true);
        run.start_holder();
        run.start_operator();
        run.pass_until(FAILURE);
        assert_eq!(run.leases.borrow().len(), self.leases.len(), "an acquire hangs");
        run.set_rival_keys(false);
        run.fail();
        if let Some(outage) = self.outage {
            run.pass_until(FAILURE + outage);
            run.recover();
        }
        // Long enough to finish the change, and to renew each lease under the final view.
        run.pass_until(FAILURE + 2 * self.ttl);
        run.check_losses();
    }
}

impl Run<'_> {
    fn new(case: &Case, rng: Rng, ledger: SharedLedger) -> Run<'_> {
        let mut world = World::new(rng, Plan::without_faults(case.members, case.ttl), ledger);
        world.settle();
        // Planning starts the restart guard of the new nodes, which would otherwise delay the change.
        let target = case.target.clone();
        world.start(&world.members.clone(), async move |_, builder| {
            let mut proposer = builder.proposer().unwrap();
            proposer.plan(target.into_iter().map(address)).await.unwrap();
        });
        world.pass(2 * case.ttl);
        assert!(world.processes.is_empty(), "the planning hangs");
        world.note("run", format_args!("{case:?}"));
        Run {
            case,
            start: world.now,
            world,
            leases: Leases::default(),
            view: None,
        }
    }

    fn set_rival_keys(&mut self, are_set: bool) {
        for (number, lease) in self.case.leases.iter().enumerate() {
            let key = key(number);
            let command: &[&str] = if are_set {
                &["SET", &key, "rival"]
            } else {
                &["DEL", &key]
            };
            for node in &lease.lacking {
                self.world.nodes[*node].server.keyspace.execute(command);
            }
        }
    }

    fn start_holder(&mut self) {
        let (case, start, leases) = (self.case.clone(), self.start, self.leases.clone());
        let members = self.world.members.clone();
        let process = self.world.start(&members, async move |host, builder| {
            let holder = Holder {
                client: builder.connect().await.unwrap(),
                host,
                case,
                start,
                leases,
            };
            let holds = (0..holder.case.leases.len()).map(|number| holder.hold(number));
            join(join_all(holds), holder.do_other_work()).await;
        });
        process.routes.latencies = self.case.latencies.clone();
    }

    fn start_operator(&mut self) {
        let (target, change_at) = (self.case.target.clone(), self.case.change_at);
        let members = self.world.members.clone();
        self.world.start(&members, async move |host, builder| {
            sleep(ms(change_at)).await;
            let mut proposer = builder.connect_timeout(ms(500)).proposer().unwrap();
            let outcome = async {
                let plan = proposer.plan(target.into_iter().map(address)).await?;
                proposer.carry_out(&plan).await
            };
            match outcome.await {
                Ok(_) => host.note("change: carried out", ""),
                Err(error) => host.note("change: failed", error),
            }
        });
    }

    fn fail(&mut self) {
        let number = self.case.failing_node;
        let node = &mut self.world.nodes[number];
        let event = match self.case.failure {
            Failure::Hung => {
                node.is_hung = true;
                "hung"
            }
            Failure::Dead => {
                node.down_until = u64::MAX;
                node.generation += 1;
                "dead"
            }
            Failure::CutOff => {
                self.world.processes[HOLDER].routes.cut(&[number]);
                "partition"
            }
        };
        self.world.note(event, format_args!("node {number}"));
    }

    fn recover(&mut self) {
        self.world.heal();
        self.world.nodes[self.case.failing_node].down_until = 0;
        self.world.note("node has returned", "");
    }

    fn pass_until(&mut self, time: u64) {
        while let Some(left @ 1..) = (self.start + time).checked_sub(self.world.now) {
            self.world.pass(left.min(TICK));
            let installed = std::mem::take(&mut self.world.ledger.borrow_mut().views);
            let views = installed.into_iter().chain(self.view.take());
            self.view = views.max_by_key(|view| view.version());
            self.check_quorums();
        }
    }

    /// Checks that each valid lease has keys on a quorum of the latest view's members, which is what keeps a second holder out (N6).
    fn check_quorums(&mut self) {
        let members = match &self.view {
            Some(view) => view.members().iter().map(|it| node_at(it)).collect(),
            None => self.world.members.clone(),
        };
        let now = self.world.now;
        let mut keys = Vec::new();
        for number in &members {
            let node = &mut self.world.nodes[*number];
            keys.extend(node.server.lock_owners(node.clock.read(now)));
        }
        for (key, lease) in self.leases.borrow().iter() {
            let copies = keys.iter().filter(|it| it.0 == *key && it.1 == lease.owner());
            if 2 * copies.count() <= members.len() && self.is_held(lease) {
                self.violated(format!("{key} is held at {now} without a quorum of {members:?}"));
            }
        }
    }

    /// A lease may be lost if the node never returns, because a joint view allows no repair without a quorum (E4).
    fn check_losses(&self) {
        for (key, lease) in self.leases.borrow().iter() {
            match (self.is_held(lease), self.case.outage) {
                (true, Some(_)) => self.world.note("kept through an outage", key),
                (true, None) => self.world.note("kept without the node", key),
                (false, None) => self.world.note("lost without the node", key),
                (false, Some(_)) => self.violated(format!("{key} is lost, although the node has returned")),
            }
        }
    }

    fn is_held(&self, lease: &LeaseHandle) -> bool {
        self.world.processes[HOLDER].inside(|| lease.is_held())
    }

    fn violated(&self, what: String) {
        self.world.ledger.borrow_mut().violations.push(what);
    }
}

struct Holder {
    host: Rc<Host>,
    client: Redlock,
    case: Case,
    start: u64,
    leases: Leases,
}

impl Holder {
    async fn sleep_until(&self, time: u64) {
        sleep(ms((self.start + time).saturating_sub(self.host.now()))).await;
    }

    async fn hold(&self, number: usize) {
        let (plan, ttl) = (&self.case.leases[number], self.case.ttl);
        self.sleep_until(plan.acquired_at).await;
        let request = self
            .client
            .lock(resource(number))
            .ttl(ms(ttl))
            .node_budget(ms(self.case.request_timeout))
            .watchdog(plan.extended_at.is_none());
        let lease = request.try_acquire().await.unwrap();
        self.leases.borrow_mut().push((key(number), lease.handle()));
        if let Some(time) = plan.extended_at {
            self.sleep_until(time).await;
            while lease.is_held() {
                let (event, pause) = match lease.extend().await {
                    Ok(_) => ("extended by hand", ttl / 3),
                    Err(ExtendError::NoQuorum { .. }) => ("not extended", ttl / 30),
                    Err(_) => break,
                };
                self.host.note(event, key(number));
                sleep(ms(pause)).await;
            }
        }
        self.host.note("lost", lease.lost().await);
        pending().await
    }

    /// From the replies to these attempts, the client learns of the change while a renewal is waiting for the failed node.
    async fn do_other_work(&self) {
        self.sleep_until(FAILURE).await;
        while self.host.now() < self.start + FAILURE + 1_500 {
            drop(self.client.lock("other").try_acquire().await);
            sleep(ms(100)).await;
        }
    }
}

fn resource(number: usize) -> String {
    format!("job{number}")
}

fn key(number: usize) -> String {
    format!("quorlock:{}", resource(number))
}
