//! The simulated network: carries bytes between client processes and servers, in order, with latency and partitions.
//!
//! As with TCP, a partition or a hung server delays bytes and does not drop them. When a client closes a connection or is killed,
//! its requests in flight are either lost or executed later. Such late requests must do no harm (A9).

use std::collections::VecDeque;

use super::wire::Wire;
use super::world::World;
use crate::latency::Latency;

/// The state of the network between one client process and the nodes.
#[derive(Default)]
pub(super) struct Routes {
    /// The nodes to which requests are held up.
    pub(super) blocked_requests: Vec<usize>,
    /// The nodes from which replies are held up.
    pub(super) blocked_replies: Vec<usize>,
    /// The one-way latency to each node. If empty, a request arrives at once, and its reply takes the node's own latency.
    pub(super) latencies: Vec<Latency>,
}

impl Routes {
    /// Partitions the process from exactly these nodes, in both directions.
    pub(super) fn cut(&mut self, nodes: &[usize]) {
        self.blocked_requests = nodes.to_vec();
        self.blocked_replies = nodes.to_vec();
    }
}

/// A TCP connection. It outlives its client's end while requests are in flight.
pub(super) struct Connection {
    /// The number of the client process.
    client: usize,
    node: usize,
    /// `None` once the client's end is closed.
    wire: Option<Wire>,
    /// The node's generation when the connection was established. `None` until the client has reached the node.
    generation: Option<u32>,
    /// Whether the network has reset the connection.
    is_reset: bool,
    /// The bytes in flight in each direction, with their arrival times.
    requests: VecDeque<(u64, Vec<u8>)>,
    replies: VecDeque<(u64, Vec<u8>)>,
}

impl World {
    /// Accepts the connections that a process has opened, and puts the bytes that it has written in flight.
    pub(super) fn send_requests(&mut self, process: usize) {
        let process = &self.processes[process];
        let client = process.host.number;
        for wire in process.new_wires.take() {
            self.connections.push(Connection {
                client,
                node: wire.node,
                wire: Some(wire),
                generation: None,
                is_reset: false,
                requests: VecDeque::new(),
                replies: VecDeque::new(),
            });
        }
        let routes = &process.routes;
        for connection in self.connections.iter_mut().filter(|it| it.client == client) {
            let Some(wire) = &connection.wire else { continue };
            if connection.generation.is_none() && !routes.blocked_requests.contains(&connection.node) {
                let node = &self.nodes[connection.node];
                connection.generation = Some(node.generation);
                // The port refuses the connection.
                connection.is_reset |= self.now < node.down_until;
            }
            let sent = wire.take_sent();
            if !sent.is_empty() {
                self.ledger.borrow_mut().note_sent(self.now, client, &sent);
                let latency = routes.latencies.get(connection.node);
                let arrival = self.now + latency.map_or(0, |latency| latency.draw(&mut self.rng));
                connection.requests.push_back((arrival, sent));
            }
        }
    }

    /// Returns the arrival time of a connection's next request. `None` if there is none, or it is held up.
    fn next_request(&self, connection: &Connection) -> Option<u64> {
        let (arrival, _) = connection.requests.front()?;
        let process = self
            .processes
            .iter()
            .find(|it| it.host.number == connection.client);
        let is_blocked = process.is_some_and(|it| it.routes.blocked_requests.contains(&connection.node));
        if is_blocked || connection.generation.is_none() || self.nodes[connection.node].is_hung {
            return None;
        }
        Some(*arrival)
    }

    /// Executes the requests that arrive up to `limit`, in the order of their arrival.
    pub(super) fn execute_requests(&mut self, limit: u64) {
        loop {
            let connections = self.connections.iter().enumerate();
            let next = connections
                .filter_map(|(index, it)| Some((self.next_request(it)?, index)))
                .min();
            match next {
                Some((arrival, index)) if arrival <= limit => {
                    self.now = self.now.max(arrival);
                    self.execute_request(index);
                }
                _ => return,
            }
        }
    }

    fn execute_request(&mut self, index: usize) {
        let connection = &mut self.connections[index];
        let (_, request) = connection.requests.pop_front().unwrap();
        let node = &mut self.nodes[connection.node];
        if connection.generation != Some(node.generation) || self.now < node.down_until {
            return;
        }
        let reply = node.server.serve(node.clock.read(self.now), &request);
        let mut ledger = self.ledger.borrow_mut();
        ledger.trace(self.now, connection.client, connection.node, &request, &reply);
        let detail = format_args!("client {} to node {}", connection.client, connection.node);
        for event in node.server.events.drain(..) {
            ledger.note(self.now, event, detail);
        }
        if connection.wire.is_none() {
            ledger.note(self.now, "request after its connection was closed", detail);
            return;
        }
        let process = self
            .processes
            .iter()
            .find(|it| it.host.number == connection.client);
        let latency = process.and_then(|it| it.routes.latencies.get(connection.node));
        let arrival = self.now + latency.map_or(node.latency, |latency| latency.draw(&mut self.rng));
        connection.replies.push_back((arrival, reply));
    }

    /// Delivers the replies that have reached a process, and closes its broken connections.
    ///
    /// Returns the time until which the process can run without missing a reply.
    pub(super) fn deliver_replies(&mut self, process: usize) -> u64 {
        let client = self.processes[process].host.number;
        let mut horizon = u64::MAX;
        for index in 0..self.connections.len() {
            let connection = &mut self.connections[index];
            let Some(wire) = connection.wire.as_ref().filter(|_| connection.client == client) else {
                continue;
            };
            let mut is_open = wire.is_used();
            if !self.processes[process]
                .routes
                .blocked_replies
                .contains(&connection.node)
            {
                let generation = self.nodes[connection.node].generation;
                if connection.is_reset || connection.generation.is_some_and(|it| it != generation) {
                    wire.close();
                    is_open = false;
                }
                while let Some((arrival, reply)) = connection.replies.front().filter(|_| is_open) {
                    if *arrival > self.now {
                        horizon = horizon.min(*arrival);
                        break;
                    }
                    wire.receive(reply);
                    connection.replies.pop_front();
                }
            }
            if !is_open {
                self.abandon(index);
            } else if let Some(arrival) = self.next_request(&self.connections[index]) {
                horizon = horizon.min(arrival);
            }
        }
        self.connections
            .retain(|it| it.wire.is_some() || !it.requests.is_empty());
        horizon
    }

    /// Closes the client's end of a connection. The requests in flight are lost half of the time.
    fn abandon(&mut self, index: usize) {
        let connection = &mut self.connections[index];
        connection.wire = None;
        if connection.generation.is_none() || self.rng.bool() {
            connection.requests.clear();
        }
    }

    /// Closes the connections of a process that has ended or was killed.
    pub(super) fn disconnect(&mut self, client: usize) {
        for index in 0..self.connections.len() {
            if self.connections[index].client == client && self.connections[index].wire.is_some() {
                self.abandon(index);
            }
        }
    }

    /// Resets the connections between a client and a node. Both keep running.
    pub(super) fn reset_connections(&mut self, client: usize, node: usize) {
        for connection in &mut self.connections {
            connection.is_reset |= connection.client == client && connection.node == node;
        }
    }
}
