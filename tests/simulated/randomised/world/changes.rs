//! The requests of proposers, and the views that they install (I8).

use std::sync::Arc;

use super::World;
use super::event::Event;
use crate::node_model::change;
use crate::randomised::connections::Command;
use crate::randomised::connections::node::address;
use crate::randomised::ledger::Records;

impl World {
    /// Executes a request. One that is held up arrives later, in any order.
    pub(super) fn execute(&mut self, client: usize, command: Command) {
        let number = command.server;
        let server = &mut self.servers[number];
        if !server.up || server.run != command.run {
            return;
        }
        if server.stopped || self.now < self.wires[client][number].cut_there {
            let later = self.now + self.rng.u64(20..200);
            return self.push(later, Event::Command(client, command));
        }
        let keyspace = server.keyspace(self.now);
        let before = change::record(keyspace).1.to_owned();
        let delivery = (command.execute)(keyspace);
        let state = change::record(keyspace).1;
        if state != before {
            self.log.note(self.now, &[12, client as u64, number as u64], || {
                format!("server {number}: client {client} stores {state:?}")
            });
            let mut records = self.ledger.records();
            if let Some(view) = change::view(keyspace).filter(|view| !records.views.contains(view)) {
                // A proposer with a later list has found no view on a quorum of it.
                let first_list = Vec::from_iter((0..self.plan.first_members).map(address));
                if view.version() == 1
                    && view.members() != first_list
                    && records.tally.0.contains_key("memory began")
                {
                    forget_change(&mut records);
                }
                if records
                    .views
                    .iter()
                    .any(|known| known.version() == view.version())
                    && !records.change_is_forgotten
                {
                    records.violated(format!("I8: two views have the version of {view:?}"));
                }
                records.views.push(view);
            }
        }
        let latency = self.plan.latencies[client][number].draw(&mut self.rng);
        self.push(self.now + latency, Event::Executed(client, number, delivery));
    }

    /// After a loss of data, notes whether a quorum of an earlier list has no later view. Clients here install no views, which makes
    /// that far more likely than it is.
    pub(super) fn check_traces(&mut self) {
        let stored = |(number, server): (usize, &mut crate::randomised::server::Server)| {
            (
                address(number),
                change::view(server.keyspace(self.now)).map_or(0, |view| view.version()),
            )
        };
        let stored: Vec<(Arc<str>, u64)> = self.servers.iter_mut().enumerate().map(stored).collect();
        let mut records = self.ledger.records();
        let is_forgotten = records
            .views
            .iter()
            .filter(|view| view.target().is_some())
            .any(|joint| {
                let members = joint.members();
                let unaware = stored
                    .iter()
                    .filter(|(address, version)| members.contains(address) && *version < joint.version());
                2 * unaware.count() > members.len()
            });
        if is_forgotten {
            forget_change(&mut records);
        }
    }
}

fn forget_change(records: &mut Records) {
    if !std::mem::replace(&mut records.change_is_forgotten, true) {
        records.tally.count("change: forgotten, so I1 and I2 not checked");
    }
}
