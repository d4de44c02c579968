//! Creates the Redis nodes of one node set. After a change of the set, connects to new nodes and retires those that have left (N13).

use std::collections::HashSet;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, ready};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::RedisNode;
use crate::node::{Fault, ListConflict};
use crate::protocol::set::agreed_view::AgreedView;
use crate::protocol::set::restart_guard::Window;
use crate::redis::config::address_book::AddressBook;
use crate::redis::config::node_config::NodeConfig;
use crate::redis::config::settings::Settings;
use crate::redis::connection::link::endpoint::Endpoint;
use crate::redis::connection::link::run_ids::RunIds;
use crate::redis::connection::link::time::{ServerTime, UptimeClock};
use crate::redis::connection::one_master::OneMaster;
use crate::redis::connection::pubsub::subscriber::Subscribers;
use crate::redis::discovery::cluster::Cluster;
use crate::redis::discovery::last_polls::LastPolls;
use crate::redis::discovery::poll::DiscoveryPeers;
use crate::redis::heartbeat::{Heartbeat, Targets};
use crate::redis::scripts::client_info::{self, FurtherNodes};
use crate::redis::wire::address::Addresses;
use crate::redis::wire::hedge::ConnectHedge;
use crate::redis::wire::stage::Progress;
use crate::request::{Connector, NodeSet, Voter};
use crate::sys::changes::ChangeCount;
use crate::sys::clock::Clock;
use crate::sys::mutex::lock;
use crate::sys::runtime::Runtime;

/// What one client's partitions on a Redis Cluster share. Each has its own connector (G9).
#[derive(Clone, Default)]
pub(crate) struct SharedBySlots {
    /// `None` if the nodes are not hash slots of a cluster.
    cluster: Option<Arc<Cluster>>,
    last_polls: LastPolls,
    subscribers: Subscribers,
    /// The common start of the heartbeat schedules of all node sets on the cluster, so that their heartbeats coincide.
    schedule_origin: Option<Instant>,
    warned_of_settings: Arc<Mutex<HashSet<String>>>,
    /// A time by which all minimum holds have ended.
    min_holds_end: Arc<Mutex<Option<Instant>>>,
}

impl SharedBySlots {
    pub(crate) fn new(book: &AddressBook, settings: &Settings, last_polls: LastPolls) -> SharedBySlots {
        let Some(slot) = book.own.first().filter(|node| node.is_on_cluster()) else {
            return SharedBySlots {
                last_polls,
                ..SharedBySlots::default()
            };
        };
        let name = client_info::connection_name(&settings.client);
        let takes_locks = settings.rules.participation.registers();
        let cluster = Cluster::new(
            slot,
            &settings.prefix,
            &name,
            &last_polls,
            takes_locks,
            settings.timeout,
        );
        SharedBySlots {
            cluster: Some(Arc::new(cluster)),
            last_polls,
            subscribers: Subscribers::default(),
            schedule_origin: (slot.partitions() > 1).then(Instant::now),
            warned_of_settings: Arc::default(),
            min_holds_end: Arc::default(),
        }
    }
}

/// Owns the nodes of one node set, and their heartbeat.
pub(crate) struct RedisConnector {
    book: AddressBook,
    settings: Settings,
    shared: SharedBySlots,
    runtime: Runtime,
    uptime: UptimeClock,
    run_ids: Arc<RunIds>,
    heartbeat: Arc<Heartbeat>,
    /// Rises whenever the state machine of any node has changed, or the nodes themselves have.
    health_changes: Arc<ChangeCount>,
    nodes: Mutex<Vec<Arc<RedisNode>>>,
    next_node_number: AtomicUsize,
    stop_heartbeats: CancellationToken,
    _stop_on_drop: DropGuard,
}

impl RedisConnector {
    pub(crate) fn new(
        book: AddressBook,
        settings: Settings,
        shared: SharedBySlots,
        runtime: &Runtime,
        clock: &Clock,
        closed: CancellationToken,
    ) -> RedisConnector {
        let uptime = UptimeClock::start(clock.clone());
        let stop_heartbeats = CancellationToken::new();
        RedisConnector {
            heartbeat: Arc::new(Heartbeat::new(
                &settings,
                uptime.clone(),
                closed,
                shared.schedule_origin,
            )),
            book,
            settings,
            shared,
            runtime: runtime.clone(),
            uptime,
            run_ids: Arc::default(),
            health_changes: Arc::default(),
            nodes: Mutex::default(),
            next_node_number: AtomicUsize::new(0),
            _stop_on_drop: stop_heartbeats.clone().drop_guard(),
            stop_heartbeats,
        }
    }

    /// Spawns the heartbeat task. It passes changes of the node set, which it reads from the nodes, on to `set` (M3).
    pub(crate) fn start_heartbeats(&self, set: Weak<NodeSet>) {
        let heartbeats = self.heartbeat.clone().run(set);
        self.runtime
            .spawn_supervised(self.stop_heartbeats.clone().run_until_cancelled_owned(heartbeats));
    }

    /// Returns the fault of a node whose first connection attempt has outlasted the caller's timeout.
    pub(crate) fn timed_out(&self, address: &Arc<str>) -> Fault {
        let nodes = lock(&self.nodes);
        let node = nodes.iter().find(|node| node.name() == address);
        node.map_or_else(Fault::not_connected_yet, |node| {
            node.handle.endpoint.progress.timed_out()
        })
    }

    /// Starts connecting to a node. Returns `None` if the client is not allowed to connect to that address.
    fn start_node(&self, address: &Arc<str>) -> Option<Arc<RedisNode>> {
        let node = RedisNode::start(
            self.endpoint(self.book.find(address)?),
            &self.heartbeat,
            self.health_changes.clone(),
            self.shared.subscribers.clone(),
            &self.runtime,
        );
        Some(Arc::new(node))
    }

    fn endpoint(&self, config: NodeConfig) -> Endpoint {
        let settings = &self.settings;
        let cluster = self.shared.cluster.as_ref();
        let name = config.name().clone();
        let client_name: Arc<str> = client_info::connection_name(&settings.client).into();
        Endpoint {
            number: self.next_node_number.fetch_add(1, Relaxed),
            time: Arc::new(ServerTime::new(name.clone(), self.uptime.clone())),
            name,
            addresses: Addresses::new(config.config()),
            one_master: OneMaster::new(
                self.shared.last_polls.known_masters(config.name()),
                settings.rules.is_guarded,
            ),
            discovery: DiscoveryPeers::of(
                &config,
                &client_name,
                cluster.map(|cluster| &cluster.peer_connections),
                settings.timeout,
            )
            .map(|peers| peers.sharing(&self.shared.last_polls, config.name())),
            cluster: cluster.cloned(),
            // Two hash slots may be on the same server, so slots are exempt from the check for duplicate servers (G4).
            run_ids: if config.is_on_cluster() {
                Arc::default()
            } else {
                self.run_ids.clone()
            },
            prefix: config.key_prefix(&settings.prefix),
            common_prefix: settings.prefix.clone(),
            node: config,
            timeout: settings.timeout,
            carrier: settings.carrier,
            lock_hedge: ConnectHedge::new(settings.timeout),
            pubsub_hedge: ConnectHedge::new(settings.timeout),
            progress: Progress::default(),
            rules: settings.rules,
            window: self.heartbeat.window.clone(),
            was_full: false.into(),
            last_used: Mutex::default(),
            last_server: Mutex::default(),
            signs_of_move: ChangeCount::default(),
            has_clock_lead: Default::default(),
            lacks_cluster_info: Default::default(),
            client_name,
            warned: Mutex::default(),
            warned_of_settings: self.shared.warned_of_settings.clone(),
        }
    }
}

impl Connector for RedisConnector {
    fn connect(&self, addresses: &[Arc<str>], view: &Arc<AgreedView>) -> Vec<Arc<dyn Voter>> {
        let mut nodes = lock(&self.nodes);
        // Disconnect the removed nodes first. The new list may name the same server by another address, which would
        // otherwise be rejected as a duplicate.
        for node in nodes.iter() {
            if !addresses.contains(node.name()) {
                node.retire();
            }
        }
        let previous = std::mem::take(&mut *nodes);
        for address in addresses {
            let existing = previous.iter().find(|node| node.name() == address).cloned();
            nodes.extend(existing.or_else(|| self.start_node(address)));
        }
        let lacks_members = nodes.len() < addresses.len() && view.target.is_none();
        self.heartbeat.set_targets(Targets {
            nodes: nodes.iter().map(|node| node.handle.clone()).collect(),
            agreed: (view.version() > 0).then(|| view.clone()),
            conflict: lacks_members.then(|| ListConflict::with_agreed(&self.book.own_list(), view)),
            further_nodes: if self.book.follows {
                FurtherNodes::Any
            } else {
                FurtherNodes::Only(self.book.names_beyond(addresses))
            },
        });
        self.health_changes.add();
        nodes.iter().map(|node| node.clone() as Arc<dyn Voter>).collect()
    }

    fn health_changed(&self) -> BoxFuture<'static, ()> {
        let changes = self.health_changes.clone();
        let seen = changes.count();
        async move { changes.after(seen).await }.map(drop).boxed()
    }

    fn window(&self) -> Option<Window> {
        self.heartbeat.window.applied()
    }

    fn fails_over(&self) -> bool {
        self.book.own.iter().any(NodeConfig::fails_over)
    }

    fn was_used(&self) -> bool {
        self.heartbeat.was_used.load(Relaxed)
    }

    fn record_min_hold(&self, min_hold: Duration) {
        let mut end = lock(&self.shared.min_holds_end);
        *end = (*end).max(Some(Instant::now() + min_hold));
    }

    fn leave(&self) -> BoxFuture<'static, ()> {
        if !self.heartbeat.has_to_leave() {
            return ready(()).boxed();
        }
        let has_min_hold_left = *lock(&self.shared.min_holds_end) > Some(Instant::now());
        // Spawned, because the caller may run on a runtime without timers.
        self.runtime
            .spawn(self.heartbeat.clone().leave(has_min_hold_left))
            .map(drop)
            .boxed()
    }
}
