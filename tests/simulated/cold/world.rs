//! Nodes and client processes, and the passing of time.
//!
//! A node only answers, so a process needs no other to run on until it sends. The process that is furthest behind goes next,
//! and nodes so get all requests in the order of time. A request arrives at once, and its reply takes a few milliseconds.

use std::cell::RefCell;
use std::fmt::Display;
use std::rc::Rc;

use fastrand::Rng;
use quorlock::{Backoff, Redlock, RedlockBuilder};

use super::ledger::Ledger;
use super::plan::{Plan, SKEW};
use super::process::{Host, Process, address, ms};
use super::server::Server;
use crate::node_model::Snapshot;

const ADDRESSES: usize = 16;

/// An address, and the server behind it.
pub(super) struct Node {
    pub(super) server: Server,
    /// Earlier states of the server, oldest first.
    pub(super) images: Vec<Snapshot>,
    /// Rises when its connections break.
    pub(super) generation: u32,
    pub(super) down_until: u64,
    pub(super) is_hung: bool,
    /// What its clock shows when the run begins, in milliseconds.
    epoch: i64,
    latency: u64,
}

pub(super) struct World {
    seed: u64,
    pub(super) rng: Rng,
    pub(super) plan: Plan,
    /// In milliseconds.
    pub(super) now: u64,
    pub(super) nodes: Vec<Node>,
    /// The list that new clients are given.
    pub(super) members: Vec<usize>,
    pub(super) processes: Vec<Process>,
    started: usize,
    pub(super) ledger: Rc<RefCell<Ledger>>,
}

impl World {
    pub(super) fn new(seed: u64, ledger: Rc<RefCell<Ledger>>) -> World {
        let mut rng = Rng::with_seed(seed);
        let plan = Plan::new(seed, &mut rng);
        let node = |number| Node {
            server: plan.server(&mut rng),
            images: Vec::new(),
            generation: 0,
            down_until: 0,
            is_hung: false,
            epoch: plan.epoch() + rng.i64(-SKEW..=SKEW) + if number == 0 { plan.wrong_clock } else { 0 },
            latency: rng.u64(1..=2),
        };
        let (nodes, members) = ((0..ADDRESSES).map(node).collect(), (0..plan.nodes).collect());
        World {
            seed,
            rng,
            plan,
            now: 0,
            nodes,
            members,
            processes: Vec::new(),
            started: 0,
            ledger,
        }
    }

    pub(super) fn note(&self, event: &'static str, detail: impl Display) {
        self.ledger.borrow_mut().note(self.now, event, detail);
    }

    pub(super) fn one_in(&mut self, count: u8) -> bool {
        self.rng.u8(..count) == 0
    }

    /// Returns a node's time in microseconds.
    pub(super) fn clock(&self, node: usize) -> i64 {
        (self.nodes[node].epoch + self.now as i64) * 1_000
    }

    /// Starts a process whose client has this list.
    pub(super) fn start<F: Future<Output = ()> + 'static>(
        &mut self,
        list: &[usize],
        job: impl FnOnce(Rc<Host>, RedlockBuilder) -> F + 'static,
    ) -> &mut Process {
        let window = self.plan.window;
        let builder = Redlock::builder()
            .urls(list.iter().map(|node| format!("redis://{}", address(*node))))
            .follow_changes(true)
            .guard_window(ms(window))
            // Waiters poll, and each poll takes real time.
            .backoff(Backoff::new(ms(window / 30), ms(window / 8)));
        self.started += 1;
        self.processes.push(Process::new(
            self.started,
            self.now,
            self.ledger.clone(),
            builder,
            job,
        ));
        self.processes.last_mut().unwrap()
    }

    /// Lets time pass.
    pub(super) fn pass(&mut self, millis: u64) {
        let end = self.now + millis;
        loop {
            let due = self
                .processes
                .iter()
                .enumerate()
                .filter(|(_, it)| !it.is_frozen && it.time < end);
            let Some((index, _)) = due.min_by_key(|(_, it)| it.time) else {
                break;
            };
            self.now = self.processes[index].time;
            let horizon = self.exchange(index).min(end);
            let process = &mut self.processes[index];
            if process.has_ended() {
                self.processes.remove(index);
                continue;
            }
            // Anew for each step, so that what one process draws changes nothing for the others.
            fastrand::seed(Rng::with_seed((self.seed << 32) ^ self.now).u64(..) ^ process.host.number as u64);
            process.run(horizon);
        }
        self.now = end;
    }

    /// Lets time pass until the condition holds, but no longer than `most`.
    pub(super) fn pass_until(&mut self, most: u64, is_over: impl Fn(&World) -> bool) {
        let (start, end) = (self.now, self.now + most);
        while self.now < end && !is_over(self) {
            self.pass(((self.now - start) / 4).max(30).min(end - self.now));
        }
    }

    /// Moves the bytes of a process. Returns when its next reply arrives.
    fn exchange(&mut self, index: usize) -> u64 {
        let (process, mut next) = (&self.processes[index], u64::MAX);
        process.wires.borrow_mut().retain_mut(|wire| {
            let clock = (self.nodes[wire.node].epoch + self.now as i64) * 1_000;
            let node = &mut self.nodes[wire.node];
            // Bytes wait for the end of a partition or a hang, unless the client gives the connection up.
            if process.cut.contains(&wire.node) {
                return wire.is_used();
            }
            if *wire.generation.get_or_insert(node.generation) != node.generation
                || self.now < node.down_until
            {
                wire.close();
                return false;
            }
            let sent = if node.is_hung {
                Vec::new()
            } else {
                wire.take_sent()
            };
            if !sent.is_empty() {
                wire.replies
                    .push_back((self.now + node.latency, node.server.serve(clock, &sent)));
            }
            wire.deliver(self.now);
            next = wire.replies.front().map_or(next, |(at, _)| next.min(*at));
            wire.is_used()
        });
        next
    }
}
