//! The proposer's access to the nodes, which are the acceptors in Paxos.
//!
//! Each node stores its acceptor state as text. The proposer reads that text, computes the new state with the pure rules in
//! `protocol/set/acceptor.rs`, and writes it back by compare-and-set. It also follows any newer view that it finds on the nodes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::node_data::{NodeData, RequestTimeout};
use super::survey::{NodeSnapshot, Survey};
use crate::node::{Fault, Swap};
use crate::protocol::set::acceptor::Acceptor;
use crate::protocol::set::agreed_view::AgreedView;
use crate::protocol::set::restart_guard::{Window, heartbeat_period};
use crate::request::{Connector, Voter};
use crate::sys::join::join_all;
use crate::sys::runtime::Runtime;
use crate::sys::timer::sleep_until;

/// The limit for compare-and-set attempts in one update of a node. An attempt fails if another process has written
/// since the read.
const MAX_SWAP_ATTEMPTS: u32 = 4;

/// The proposer's timeout, and its settings for the restart guard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Times {
    /// The proposer's guard window, plus the heartbeat period.
    pub(crate) window: Duration,
    /// The guard window that the user has set. Without one, a value stored on the nodes takes precedence.
    pub(crate) own_window: Option<Duration>,
    /// Whether the restart guard is on.
    pub(crate) is_guarded: bool,
    /// The timeout for one request to a node, and also for the retries of a failed step.
    pub(crate) timeout: Duration,
}

/// The connections to the nodes of a change, and the latest view found on them.
pub(crate) struct Acceptors {
    /// The latest view that the nodes are known to have agreed on.
    pub(super) view: Arc<AgreedView>,
    pub(super) times: Times,
    pub(super) prefix: Arc<str>,
    /// Whether the user has asked to go on without a quorum (force). [`Survey::may_force`] is whether that takes
    /// effect.
    pub(super) is_forced: bool,
    /// The node list from the proposer's configuration, which counts as version 0.
    own_list: Arc<AgreedView>,
    /// Every address that the proposer has connected to. Removed nodes stay connected, so that the new node list can be
    /// stored on them, too.
    addresses: Vec<Arc<str>>,
    nodes: Vec<Arc<dyn Voter>>,
    connector: Arc<dyn Connector>,
    runtime: Runtime,
}

impl Acceptors {
    pub(crate) fn new(
        own_list: Vec<Arc<str>>,
        prefix: Arc<str>,
        connector: Arc<dyn Connector>,
        times: Times,
        runtime: Runtime,
    ) -> Acceptors {
        let view = Arc::new(AgreedView::initial(own_list.iter().cloned()));
        Acceptors {
            nodes: connector.connect(&own_list, &view),
            addresses: own_list,
            own_list: view.clone(),
            view,
            times,
            prefix,
            is_forced: false,
            connector,
            runtime,
        }
    }

    /// Connects to the nodes of the current node list and to `others`. Returns all their addresses, sorted and without
    /// duplicates.
    fn connect_with(&mut self, others: &[Arc<str>]) -> Vec<Arc<str>> {
        let mut addresses = [&self.view.addresses(), others].concat();
        addresses.sort_unstable();
        addresses.dedup();
        let mut new = addresses.clone();
        new.retain(|address| !self.addresses.contains(address));
        if !new.is_empty() {
            self.addresses.extend(new);
            self.nodes = self.connector.connect(&self.addresses, &self.own_list);
        }
        addresses
    }

    /// Reads the current nodes, and the `candidates` for joining. If they store a later view of this set, adopts that view and
    /// reads again.
    pub(super) async fn survey(&mut self, candidates: &[Arc<str>]) -> Survey {
        loop {
            let in_view = self.view.addresses();
            let addresses = self.connect_with(candidates);
            let survey = self.update(addresses, |_| None).await;
            let stored: Vec<_> = survey
                .snapshots
                .iter()
                .filter_map(|(address, snapshot)| {
                    let view = snapshot.as_ref().ok()?.acceptor.view.clone()?;
                    (in_view.contains(address) || view.is_of_same_set(&self.view)).then_some(view)
                })
                .collect();
            match self.view.view_to_follow(&stored) {
                Some(view) => self.view = view.clone(),
                None => return survey,
            }
        }
    }

    /// Reads every node that this proposer has connected to, including nodes that have been removed from the set.
    pub(super) async fn survey_all(&self) -> Survey {
        self.update(self.addresses.clone(), |_| None).await
    }

    /// Adopts a newly agreed view, and stores it on its own nodes and on those of the previous list (N5).
    ///
    /// With force, it also overwrites the view on a node that has been removed from another node set (N14). And it
    /// updates the nodes that were removed from this set earlier, which would otherwise redirect clients to the lost
    /// members.
    pub(super) async fn install(&mut self, view: Arc<AgreedView>) -> Survey {
        let listed = self.connect_with(&view.addresses());
        self.view = view;
        let view = &self.view;
        let may_force = self.may_force();
        let addresses = if may_force { &self.addresses } else { &listed };
        self.update(addresses.clone(), |snapshot| {
            let is_listed = listed.contains(&snapshot.address);
            if is_listed && may_force && snapshot.has_left_foreign_set(view) {
                Acceptor::default().install(view)
            } else if !is_listed && snapshot.acceptor.view.is_none() {
                None
            } else {
                snapshot.acceptor.install(view)
            }
        })
        .await
    }

    /// Returns whether a step may go on without a quorum, as the user has asked (force). It may not while the proposer
    /// lacks the URL of a listed node, because that node may be alive.
    pub(super) fn may_force(&self) -> bool {
        self.is_forced && self.has_all_urls()
    }

    fn has_all_urls(&self) -> bool {
        let addresses = self.view.addresses();
        addresses.iter().all(|address| self.node(address).is_ok())
    }

    /// Applies `change` to the acceptor state of each node, in parallel. Where `change` returns `None`, the node is
    /// only read. Returns the resulting states.
    pub(super) async fn update(
        &self,
        addresses: Vec<Arc<str>>,
        change: impl Fn(&NodeSnapshot) -> Option<Acceptor> + Sync,
    ) -> Survey {
        let snapshots = join_all(addresses.iter().map(|address| self.update_one(address, &change))).await;
        let stored = snapshots
            .iter()
            .flatten()
            .filter_map(|snapshot| snapshot.agreement.window);
        let stored = stored.reduce(Window::strictest);
        // Each client registers its longest lease TTL on the nodes, but the nodes may have lost that registration. The stored guard
        // window bounds every lease even then.
        let stored_bound = stored.map(|stored| stored.longest + heartbeat_period(stored.longest));
        let own_bound = (self.times.own_window.is_some() || stored.is_none()).then_some(self.times.window);
        Survey {
            view: self.view.clone(),
            snapshots: addresses.into_iter().zip(snapshots).collect(),
            window: stored_bound.max(own_bound).unwrap_or_default(),
            stored_window: stored,
            is_guarded: self.times.is_guarded,
            has_all_urls: self.has_all_urls(),
            may_force: self.may_force(),
        }
    }

    /// Reads one node, and applies `change` by compare-and-set. Returns the node's last state, which lacks the change
    /// if all attempts failed.
    async fn update_one(
        &self,
        address: &Arc<str>,
        change: &impl Fn(&NodeSnapshot) -> Option<Acceptor>,
    ) -> Result<NodeSnapshot, Fault> {
        let mut snapshot = self.read(address, None).await?;
        for _ in 0..MAX_SWAP_ATTEMPTS {
            let Some(new) = change(&snapshot).filter(|new| *new != snapshot.acceptor) else {
                break;
            };
            let swap = Swap {
                memory: snapshot.agreement.memory,
                expected: snapshot.agreement.state,
                new: new.encode(),
            };
            snapshot = self.read(address, Some(swap)).await?;
        }
        Ok(snapshot)
    }

    /// Returns a node's state, after applying the compare-and-set `swap` if there is one.
    async fn read(&self, address: &Arc<str>, swap: Option<Swap>) -> Result<NodeSnapshot, Fault> {
        let agreement = self
            .with_timeout(self.node(address)?.admin().agreement(swap))
            .await?;
        let acceptor = Acceptor::decode(&agreement.state)
            .ok_or_else(|| Fault::protocol("the node list stored on this node is damaged"))?;
        Ok(NodeSnapshot {
            address: address.clone(),
            agreement,
            acceptor,
        })
    }

    /// Returns the node at `address`. Fails if the proposer is not allowed to connect to it.
    pub(super) fn node(&self, address: &str) -> Result<&Arc<dyn Voter>, Fault> {
        let node = self.nodes.iter().find(|node| **node.name() == *address);
        node.ok_or_else(Fault::unknown_node)
    }

    pub(super) async fn with_timeout<T>(
        &self,
        call: BoxFuture<'static, Result<T, Fault>>,
    ) -> Result<T, Fault> {
        self.request_timeout().apply(call).await
    }

    /// Gives access to the counters and completion marks of a surveyed node.
    pub(super) fn data(&self, snapshot: &NodeSnapshot) -> Result<NodeData, Fault> {
        Ok(NodeData {
            node: self.node(&snapshot.address)?.clone(),
            state: snapshot.agreement.clone(),
            timeout: self.request_timeout(),
        })
    }

    pub(super) fn request_timeout(&self) -> RequestTimeout {
        RequestTimeout {
            runtime: self.runtime.clone(),
            after: self.times.timeout,
        }
    }

    pub(super) async fn sleep(&self, time: Duration) {
        sleep_until(&self.runtime, Instant::now() + time).await;
    }
}
