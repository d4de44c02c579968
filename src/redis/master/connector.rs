//! Connects a client to the nodes of its current view, and disconnects those that have left (N13).

use std::collections::HashSet;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};

use futures_util::future::{BoxFuture, FutureExt, ready};
use tokio::runtime::Handle;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::RedisNode;
use crate::node::{Connector, ListConflict, Node, NodeSet};
use crate::protocol::set::agreed_view::AgreedView;
use crate::protocol::set::restart_guard::Window;
use crate::redis::config::address_book::AddressBook;
use crate::redis::config::node_config::NodeConfig;
use crate::redis::config::settings::Settings;
use crate::redis::connection::link::endpoint::Endpoint;
use crate::redis::connection::link::time::ServerTime;
use crate::redis::connection::probe::RunIds;
use crate::redis::connection::pubsub::subscriber::Subscribers;
use crate::redis::discovery::cluster::Cluster;
use crate::redis::discovery::poll::Witnesses;
use crate::redis::heartbeat::{Heartbeat, Roster};
use crate::redis::scripts::client_info;
use crate::redis::wire::address::Addresses;
use crate::redis::wire::connect_timeout::Patience;
use crate::sys::clock::Clock;
use crate::sys::mutex::lock;

/// What the connectors of one client's partitions share (G9). Nodes that are no cluster's slots share only the warnings.
#[derive(Clone, Default)]
pub(crate) struct SharedBySlots {
    cluster: Option<Arc<Cluster>>,
    subscribers: Subscribers,
    in_step_from: Option<Instant>,
    warned_of_settings: Arc<Mutex<HashSet<String>>>,
}

impl SharedBySlots {
    pub(crate) fn new(book: &AddressBook, settings: &Settings) -> SharedBySlots {
        let Some(slot) = book.own.first().filter(|node| node.is_on_cluster()) else {
            return SharedBySlots::default();
        };
        let name = client_info::connection_name(&settings.client);
        let takes_locks = settings.rules.participation.registers();
        let cluster = Cluster::new(slot, &settings.prefix, &name, takes_locks, settings.timeout);
        SharedBySlots {
            cluster: Some(Arc::new(cluster)),
            subscribers: Subscribers::default(),
            in_step_from: (slot.partitions() > 1).then(Instant::now),
            warned_of_settings: Arc::default(),
        }
    }
}

/// The masters of one set of one client. No server may appear twice among them.
pub(crate) struct RedisConnector {
    book: AddressBook,
    settings: Settings,
    shared: SharedBySlots,
    runtime: Handle,
    clock: Clock,
    run_ids: Arc<RunIds>,
    heartbeat: Arc<Heartbeat>,
    connected: Mutex<Vec<Arc<RedisNode>>>,
    /// How many nodes were made so far.
    made: AtomicUsize,
    /// Ends the heartbeats when the connector is dropped.
    stop: (CancellationToken, DropGuard),
}

impl RedisConnector {
    pub(crate) fn new(
        book: AddressBook,
        settings: Settings,
        shared: SharedBySlots,
        runtime: &Handle,
        clock: &Clock,
        closed: CancellationToken,
    ) -> RedisConnector {
        let stop = CancellationToken::new();
        RedisConnector {
            heartbeat: Arc::new(Heartbeat::new(
                &settings,
                clock.clone(),
                closed,
                shared.in_step_from,
            )),
            book,
            settings,
            shared,
            runtime: runtime.clone(),
            clock: clock.clone(),
            run_ids: Arc::default(),
            connected: Mutex::default(),
            made: AtomicUsize::new(0),
            stop: (stop.clone(), stop.drop_guard()),
        }
    }

    /// Starts the heartbeats (M3). Views that the nodes have installed go to `set`.
    pub(crate) fn start_heartbeats(&self, set: Weak<NodeSet>) {
        let heartbeats = self.heartbeat.clone().keep(set);
        self.runtime
            .spawn(self.stop.0.clone().run_until_cancelled_owned(heartbeats));
    }

    pub(crate) fn connected(&self) -> Vec<Arc<RedisNode>> {
        lock(&self.connected).clone()
    }

    fn endpoint(&self, config: NodeConfig) -> Endpoint {
        let cluster = self.shared.cluster.as_ref();
        let (settings, name) = (&self.settings, config.name().clone());
        let client_name: Arc<str> = client_info::connection_name(&settings.client).into();
        Endpoint {
            number: self.made.fetch_add(1, Relaxed),
            time: Arc::new(ServerTime::new(name.clone(), self.clock.clone())),
            name,
            addresses: Addresses::new(config.config()),
            witnesses: Witnesses::of(
                &config,
                &client_name,
                cluster.map(|cluster| &cluster.witness_links),
            ),
            cluster: cluster.cloned(),
            // Two slots on one server are two nodes (G4).
            run_ids: if config.is_on_cluster() {
                Arc::default()
            } else {
                self.run_ids.clone()
            },
            prefix: config.key_prefix(&settings.prefix),
            common_prefix: settings.prefix.clone(),
            node: config,
            timeout: settings.timeout,
            patience: Patience::new(settings.timeout),
            announcement_patience: Patience::new(settings.timeout),
            rules: settings.rules,
            window: self.heartbeat.window.subscribe(),
            rejected_incarnation: Arc::default(),
            last_used: Default::default(),
            client_name,
            warned: Mutex::default(),
            warned_of_settings: self.shared.warned_of_settings.clone(),
        }
    }
}

impl Connector for RedisConnector {
    fn connect(&self, addresses: &[Arc<str>], view: &Arc<AgreedView>) -> Vec<Arc<dyn Node>> {
        let mut connected = lock(&self.connected);
        // Retire first: the view may have the same server under another address.
        let leaving = connected.iter().filter(|node| !addresses.contains(node.name()));
        leaving.for_each(|node| node.retire());
        let node_at = |address: &Arc<str>| {
            let known = connected.iter().find(|node| node.name() == address).cloned();
            known.or_else(|| {
                let (endpoint, subscribers) = (
                    self.endpoint(self.book.find(address)?),
                    self.shared.subscribers.clone(),
                );
                Some(Arc::new(RedisNode::start(
                    endpoint,
                    &self.heartbeat,
                    subscribers,
                    &self.runtime,
                )))
            })
        };
        *connected = addresses.iter().filter_map(node_at).collect();
        let is_outdated = connected.len() < addresses.len() && view.target.is_none();
        self.heartbeat.set_roster(Roster {
            nodes: connected.iter().map(|node| node.participant.clone()).collect(),
            agreed: Some(view.clone()).filter(|view| view.version() > 0),
            conflict: is_outdated.then(|| ListConflict::with_agreed(&self.book.own_list(), view)),
        });
        connected
            .iter()
            .map(|node| node.clone() as Arc<dyn Node>)
            .collect()
    }

    fn window(&self) -> Option<Window> {
        *lock(&self.heartbeat.admitted_window)
    }

    fn leave(&self) -> BoxFuture<'static, ()> {
        match self.heartbeat.has_to_leave() {
            // The caller may be on a runtime without timers.
            true => self
                .runtime
                .spawn(self.heartbeat.clone().leave())
                .map(drop)
                .boxed(),
            false => ready(()).boxed(),
        }
    }
}
