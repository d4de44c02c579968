//! The nodes and client processes of one run, and the scheduler that advances their time.
//!
//! A process runs on its own until it sends a request or a reply is due. The process that is furthest behind runs next, so the
//! servers execute all requests in the order of time. A subscriber can get a message at any time, so it runs in short steps.

use std::fmt::Display;
use std::rc::Rc;

use fastrand::Rng;
use quorlock::{Backoff, RedlockBuilder};

use super::SharedLedger;
use super::clock::Clock;
use super::cluster;
use super::network::Network;
use super::panics::PanicGuard;
use super::plan::Plan;
use super::process::{Host, Process, ms};
use super::server::Server;
use super::slowness::Slowness;
use crate::node_model::Snapshot;

const ADDRESSES: usize = 16;

/// An address, and the server that is behind it at the moment.
pub(super) struct Node {
    pub(super) server: Server,
    /// Earlier states of the server, oldest first.
    pub(super) images: Vec<Snapshot>,
    /// Incremented to break all connections to the node.
    pub(super) generation: u32,
    /// The node refuses connections until this time.
    pub(super) down_until: u64,
    /// Whether the server accepts connections but executes nothing, like a stopped process.
    pub(super) is_hung: bool,
    pub(super) slowness: Slowness,
    pub(super) clock: Clock,
    /// How long a reply takes, in milliseconds, unless the client's routes have their own latencies.
    pub(super) latency: u64,
}

pub(super) struct World {
    pub(super) rng: Rng,
    pub(super) plan: Plan,
    /// The true time, in milliseconds since the run began.
    pub(super) now: u64,
    pub(super) nodes: Vec<Node>,
    /// The node list that new clients are configured with.
    pub(super) members: Vec<usize>,
    /// In the order of their numbers.
    pub(super) processes: Vec<Process>,
    pub(super) network: Network,
    /// How far a subscriber may run at a time, in milliseconds. With 1, messages arrive on time. Longer steps are faster to
    /// simulate, and delay a message by up to one step.
    pub(super) subscriber_step: u64,
    /// The number of processes started so far.
    started: usize,
    pub(super) ledger: SharedLedger,
    /// Declared last, so that it also sees the panics while the processes are dropped.
    _panic_guard: PanicGuard,
}

impl World {
    pub(super) fn new(mut rng: Rng, plan: Plan, ledger: SharedLedger) -> World {
        let nodes = (0..ADDRESSES).map(|number| Node {
            server: plan.server(&mut rng),
            images: Vec::new(),
            generation: 0,
            down_until: 0,
            is_hung: false,
            slowness: Slowness::default(),
            clock: plan.clock(number, &mut rng),
            latency: rng.u64(1..=2),
        });
        let mut nodes = Vec::from_iter(nodes);
        if plan.partitions.is_some() {
            for (shard, node) in nodes.iter_mut().enumerate() {
                node.server.shard = Some(shard);
                node.server.write_info();
            }
        }
        World {
            nodes,
            members: (0..plan.nodes).collect(),
            subscriber_step: plan.window.div_ceil(60),
            rng,
            plan,
            now: 0,
            processes: Vec::new(),
            network: Network::default(),
            started: 0,
            ledger,
            _panic_guard: PanicGuard::new(),
        }
    }

    pub(super) fn note(&self, event: &'static str, detail: impl Display) {
        self.ledger.borrow_mut().note(self.now, event, detail);
    }

    /// Returns `true` with a probability of one in `count`.
    pub(super) fn one_in(&mut self, count: u8) -> bool {
        self.rng.u8(..count) == 0
    }

    /// Returns the index of the process with this number. `None` if it has ended.
    pub(super) fn find(&self, client: usize) -> Option<usize> {
        self.processes
            .binary_search_by_key(&client, |it| it.host.number)
            .ok()
    }

    /// Adds a process without a job.
    pub(super) fn spawn(&mut self) -> &mut Process {
        self.started += 1;
        let process = Process::new(self.started, self.now, self.rng.fork(), self.ledger.clone());
        self.processes.push(process);
        self.processes.last_mut().unwrap()
    }

    /// Starts a process whose client is configured with this node list.
    pub(super) fn start<F: Future<Output = ()> + 'static>(
        &mut self,
        list: &[usize],
        job: impl FnOnce(Rc<Host>, RedlockBuilder) -> F + 'static,
    ) -> &mut Process {
        let window = self.plan.window;
        let has_counter_keys = self.plan.has_counter_keys;
        let partitions = self.plan.partitions;
        let process = self.spawn();
        let host = process.host.clone();
        let builder = match partitions {
            Some(partitions) => host.builder(&[]).urls([cluster::url(partitions)]),
            None => host.builder(list),
        };
        let mut builder = builder
            .follow_changes(true)
            .guard_window(ms(window))
            // Waiters poll, and simulating each poll takes real time.
            .backoff(Backoff::new(ms(window / 30), ms(window / 8)));
        let uses_counter_keys = has_counter_keys && host.number.is_multiple_of(3);
        if uses_counter_keys {
            // Short enough for counter keys to expire in a spell without clients.
            builder = builder.counter_retention(ms(3_600_000));
        }
        process.set_job(async move {
            // Outside the process's runtime, the note would get the real time.
            if uses_counter_keys {
                host.note("client with counter keys", "");
            }
            job(host, builder).await
        });
        process
    }

    /// Removes a process, without giving it a chance to send anything more. Returns its number.
    pub(super) fn kill(&mut self, process: usize) -> usize {
        let number = self.processes.remove(process).host.number;
        self.disconnect(number);
        number
    }

    /// Runs all processes that are not frozen for `millis`.
    pub(super) fn pass(&mut self, millis: u64) {
        let end = self.now + millis;
        loop {
            let running = self.processes.iter().filter(|it| !it.is_frozen);
            let Some(time) = running.map(|it| it.time).min().filter(|time| *time < end) else {
                break;
            };
            self.execute_requests(time);
            self.now = time;
            let mut index = 0;
            while let Some(process) = self.processes.get(index) {
                if process.is_frozen || process.time > time {
                    index += 1;
                } else {
                    self.step(index, end);
                }
            }
        }
        self.execute_requests(end);
        self.now = end;
        // So that no request waits in a socket's buffer while its process is frozen.
        for index in 0..self.processes.len() {
            self.send_requests(index);
        }
    }

    /// Exchanges a process's bytes with the network, and runs the process up to `end` at most.
    fn step(&mut self, process: usize, end: u64) {
        self.send_requests(process);
        self.execute_requests(self.now);
        let horizon = self.deliver_replies(process).min(end);
        if self.processes[process].has_ended() {
            self.kill(process);
        } else {
            self.processes[process].run(horizon);
        }
    }

    /// Lets time pass until `is_over` holds, but for no longer than `limit`.
    pub(super) fn pass_until(&mut self, limit: u64, is_over: impl Fn(&World) -> bool) {
        let (start, end) = (self.now, self.now + limit);
        while self.now < end && !is_over(self) {
            self.pass(((self.now - start) / 4).max(30).min(end - self.now));
        }
    }
}
