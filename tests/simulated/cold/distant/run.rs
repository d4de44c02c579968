//! What the scenes share: they start clients, slow nodes down, stop the minority, and wait for tasks. Times are in milliseconds.

use std::fmt::Display;

use fastrand::Rng;

use super::client::{CONNECT_TIMEOUT, Client, Outcome};
use super::layout::Layout;
use crate::cold::SharedLedger;
use crate::cold::plan::Plan;
use crate::cold::slowness::Slowness;
use crate::cold::world::World;

pub(super) struct Run {
    pub(super) world: World,
    pub(super) layout: Layout,
    /// The longest time from a request to its reply, in this scene so far.
    pub(super) slowest_reply: u64,
}

impl Run {
    pub(super) fn new(rng: Rng, layout: Layout, ledger: SharedLedger) -> Run {
        let plan = Plan {
            partitions: layout.partitions,
            ..Plan::without_faults(layout.nodes(), layout.ttl)
        };
        let mut world = World::new(rng, plan, ledger);
        world.note("run", format_args!("{layout:?}"));
        world.settle();
        world.subscriber_step = 25;
        let slowest_reply = layout.round_trip;
        let mut run = Run {
            world,
            layout,
            slowest_reply,
        };
        if run.layout.is_minority_gone {
            run.stop_minority();
        }
        run
    }

    /// Runs a scene, checks its leases, kills its clients, and ends its faults.
    pub(super) fn scene(&mut self, name: &str, scene: fn(&mut Run)) {
        self.world.note("scene", name);
        scene(self);
        while !self.world.processes.is_empty() {
            self.world.kill(0);
        }
        self.check_holds();
        for node in &mut self.world.nodes {
            node.slowness = Slowness::default();
        }
        self.slowest_reply = self.layout.round_trip;
        self.restore_minority();
    }

    /// Checks exclusion and token order, and forgets the holds. All holds since the last check must be of one lock, and have ended.
    pub(super) fn check_holds(&mut self) {
        let mut ledger = self.world.ledger.borrow_mut();
        ledger.check_exclusion();
        ledger.check_tokens(0);
        ledger.holds.clear();
    }

    pub(super) fn violation(&self, what: &str, detail: impl Display) {
        let text = format!("{what}: at {}: {detail}", self.world.now);
        self.world.ledger.borrow_mut().violations.push(text);
    }

    /// Returns a name that no lock has had.
    pub(super) fn fresh_name(&mut self) -> String {
        format!("job {:x}", self.world.rng.u64(..))
    }

    /// Starts a client at a random site.
    pub(super) fn start_client(&mut self) -> Client {
        let site = self.world.rng.usize(..self.layout.sites.len());
        let client = Client::start(&mut self.world, self.layout.sites[site].clone());
        self.world
            .note("client", format_args!("{} at site {site}", client.number));
        client
    }

    /// Starts clients, and waits until they have had the time to reach every node that is up.
    pub(super) fn connect(&mut self, count: usize) -> Vec<Client> {
        let clients = Vec::from_iter((0..count).map(|_| self.start_client()));
        let connected = Vec::from_iter(clients.iter().map(|it| it.spawn(async |_, _| ())));
        self.finish("connect", CONNECT_TIMEOUT, &connected);
        self.await_connections();
        clients
    }

    /// Waits until all clients have had the time to reconnect, and to register on every node that is up.
    pub(super) fn await_connections(&mut self) {
        self.world.pass(1_000 + 10 * self.slowest_reply);
    }

    /// Waits for tasks. A task that outlasts `limit` is a violation.
    pub(super) fn finish<T>(&mut self, what: &str, limit: u64, tasks: &[Outcome<T>]) {
        let have_ended = || tasks.iter().all(|it| it.get().is_some());
        self.world.pass_until(limit, |_| have_ended());
        if !have_ended() {
            self.violation("a task has not ended", format_args!("{what}, after {limit} ms"));
        }
    }

    /// Lets a random time pass, which is short as often as it is long.
    pub(super) fn pause(&mut self, longest: u64) {
        let longest = longest >> self.world.rng.u32(..6);
        let pause = self.world.rng.u64(..=longest);
        self.world.pass(pause);
    }

    /// Slows down one node or all, for the rest of the scene.
    ///
    /// A reply takes less than a third of the heartbeat period, because safety limits a heartbeat's age (M3). It also takes less than half of
    /// the request timeout, because an acquire may need a second request (A10).
    ///
    /// On a cluster, the limit is a quarter of the period, which leaves room for a heartbeat of two round trips (M3).
    pub(super) fn slow_down(&mut self) {
        let replies_in_a_period = if self.layout.partitions.is_some() { 4 } else { 3 };
        let limit =
            (self.world.plan.heartbeat_period() / replies_in_a_period).min(self.layout.timeout() * 9 / 20);
        let most = limit - self.layout.round_trip;
        let delay = self.world.rng.u64(most / 3..=most);
        self.slowest_reply = self.layout.round_trip + delay;
        let one = self.world.rng.usize(..self.layout.nodes());
        let nodes = if self.world.rng.bool() {
            one..one + 1
        } else {
            0..self.layout.nodes()
        };
        let is_disk = self.world.rng.bool();
        for node in &mut self.world.nodes[nodes.clone()] {
            match is_disk {
                true => node.slowness.fsync = delay / 2,
                false => node.slowness.reply_delay = delay,
            }
        }
        let event = if is_disk { "slow disk" } else { "late replies" };
        self.world
            .note(event, format_args!("nodes {nodes:?}, by up to {delay} ms"));
    }

    /// Lets each node of the minority hang or refuse connections, unless it is down already.
    pub(super) fn stop_minority(&mut self) {
        for number in self.layout.minority.clone() {
            let node = &self.world.nodes[number];
            if node.is_hung || self.world.now < node.down_until {
                continue;
            }
            if self.world.rng.bool() {
                self.world.nodes[number].is_hung = true;
                self.world.note("hung", format_args!("node {number}"));
            } else {
                self.refuse(number, u64::MAX);
            }
        }
    }

    /// Closes a node's connections, and refuses new ones until this time. The server keeps running, so no restart guard follows.
    pub(super) fn refuse(&mut self, number: usize, until: u64) {
        let node = &mut self.world.nodes[number];
        node.generation += 1;
        node.down_until = node.down_until.max(until);
        self.world.note("refusing", format_args!("node {number}"));
    }

    /// Brings the minority back, unless it is down for the whole run.
    pub(super) fn restore_minority(&mut self) {
        if self.layout.is_minority_gone {
            return;
        }
        for number in &self.layout.minority {
            let node = &mut self.world.nodes[*number];
            (node.is_hung, node.down_until) = (false, 0);
        }
        self.world.note("minority is up", "");
    }

    /// May stop the minority, and may slow nodes down. Clients may or may not have noticed that when this returns.
    pub(super) fn draw_faults(&mut self) {
        if self.world.rng.bool() {
            self.stop_minority();
        }
        if self.world.one_in(3) {
            self.slow_down();
        }
        self.pause(2 * self.world.plan.heartbeat_period());
    }
}
