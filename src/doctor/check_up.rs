//! Gathers the facts about the nodes, and passes them to `judge/`.

use std::collections::HashMap;
use std::sync::Arc;

use super::examination::{cluster, examine, home_slots};
use super::judge::{Deployment, Endless, Lists, NodeFacts, SetFacts, deployment, judge};
use crate::client::manager::builder::RedlockBuilder;
use crate::client::manager::{NodeStatus, Redlock};
use crate::error::ConnectError;
use crate::lock::inspect::Leak;
use crate::node::{Fault, NodeState};
use crate::protocol::quorum::quorum;
use crate::redis::connection::probe::finding::Finding;
use crate::redis::{AddressBook, registrations};
use crate::sys::runtime::Runtime;

/// Most locks whose expiry is checked. That many take about ten seconds.
const MOST_LOCKS: usize = 10_000;

/// The findings about a set of nodes. Returned by [`RedlockBuilder::check_up`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct CheckUp {
    /// The nodes, in the order in which they were configured.
    pub nodes: Vec<CheckedNode>,
    /// The findings about each node, in the order of the nodes, then those about the set.
    pub findings: Vec<Finding>,
    /// The number of partitions. Each has equally many nodes, and they follow each other in `nodes`.
    pub partitions: usize,
    /// The kind of deployment. `None` if a node is unfit, or none could be examined.
    pub deployment: Option<Deployment>,
}

/// A node that was asked.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct CheckedNode {
    /// The node's name: an address without credentials.
    pub name: Arc<str>,
    /// The server's own version. `None` if it does not tell.
    pub version: Option<String>,
    /// The address of its present master, if it is a Sentinel group or a cluster's slot.
    pub master: Option<String>,
    /// Whether it answers at all.
    pub is_in_reach: bool,
}

impl CheckUp {
    /// Returns how many nodes have to grant a lock.
    pub fn quorum(&self) -> usize {
        quorum(self.nodes.len() / self.partitions)
    }

    /// Returns whether a quorum of nodes answers at all, in each partition.
    pub fn has_quorum_in_reach(&self) -> bool {
        let mut partitions = self.nodes.chunks(self.nodes.len() / self.partitions);
        partitions.all(|nodes| nodes.iter().filter(|node| node.is_in_reach).count() >= self.quorum())
    }
}

impl RedlockBuilder {
    /// Looks for everything that makes the nodes unfit for locks: settings, rights, refused writes, speed, clocks, replicas, the
    /// list of nodes, locks that never expire. Takes no lock, and registers no list of nodes.
    ///
    /// Creates a node's record if there is none, as each client does, and writes keys that expire within ten seconds. Nodes
    /// that do not answer within [`connect_timeout`](Self::connect_timeout) are findings.
    ///
    /// Hidden, because findings and their codes are made for the tool: a program reads `quorlock doctor --json`.
    ///
    /// # Errors
    /// [`ConnectError::Config`], [`ConnectError::NoRuntime`], [`ConnectError::IncompleteRuntime`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    #[doc(hidden)]
    pub async fn check_up(mut self) -> Result<CheckUp, ConnectError> {
        Runtime::current_with_io()?;
        self.first_resources.clear();
        let (books, _) = self.node_settings()?;
        let book = AddressBook {
            own: books.iter().flat_map(|book| book.own.clone()).collect(),
            ..books[0].clone()
        };
        let (limit, prefix): (_, Arc<str>) = (self.connect_timeout, (*self.prefix).into());
        let ttl = self.defaults.clone().of_manager().settings()?.ttl;
        let has_restart_guard = self.has_restart_guard();
        // Examine first: connecting replaces a record that was copied from another node.
        let cluster = cluster(&book.own, &prefix);
        let mut servers = examine(&book.own, cluster.as_ref(), &prefix, limit).await;
        // With one partition, the home slots are its nodes.
        let home_slots = match cluster.filter(|_| books.len() > 1) {
            Some(cluster) => home_slots(&cluster).await,
            None => Vec::new(),
        };
        // Wait for every node, not only for a quorum: each is reported.
        let (connected, mut registered) = tokio::join!(
            self.observe().connect_grace(limit).connect_without_quorum(),
            registrations(&books, &prefix, limit)
        );
        let (redlock, _) = connected?;
        let writes = redlock.check_writes().await;
        let endless = endless(&redlock).await;
        let statuses = redlock.nodes();
        let view = redlock.watch_nodes().borrow().clone();
        if view.version() > 0 {
            // Lists of earlier views are no finding: they expire.
            registered.lists.clear();
            let mut examined: HashMap<_, _> = book.own_list().into_iter().zip(servers).collect();
            let joined = statuses.iter().filter(|node| !examined.contains_key(&node.name));
            let joined: Vec<_> = joined.filter_map(|node| book.find(&node.name)).collect();
            let names = joined.iter().map(|config| config.name().clone());
            examined.extend(names.zip(examine(&joined, None, &prefix, limit).await));
            servers = statuses
                .iter()
                .map(|node| {
                    examined.remove(&node.name).unwrap_or(Err(Fault::Disconnected {
                        reason: "unknown to this client".into(),
                    }))
                })
                .collect();
        }
        let nodes = statuses.into_iter().zip(writes).zip(servers);
        let nodes = nodes.map(|((status, write), server)| {
            let NodeStatus {
                name,
                state,
                left_out,
            } = status;
            let config = book.find(&name);
            NodeFacts {
                is_group: config.as_ref().is_some_and(|config| config.service().is_some()),
                is_slot: config.as_ref().is_some_and(|config| config.slot().is_some()),
                acknowledged_by: config
                    .and_then(|config| config.acknowledgement)
                    .map_or(0, |wanted| wanted.replicas),
                name,
                down: match state {
                    NodeState::Up { .. } => None,
                    NodeState::Down(fault) => Some(fault),
                    NodeState::Connecting => write.as_ref().err().cloned(),
                },
                left_out,
                write,
                server,
            }
        });
        let of_partitions = registered
            .lists
            .chunk_by(|one, other| one.partition == other.partition);
        let most_lists = of_partitions.max_by_key(|lists| lists.len()).unwrap_or_default();
        let facts = SetFacts {
            nodes: nodes.collect(),
            partitions: books.len(),
            home_slots,
            ttl,
            has_restart_guard,
            prefix,
            lists: Lists {
                in_use: most_lists.iter().map(|list| list.nodes.clone()).collect(),
                target: view.target(),
                faults: registered.faults,
            },
            endless,
        };
        let checked = |node: &NodeFacts| CheckedNode {
            name: node.name.clone(),
            version: node.info().and_then(|info| info.version()).map(str::to_owned),
            master: node
                .server
                .as_ref()
                .ok()
                .and_then(|server| Some(server.group.as_ref()?.count.master.to_string())),
            is_in_reach: node.is_in_reach(),
        };
        Ok(CheckUp {
            nodes: facts.nodes.iter().map(checked).collect(),
            findings: judge(&facts),
            partitions: facts.partitions,
            deployment: deployment(&facts),
        })
    }
}

async fn endless(redlock: &Redlock) -> Endless {
    let mut endless = Endless::default();
    let mut locks = redlock.locks("*");
    let mut looked_at = 0;
    while let Some(lock) = locks.next().await {
        if looked_at == MOST_LOCKS {
            endless.is_partial = true;
            break;
        }
        looked_at += 1;
        if lock.leaks(false).contains(&Leak::Endless) {
            endless.locks.push(lock.resource);
        }
    }
    let fault = |(node, fault): (&Arc<str>, &_)| (node.clone(), Clone::clone(fault));
    endless.faults = locks.faults().map(fault).collect();
    endless
}
