//! A proposer's nodes: reads and changes their states, and follows the views that they store.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use tokio::time::Instant;

use super::survey::{Reading, Survey};
use crate::node::{Connector, Fault, Node, Swap};
use crate::protocol::set::acceptor::Acceptor;
use crate::protocol::set::agreed_view::AgreedView;
use crate::protocol::set::restart_guard::{Window, heartbeat_period};
use crate::sys::runtime::Runtime;
use crate::sys::timer::{sleep_until, timeout};

/// Most writes for one change of a node's state. Another process may write in between.
const MOST_SWAPS: u32 = 4;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Times {
    /// The proposer's own guard window plus the heartbeat period, and whether the user has set that window.
    pub(crate) window: Duration,
    pub(crate) is_window_set: bool,
    pub(crate) is_guarded: bool,
    /// How long a node may take to answer, and how long a failed step is repeated.
    pub(crate) timeout: Duration,
}

pub(crate) struct Acceptors {
    /// The latest view that is known to be decided.
    pub(super) view: Arc<AgreedView>,
    pub(super) times: Times,
    pub(super) prefix: Arc<str>,
    /// Whether the user has asked for force. [`Survey::may_force`] tells whether it has an effect.
    pub(super) is_forced: bool,
    own_list: Arc<AgreedView>,
    /// All addresses that were needed so far. Nodes that have left stay connected, to be told so.
    addresses: Vec<Arc<str>>,
    nodes: Vec<Arc<dyn Node>>,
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

    /// Connects to the view's nodes and to `others`. Returns their addresses, each once.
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

    /// Reads the view's nodes and the `candidates`. Moves to the latest view of this set that they store.
    pub(super) async fn survey(&mut self, candidates: &[Arc<str>]) -> Survey {
        loop {
            let of_view = self.view.addresses();
            let addresses = self.connect_with(candidates);
            let survey = self.update(addresses, |_| None).await;
            let stored = survey.readings.iter().filter_map(|(address, reading)| {
                let view = reading.as_ref().ok()?.acceptor.view.clone()?;
                (of_view.contains(address) || view.is_of_same_set(&self.view)).then_some(view)
            });
            match self.view.view_to_follow(&Vec::from_iter(stored)) {
                Some(view) => self.view = view.clone(),
                None => return survey,
            }
        }
    }

    /// Reads every node that this proposer has met, also those that have left.
    pub(super) async fn survey_all(&self) -> Survey {
        self.update(self.addresses.clone(), |_| None).await
    }

    /// Moves to a decided view, and installs it on its nodes and on those of the view before (N5).
    ///
    /// Force also overwrites the view of another set that a node has left (N14). It installs the view on nodes that have left this
    /// set, too: they would otherwise lead clients to the lost members.
    pub(super) async fn install(&mut self, view: Arc<AgreedView>) -> Survey {
        let listed = self.connect_with(&view.addresses());
        self.view = view;
        let (view, may_force) = (&self.view, self.may_force());
        let install = |reading: &Reading| match listed.contains(&reading.address) {
            true if may_force && reading.has_left_other_set(view) => Acceptor::default().install(view),
            false if reading.acceptor.view.is_none() => None,
            _ => reading.acceptor.install(view),
        };
        let addresses = if may_force { &self.addresses } else { &listed };
        self.update(addresses.clone(), install).await
    }

    /// Returns whether force applies. It does not if this client may not connect to some node, which may be alive.
    pub(super) fn may_force(&self) -> bool {
        self.is_forced && self.knows_all()
    }

    fn knows_all(&self) -> bool {
        let addresses = self.view.addresses();
        addresses.iter().all(|address| self.node(address).is_ok())
    }

    /// Applies `change` to each node's state, unless it returns `None`. Returns the states afterwards.
    pub(super) async fn update(
        &self,
        addresses: Vec<Arc<str>>,
        change: impl Fn(&Reading) -> Option<Acceptor>,
    ) -> Survey {
        let readings = join_all(addresses.iter().map(|address| self.update_one(address, &change))).await;
        let stored = readings
            .iter()
            .flatten()
            .filter_map(|reading| reading.node.window);
        let stored = stored.reduce(Window::and);
        // Use the stored window, because the nodes may have lost a holder's registration.
        let of_set = stored.map(|stored| stored.longest + heartbeat_period(stored.longest));
        let own = (self.times.is_window_set || stored.is_none()).then_some(self.times.window);
        Survey {
            view: self.view.clone(),
            readings: addresses.into_iter().zip(readings).collect(),
            window: of_set.max(own).unwrap_or_default(),
            stored,
            is_guarded: self.times.is_guarded,
            knows_all: self.knows_all(),
            may_force: self.may_force(),
        }
    }

    async fn update_one(
        &self,
        address: &Arc<str>,
        change: &impl Fn(&Reading) -> Option<Acceptor>,
    ) -> Result<Reading, Fault> {
        let mut reading = self.read(address, None).await?;
        for _ in 0..MOST_SWAPS {
            let Some(new) = change(&reading).filter(|new| *new != reading.acceptor) else {
                break;
            };
            let swap = Swap {
                memory: reading.node.memory,
                expected: reading.node.state,
                new: new.encode(),
            };
            reading = self.read(address, Some(swap)).await?;
        }
        Ok(reading)
    }

    async fn read(&self, address: &Arc<str>, swap: Option<Swap>) -> Result<Reading, Fault> {
        let node = self.in_time(self.node(address)?.agreement(swap)).await?;
        let acceptor = Acceptor::decode(&node.state).ok_or_else(|| Fault::Protocol {
            detail: "its record has a damaged list of nodes".into(),
        })?;
        Ok(Reading {
            address: address.clone(),
            node,
            acceptor,
        })
    }

    pub(super) fn node(&self, address: &str) -> Result<&Arc<dyn Node>, Fault> {
        let node = self.nodes.iter().find(|node| **node.name() == *address);
        node.ok_or_else(|| Fault::Disconnected {
            reason: "unknown to this client: give it the URL, or let it follow changes".into(),
        })
    }

    pub(super) async fn in_time<T>(&self, call: BoxFuture<'static, Result<T, Fault>>) -> Result<T, Fault> {
        let after = self.times.timeout;
        timeout(&self.runtime, after, call)
            .await
            .unwrap_or(Err(Fault::Timeout { after }))
    }

    pub(super) async fn sleep(&self, time: Duration) {
        sleep_until(&self.runtime, Instant::now() + time).await;
    }
}
