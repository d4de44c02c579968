//! Modelled heartbeats. A client reads a node's incarnation record when it connects and with each heartbeat, to detect that the
//! server may have lost its keys (M1, M3).

use super::World;
use super::event::Event;
use crate::randomised::incarnation::Continuity;

impl World {
    pub(super) fn connect(&mut self, client: usize, server: usize, sent_local: i64) {
        let random = self.rng.u128(..);
        let (probe, made) = self.servers[server].identify(self.now, sent_local, random, &self.plan);
        if let Some(made) = made {
            self.last_record = self.now;
            self.tally(match made {
                Continuity::New => "memory began",
                _ => "memory resumed",
            });
            self.log.note(self.now, &[11, server as u64], || {
                format!("server {server} is made {:?}, {made:?}", probe.id)
            });
        }
        self.clients[client].inside(|connections| connections.connected(server, &probe));
    }

    /// Schedules the next heartbeat: two to four in each heartbeat period.
    pub(super) fn beat_again(&mut self, client: usize, server: usize) {
        let period = self.plan.heartbeat_period().as_millis() as u64;
        let wait = self.rng.u64(period / 4..=period / 2);
        self.push(self.now + wait, Event::Beat { client, server });
    }

    pub(super) fn beat(&mut self, client: usize, server: usize) {
        if self.clients[client].frozen.is_some() {
            return self.push(self.now + 20, Event::Beat { client, server });
        }
        let connections = &self.clients[client].connections;
        let beats = Event::Beats {
            client,
            server,
            connection: connections.connection(server),
            taken_for: connections.incarnation(server),
            sent_local: self.clients[client].inside(|connections| connections.local()),
        };
        let latency = self.plan.latencies[client][server].draw(&mut self.rng);
        self.push(self.now + latency, beats);
        self.beat_again(client, server);
    }

    /// Executes a heartbeat. If the server cannot be reached, the client waits for the next one.
    pub(super) fn beats(&mut self, client: usize, event: Event) {
        let Event::Beats {
            server,
            connection,
            taken_for: Some((_, run)),
            sent_local,
            ..
        } = event
        else {
            return;
        };
        let it = &mut self.servers[server];
        let is_reached = it.up && it.run == run && !it.stopped;
        if !is_reached || self.now < self.wires[client][server].cut_there {
            return;
        }
        let found = it.record().map(|record| record.id);
        let latency = self.plan.latencies[client][server].draw(&mut self.rng);
        let ended = Event::BeatEnded {
            client,
            server,
            connection,
            found,
            sent_local,
        };
        self.push(self.now + latency, ended);
    }
}
