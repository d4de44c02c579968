//! The short-lived scenario. A run is a sequence of scenes: a client acquires the lock, servers fail, and other clients try to
//! acquire the same lock.

use fastrand::Rng;

use super::SharedLedger;
use super::faults::Fault;
use super::jobs::{self, Ending, Turn};
use super::plan::{Plan, SKEW};
use super::world::World;

const ENDINGS: [Ending; 3] = [Ending::Release, Ending::Die, Ending::Detach];
const HOUR: u64 = 3_600_000;
/// An upper bound on the life of a short-lived process in milliseconds, not counting the time it waits for or holds the lock.
const MAX_BRIEF_LIFE: u64 = 20_000;

/// Runs the scenes of one seed, and checks the invariants.
pub(super) fn run(seed: u64, ledger: SharedLedger) {
    let mut rng = Rng::with_seed(seed);
    let plan = Plan::new(seed, &mut rng);
    World::new(rng, plan, ledger).run();
}

impl World {
    /// Returns healthy nodes whose restart guard is over, for a directed run.
    pub(super) fn with_three_nodes(seed: u64, ledger: SharedLedger) -> World {
        let mut world = World::new(Rng::with_seed(seed), Plan::without_faults(3, 30_000), ledger);
        world.settle();
        world
    }

    fn run(mut self) {
        let (nodes, window, off) = (self.plan.nodes, self.plan.window, self.plan.wrong_clock);
        let theme = self.plan.theme.name;
        self.note(
            "run",
            format_args!("{theme}, {nodes} nodes, a window of {window} ms"),
        );
        if self.plan.has_drift {
            let rates: Vec<i64> = self.nodes.iter().map(|node| node.clock.ppm).collect();
            self.note("drifting clocks", format_args!("{rates:?} ppm"));
        }
        if off != 0 {
            self.note("wrong clock", format_args!("node 0, by {off} ms"));
        }
        // Without this, the first faults hit the node set while clients use it for the first time.
        if self.plan.has_changes() || !self.one_in(6) {
            self.settle();
        }
        if self.plan.has_changes() {
            self.changes();
        } else {
            for _ in 0..3 {
                self.scene();
                self.interval();
            }
        }
        self.settle();
        self.processes.clear();
        let mut ledger = self.ledger.borrow_mut();
        if self.plan.has_unseen_loss() {
            // Tokens then follow the clocks, which must differ by less than the time between two grants.
            ledger.check_tokens(2 * SKEW as u64 + 1);
        } else {
            ledger.check_exclusion();
            ledger.check_tokens(0);
        }
    }

    pub(super) fn scene(&mut self) {
        let (members, window) = (self.members.clone(), self.plan.window);
        self.take_images();
        if self.one_in(4) {
            self.start_service(&members);
        }
        if self.one_in(6) {
            self.start_cut_off();
        }
        self.pause();
        self.start_holder(&members);
        if self.one_in(4) {
            self.go_on();
            self.pause();
        }
        // A waiter that is already connected sends requests to the failed server before its next heartbeat can detect the fault.
        if self.plan.has(Fault::Evict) || self.one_in(2) {
            self.start_once(&members, window);
            self.pause();
        }
        for step in 0..self.rng.u8(1..=2) {
            if step == 0 || self.one_in(2) {
                self.strike();
            }
            self.disturb();
            let wait = [0, window / 2, window / 2, window * 3 / 2][self.rng.usize(..4)];
            self.start_once(&members, wait);
            self.pause();
        }
        self.pass_until(window, World::is_quiet);
    }

    /// Runs between two scenes: usually ends all faults, and sometimes lets hours pass.
    fn interval(&mut self) {
        // Usually, the next scene begins after the restart guard is over.
        if !self.one_in(4) {
            self.settle();
        }
        if self.one_in(4) {
            self.spell();
        }
    }

    /// Lets up to half a guard window pass. The shortest pauses end while a client is still connecting.
    pub(super) fn pause(&mut self) {
        let window = self.plan.window;
        let most = [window / 2, window / 6, window / 60, 20][self.rng.usize(..4)];
        let pause = self.rng.u64(1..=most);
        self.pass(pause);
    }

    /// Lets hours pass in which no client runs. Fencing counters expire in the longest of these spells.
    pub(super) fn spell(&mut self) {
        for process in &mut self.processes {
            process.is_frozen = true;
        }
        let hours = self.rng.u64(1..=30);
        self.note("spell without clients", format_args!("{hours} h"));
        self.pass(hours * HOUR);
    }

    /// Ends all faults, and checks that locks become available without an operator. Long-running clients keep running, and their
    /// partitions remain.
    pub(super) fn settle(&mut self) {
        self.heal();
        self.pass_until(2 * self.plan.window + MAX_BRIEF_LIFE, World::is_quiet);
        let up = self.nodes.iter().map(|node| node.down_until).max().unwrap();
        self.pass(up.saturating_sub(self.now));
        if self.plan.has(Fault::MoveToChecked) {
            self.check_spares();
        }
        // A running client takes up to one heartbeat period to detect a fault.
        let heartbeats = if self.processes.iter().all(|it| it.is_frozen || it.is_brief) {
            1
        } else {
            2
        };
        // The restart guard only begins when a client connects to the node.
        self.probe(false);
        let guard = self.plan.window + heartbeats * self.plan.heartbeat_period();
        self.pass(self.plan.on_slowest_clock(guard));
        self.probe(true);
    }

    fn probe(&mut self, must: bool) {
        self.start(&self.members.clone(), move |host, builder| {
            jobs::probe(host, builder, must)
        });
        self.pass_until(MAX_BRIEF_LIFE, World::is_quiet);
        assert!(self.is_quiet(), "a client hangs at {}", self.now);
    }

    /// Returns whether all short-lived processes have ended or are frozen.
    pub(super) fn is_quiet(&self) -> bool {
        self.processes.iter().all(|it| it.is_frozen || !it.is_brief)
    }

    pub(super) fn heal(&mut self) {
        for node in &mut self.nodes {
            node.is_hung = false;
        }
        for process in self.processes.iter_mut().filter(|it| it.is_brief) {
            process.routes.cut(&[]);
        }
    }

    /// Inflicts one of the theme's faults on one member, or on a majority.
    pub(super) fn strike(&mut self) {
        let fault = *self.rng.choice(self.plan.theme.faults).unwrap();
        let count = if self.one_in(3) {
            1
        } else {
            self.rng.usize(self.members.len() / 2..self.members.len()) + 1
        };
        for node in self.some_members(count) {
            self.inflict(fault, node);
        }
    }

    /// Has a new client extend or release the lease that was detached last.
    fn go_on(&mut self) {
        let Some(detached) = self.ledger.borrow_mut().detached.pop() else {
            return;
        };
        let ending = if self.one_in(4) {
            Ending::Release
        } else {
            Ending::Detach
        };
        let (members, cut) = (self.members.clone(), self.partition());
        self.start(&members, move |host, builder| {
            jobs::go_on(host, builder, detached, ending)
        })
        .routes
        .cut(&cut);
    }

    /// Takes a random step that loses no data: freezes, thaws or kills a client, hangs a node, and so on.
    pub(super) fn disturb(&mut self) {
        if self.one_in(2) {
            self.go_on();
        }
        let (members, now) = (self.members.clone(), self.now);
        let (choice, was_suspended) = (self.rng.u8(..11), self.rng.bool());
        let wanted = self
            .processes
            .iter_mut()
            .filter(|it| it.is_frozen == (choice > 1));
        match (choice, self.rng.choice(Vec::from_iter(wanted))) {
            (0..=1, Some(process)) => {
                process.is_frozen = true;
                let number = process.host.number;
                self.note("frozen", format_args!("client {number}"));
            }
            (2..=5, Some(process)) => {
                process.thaw(now, was_suspended);
                let number = process.host.number;
                self.note("thawed", format_args!("client {number}"));
            }
            (6, _) => self.hang(),
            (7, _) => self.heal(),
            (8, _) => _ = self.start(&members, jobs::observe),
            (9, _) => self.take_images(),
            (10, _) => {
                if let Some(last) = self.processes.len().checked_sub(1) {
                    let number = self.kill(last);
                    self.note("killed", format_args!("client {number}"));
                }
            }
            _ => {}
        }
    }

    fn hang(&mut self) {
        for node in &mut self.nodes {
            node.is_hung = false;
        }
        for node in self.minority() {
            self.nodes[node].is_hung = true;
            self.note("hung", format_args!("node {node}"));
        }
    }

    fn some_members(&mut self, count: usize) -> Vec<usize> {
        let mut members = self.members.clone();
        self.rng.shuffle(&mut members);
        members[..count].to_vec()
    }

    fn minority(&mut self) -> Vec<usize> {
        self.some_members((self.members.len() - 1) / 2)
    }

    /// Returns the nodes that a new client does not reach: a minority, or none.
    fn partition(&mut self) -> Vec<usize> {
        let cut = if self.one_in(2) {
            self.minority()
        } else {
            Vec::new()
        };
        if !cut.is_empty() {
            self.note("partition", format_args!("the next client from {cut:?}"));
        }
        cut
    }

    /// Starts a client for one lock, and waits until it has the lock.
    pub(super) fn start_holder(&mut self, list: &[usize]) {
        let before = self.ledger.borrow().holds.len();
        // Usually the holder dies or detaches its lease, so that no renewal detects or repairs a lost key.
        match [0, 1, 1, 2, 2][self.rng.usize(..5)] {
            0 => self.start_once(list, self.plan.window),
            kind => self.start_turn(
                list,
                Turn {
                    wait: self.plan.window,
                    hold: 0,
                    ending: ENDINGS[kind],
                },
            ),
        }
        self.pass_until(self.plan.window + MAX_BRIEF_LIFE, |world| {
            world.is_quiet()
                || world
                    .ledger
                    .borrow()
                    .holds
                    .get(before)
                    .is_some_and(|hold| hold.from < world.now)
        });
    }

    pub(super) fn start_once(&mut self, list: &[usize], wait: u64) {
        let ending = ENDINGS[self.rng.usize(..3)];
        let hold = [0, 20, self.plan.window / 2, self.plan.window][self.rng.usize(..4)];
        self.start_turn(list, Turn { wait, hold, ending });
    }

    fn start_turn(&mut self, list: &[usize], turn: Turn) {
        let cut = self.partition();
        let process = self.start(list, move |host, builder| jobs::once(host, builder, turn));
        process.routes.cut(&cut);
        let number = process.host.number;
        self.note(
            "client for one lock",
            format_args!("client {number} of {list:?}, {turn:?}"),
        );
    }

    pub(super) fn start_service(&mut self, list: &[usize]) {
        let window = self.plan.window;
        let turn = Turn {
            wait: window / 8,
            hold: self.rng.u64(..window),
            ending: Ending::Release,
        };
        let process = self.start(list, move |host, builder| {
            jobs::service(host, builder, turn, window)
        });
        process.is_brief = false;
        let number = process.host.number;
        self.note("long-running client", format_args!("client {number}"));
    }

    /// Starts a client that connects to all nodes, and is then permanently partitioned from some of them.
    fn start_cut_off(&mut self) {
        let process = self.start(&self.members.clone(), jobs::idle);
        process.is_brief = false;
        let number = process.host.number;
        self.pass(100);
        let count = self.rng.usize(1..=self.members.len());
        let cut = self.some_members(count);
        self.note("cut off for good", format_args!("client {number} from {cut:?}"));
        if let Some(process) = self.processes.iter_mut().find(|it| it.host.number == number) {
            process.routes.cut(&cut);
        }
    }
}
