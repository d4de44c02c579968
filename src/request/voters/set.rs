//! The node set of one client. It holds the current view and follows operators' changes to it (N2, N13).

use std::future::ready;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use tokio::sync::watch;

use super::nodes::Nodes;
use super::voter::{Inspect, NodeHealth, Voter};
use crate::node::{Admin, Agreement, KeyPage, KeyState, Swap};
use crate::protocol::node::fault::{Fault, ListConflict};
use crate::protocol::node::machine::NodeState;
use crate::protocol::set::agreed_view::AgreedView;
use crate::protocol::set::restart_guard::Window;
use crate::request::broadcast::Responder;
use crate::sys::changes::ChangeCount;
use crate::sys::mutex::lock;
use crate::sys::{log, metrics};

const LOG_TARGET: &str = module_path!();

/// Creates nodes from their addresses, and tells what concerns all of them.
pub(crate) trait Connector: Send + Sync + 'static {
    /// Returns the nodes at `addresses`, for use with `view`, and disconnects all others. Leaves out the addresses that this
    /// client may not connect to. An address that was also in the previous call keeps its node.
    fn connect(&self, addresses: &[Arc<str>], view: &Arc<AgreedView>) -> Vec<Arc<dyn Voter>>;

    /// Returns a future that completes when any node's health may have changed.
    fn health_changed(&self) -> BoxFuture<'static, ()>;

    /// Returns the guard window that the nodes store, if any.
    fn window(&self) -> Option<Window> {
        None
    }

    /// Returns whether a configured node replaces a failed master by itself, as a Sentinel group or a cluster does.
    fn fails_over(&self) -> bool {
        false
    }

    /// Returns whether the nodes are known to have been in use, as opposed to new.
    fn was_used(&self) -> bool {
        false
    }

    /// Records that a lease's keys may stay for `min_hold` from now, even if the lease is released earlier. `leave` allows for that (M4).
    fn record_min_hold(&self, _min_hold: Duration) {}

    /// Called at shutdown. Withdraws the client's registration, if it would block clients with a different list for long (M4).
    fn leave(&self) -> BoxFuture<'static, ()> {
        ready(()).boxed()
    }
}

/// The nodes of one client.
pub(crate) struct NodeSet {
    current: Mutex<Nodes>,
    /// The addresses that the client was configured with.
    own_list: Vec<Arc<str>>,
    pub(crate) connector: Arc<dyn Connector>,
    /// A copy of [`Connector::fails_over`], which each acquire reads.
    pub(crate) fails_over: bool,
    changes: ChangeCount,
    published: watch::Sender<Arc<AgreedView>>,
}

impl NodeSet {
    pub(crate) fn new(nodes: Nodes, connector: Arc<dyn Connector>) -> NodeSet {
        NodeSet {
            own_list: nodes.view().members(),
            published: watch::Sender::new(nodes.view().clone()),
            current: Mutex::new(nodes),
            fails_over: connector.fails_over(),
            connector,
            changes: ChangeCount::default(),
        }
    }

    pub(crate) fn current(&self) -> Nodes {
        lock(&self.current).clone()
    }

    pub(crate) fn version(&self) -> u64 {
        lock(&self.current).version()
    }

    /// Switches to a view that a node stores, if it is newer than the current one.
    pub(crate) fn learn(&self, view: &Arc<AgreedView>) {
        self.learn_from(std::slice::from_ref(view));
    }

    /// Switches to the newest view that the nodes store, if it is newer than the current one.
    pub(crate) fn learn_from(&self, stored: &[Arc<AgreedView>]) {
        let current = lock(&self.current);
        if let Some(view) = current.view().view_to_follow(stored) {
            self.switch(current, view);
        }
    }

    /// Switches to the view that another client with the same configuration has followed, if it is newer than the current one (L14).
    pub(crate) fn inherit(&self, view: &Arc<AgreedView>) {
        let current = lock(&self.current);
        if view.version() > current.version() {
            self.switch(current, view);
        }
    }

    fn switch(&self, mut current: MutexGuard<'_, Nodes>, view: &Arc<AgreedView>) {
        let addresses = view.addresses();
        let connected = self.connector.connect(&addresses, view);
        let conflict = ListConflict::with_agreed(&self.own_list, view);
        let unknown = |name: &Arc<str>| -> Arc<dyn Voter> {
            Arc::new(UnknownNode {
                name: name.clone(),
                fault: Fault::OtherNodes(conflict.clone()),
            })
        };
        *current = Nodes::of(view.clone(), |address| {
            let node = connected.iter().find(|node| node.name() == address);
            node.cloned().unwrap_or_else(|| unknown(address))
        });
        drop(current);
        // Publish outside the mutex: a user may call the client while borrowing from the receiver.
        let is_later = self.published.send_if_modified(|known| {
            let is_later = view.version() > known.version();
            if is_later {
                *known = view.clone();
            }
            is_later
        });
        if is_later {
            metrics::view(view.version(), view.target.is_some());
        }
        self.changes.add();
        log::info!(target: LOG_TARGET, version = view.version(), nodes = %view, "the set of nodes has changed");
        if connected.len() < addresses.len() {
            log::warn!(target: LOG_TARGET, "some nodes of the set are unknown to this client: {conflict}");
        }
    }

    /// Waits until the client has switched to a newer view than that of `nodes`. Cancel safe.
    pub(crate) async fn changed_since(&self, nodes: &Nodes) {
        let mut count = self.changes.count();
        while self.version() == nodes.version() {
            count = self.changes.after(count).await;
        }
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Arc<AgreedView>> {
        self.published.subscribe()
    }
}

/// Stands in for a member of the node list whose address this client may not connect to. It is always down.
#[derive(Debug)]
struct UnknownNode {
    name: Arc<str>,
    fault: Fault,
}

impl Voter for UnknownNode {
    fn name(&self) -> &Arc<str> {
        &self.name
    }

    fn submit(&self, responder: Responder) {
        responder.answer(Err(self.fault.clone()));
    }

    fn health(&self, _: Option<Duration>) -> NodeHealth {
        NodeHealth {
            name: self.name.clone(),
            state: NodeState::Down(self.fault.clone()),
            left_out: None,
            is_recovering: false,
            is_monitored: true,
        }
    }

    fn admin(&self) -> &dyn Admin {
        self
    }
}

impl Inspect for UnknownNode {
    fn inspect(&self, _: Arc<[Arc<str>]>) -> BoxFuture<'static, Result<Vec<KeyState>, Fault>> {
        ready(Err(self.fault.clone())).boxed()
    }
}

impl Admin for UnknownNode {
    fn agreement(&self, _: Option<Swap>) -> BoxFuture<'static, Result<Agreement, Fault>> {
        ready(Err(self.fault.clone())).boxed()
    }

    fn scan(&self, _: &str, _: u64) -> BoxFuture<'static, Result<KeyPage, Fault>> {
        ready(Err(self.fault.clone())).boxed()
    }
}
