//! How to reach one node, and the data that all connections to that node share.

use std::collections::HashSet;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::Instant;

use super::run_ids::RunIds;
use super::time::ServerTime;
use super::window::StoredWindow;
use crate::node::Fault;
use crate::protocol::node::fault::further_advice;
use crate::protocol::node::fault::reason::Cause;
use crate::protocol::set::incarnation::{ClockLead, IncarnationId};
use crate::protocol::set::poll::Master;
use crate::redis::config::node_config::NodeConfig;
use crate::redis::config::rules::Rules;
use crate::redis::connection::one_master::OneMaster;
use crate::redis::connection::servers_behind::several_servers;
use crate::redis::discovery::cluster::Cluster;
use crate::redis::discovery::poll::DiscoveryPeers;
use crate::redis::discovery::route::Route;
use crate::redis::wire::address::Addresses;
use crate::redis::wire::carrier::Carrier;
use crate::redis::wire::hedge::ConnectHedge;
use crate::redis::wire::socket::Connection;
use crate::redis::wire::stage::{Progress, Stage};
use crate::sys::changes::ChangeCount;
use crate::sys::mutex::lock;
use crate::sys::{log, micros};

const LOG_TARGET: &str = "quorlock::redis::settings";
/// A target of its own lets a process that connects every minute hide the warning.
const EVICTION_TARGET: &str = "quorlock::eviction";
/// The tool hides `LOG_TARGET` in commands that show the servers' settings, but those do not show this warning.
const SEVERAL_MASTERS_TARGET: &str = "quorlock::redis";

pub(crate) struct Endpoint {
    /// Identifies the node in `run_ids`.
    pub(crate) number: usize,
    pub(crate) name: Arc<str>,
    pub(crate) node: NodeConfig,
    pub(crate) addresses: Addresses,
    /// Chooses the master among the `addresses` of a standalone server.
    pub(crate) one_master: OneMaster,
    /// The sentinels or cluster masters that name this node's master. `None` for a node with a fixed address.
    pub(crate) discovery: Option<DiscoveryPeers>,
    /// Present if the node is a hash slot of a cluster.
    pub(crate) cluster: Option<Arc<Cluster>>,
    /// The server processes behind all nodes of the set. Reveals a server that is listed twice.
    pub(crate) run_ids: Arc<RunIds>,
    /// The prefix of the node's keys. On a cluster, it ends with the slot's hash tag.
    pub(crate) prefix: Arc<str>,
    /// The key prefix that the user configured, without a hash tag.
    pub(crate) common_prefix: Arc<str>,
    /// The connect timeout that the user configured.
    pub(crate) timeout: Duration,
    /// Carries the connections for locks and for subscriptions (T15). `None` means quorlock's own.
    pub(crate) carrier: Option<&'static dyn Carrier>,
    /// Repeats an unusually slow attempt to open the connection for locks.
    pub(crate) lock_hedge: ConnectHedge,
    /// The same for the pub/sub connection, which takes another number of round trips to open.
    pub(crate) pubsub_hedge: ConnectHedge,
    /// The stage of the latest attempt to open the connection for locks.
    pub(crate) progress: Progress,
    pub(crate) time: Arc<ServerTime>,
    pub(crate) rules: Rules,
    pub(crate) window: Arc<StoredWindow>,
    /// The incarnation that the client last saw at this address, and the local time of that, in microseconds.
    pub(crate) last_used: Mutex<Option<(IncarnationId, i64)>>,
    /// Whether this client has found the node at its memory limit (L7).
    pub(crate) was_full: AtomicBool,
    pub(crate) last_server: Mutex<LastServer>,
    /// Rises whenever a new connection is refused, or leads to a replica or to another server than the last one (T12).
    pub(crate) signs_of_move: ChangeCount,
    /// Whether `last_server` has a clock lead. Each request asks, and must not pay for the mutex.
    pub(crate) has_clock_lead: AtomicBool,
    /// Whether the server has refused `CLUSTER INFO` to this user.
    pub(crate) lacks_cluster_info: AtomicBool,
    /// The name that `CLIENT LIST` shows for the connections.
    pub(crate) client_name: Arc<str>,
    /// The warnings that were logged for this node, so that a reconnect does not repeat them.
    pub(crate) warned: Mutex<HashSet<String>>,
    /// The warnings about server settings that were logged for any node of this client.
    pub(crate) warned_of_settings: Arc<Mutex<HashSet<String>>>,
}

/// What must be known of the latest connection's server even after that connection has ended.
#[derive(Default)]
pub(crate) struct LastServer {
    run_id: Option<Arc<str>>,
    master: Option<Master>,
    clock_lead: Option<ClockLead>,
}

impl Endpoint {
    /// Returns a lock's key on this node. On a cluster, that includes the slot's hash tag.
    pub(crate) fn key(&self, key: &Arc<str>) -> Arc<str> {
        if self.node.slot().is_some()
            && let Some(resource) = key.strip_prefix(&*self.common_prefix)
        {
            return format!("{}{resource}", self.prefix).into();
        }
        key.clone()
    }

    /// Finds the node's current server, through DNS, or by asking the sentinels or the cluster's masters.
    pub(crate) async fn route(&self) -> Result<Route, Fault> {
        let route = Route::find(&self.node, &self.addresses, self.discovery.as_ref());
        let route = self.with_partition_count(route).await;
        // Choosing among a name's several addresses opens connections, too.
        if let Err(fault) = &route
            && self
                .addresses
                .last_used()
                .is_some_and(|peer| fault.has_cause(Cause::RefusedAt(peer)))
        {
            self.signs_of_move.add();
        }
        self.choose_master(route?).await
    }

    /// Points `route` to the master among its host name's addresses. Fails if there are several, or only warns
    /// if the restart guard is off (R7).
    pub(super) async fn choose_master(&self, route: Route) -> Result<Route, Fault> {
        let chosen = self.one_master.choose(route, &self.addresses).await;
        if let Some(several) = self.one_master.take_tolerated()
            && self.is_first_warning("several masters".to_owned())
        {
            log::warn!(target: SEVERAL_MASTERS_TARGET, node = &*self.name, "{several}");
        }
        chosen.inspect_err(|_| self.signs_of_move.add())
    }

    /// Returns the master that a majority of the sentinels or cluster masters names now. `None` for a node with a fixed address (G2).
    pub(crate) async fn poll_master(&self) -> Result<Option<Master>, Fault> {
        match &self.discovery {
            Some(discovery) => self.with_partition_count(discovery.master()).await.map(Some),
            None => Ok(None),
        }
    }

    /// Awaits `poll`. On a cluster, also checks that the stored number of partitions equals this client's; otherwise two clients
    /// could take the same lock on different nodes (G8).
    async fn with_partition_count<T>(
        &self,
        poll: impl Future<Output = Result<T, Fault>>,
    ) -> Result<T, Fault> {
        let Some(cluster) = &self.cluster else {
            return poll.await;
        };
        // Wrapped in `Ok`, so that a failed poll takes precedence: its fault is more specific to this slot.
        let count = async { Ok(cluster.partition_count.confirm().await) };
        // From the end of the poll on, only the count is awaited.
        let poll = poll.inspect(|_| Stage::Discovery.enter());
        let (found, count) = tokio::try_join!(poll, count)?;
        count.map(|()| found)
    }

    /// Opens a connection for locks. On a cluster, it is multiplexed over one socket that all hash slots on the server share.
    pub(super) async fn dial(&self, route: &Route) -> Result<Connection, Fault> {
        let dialled = match self.cluster.as_ref().zip(route.shared_server()) {
            Some((cluster, server)) => {
                let retry_delay = self.lock_hedge.delay();
                cluster
                    .open_channel(server, route, &self.client_name, self.carrier, retry_delay)
                    .await
            }
            None => route.dial_for_locks(&self.client_name, self.carrier).await,
        };
        if dialled
            .as_ref()
            .is_err_and(|fault| fault.has_cause(Cause::Refused))
        {
            self.signs_of_move.add();
        }
        dialled
    }

    /// Fails if the node's address leads to several servers. A sentinel or a cluster names one server, so only a fixed address is checked.
    pub(crate) async fn check_address(&self) -> Result<(), Fault> {
        if self.discovery.is_some() {
            return Ok(());
        }
        let find = async {
            let addresses = self.addresses.find().await?;
            let route = Route::to(&self.node, None, None).await?;
            Ok((addresses, route))
        };
        let (addresses, route) = Progress::default().within(self.timeout, find).await?;
        let several = several_servers(&route, &addresses, self.timeout).await;
        several.map_or(Ok(()), |unfit| Err(Fault::Unfit(unfit)))
    }

    /// On a cluster, stores this client's partition count, unless a count is stored already.
    pub(crate) async fn store_partition_count(&self) -> Result<(), Fault> {
        match &self.cluster {
            Some(cluster) => cluster.clone().store_partition_count().await,
            None => Ok(()),
        }
    }

    pub(crate) fn heartbeat_period(&self) -> Duration {
        self.rules.heartbeat_period(self.window.seen())
    }

    /// Records that the client has just seen this incarnation at the node's address.
    pub(crate) fn record_use(&self, incarnation: IncarnationId) {
        *lock(&self.last_used) = Some((incarnation, self.time.now()));
    }

    /// Records the server of a connection that is put to use.
    pub(super) fn record_server(
        &self,
        run_id: &Arc<str>,
        master: Option<&Master>,
        clock_lead: Option<ClockLead>,
    ) {
        self.one_master.record_server(run_id);
        let master = master.cloned();
        let mut last = lock(&self.last_server);
        *last = LastServer {
            run_id: Some(run_id.clone()),
            master,
            clock_lead,
        };
        self.has_clock_lead.store(clock_lead.is_some(), SeqCst);
    }

    /// Stops delaying grants for a lead that has run out. Returns whether they were delayed for it until now.
    pub(crate) fn forget_clock_lead(&self, lead: ClockLead) -> bool {
        let mut last = lock(&self.last_server);
        let was_known = last.clock_lead.take_if(|known| *known == lead).is_some();
        self.has_clock_lead.store(last.clock_lead.is_some(), SeqCst);
        was_known
    }

    /// Returns the run ID of the latest connection's server.
    pub(super) fn last_run_id(&self) -> Option<Arc<str>> {
        lock(&self.last_server).run_id.clone()
    }

    /// Returns whether the node has had a connection, and the latest one led to another process.
    pub(super) fn is_other_server(&self, run_id: &str) -> bool {
        self.last_run_id().is_some_and(|last| *last != *run_id)
    }

    /// Returns the master that the latest connection led to. After a failover, that is the old master.
    pub(super) fn last_master(&self) -> Option<Master> {
        lock(&self.last_server).master.clone()
    }

    /// Returns how long a grant must wait before it counts, because the previous holder's key may have expired early (G13).
    pub(crate) fn grant_delay(&self, asked: Instant) -> Option<Duration> {
        if !self.has_clock_lead.load(SeqCst) {
            return None;
        }
        let lead = lock(&self.last_server).clock_lead?;
        // Read in this order, the difference is a lower bound of the node's time when the acquire was sent.
        let now = self.time.earliest();
        let age = micros(asked.elapsed());
        let is_over = now.is_some_and(|now| now.saturating_sub(age) >= lead.until);
        (!is_over).then(|| Duration::from_micros(lead.micros.unsigned_abs()))
    }

    /// Returns whether the address has switched back to a former server, which has missed locks and needs the restart guard. That
    /// is so if `incarnation` is older than the client's last sight of another incarnation here, by more than the heartbeat
    /// period. The incarnation's `age` and the local time `now` are in microseconds.
    pub(super) fn is_former_server(&self, incarnation: IncarnationId, age: i64, now: i64) -> bool {
        let period = micros(self.heartbeat_period());
        let Some((used, used_at)) = *lock(&self.last_used) else {
            return false;
        };
        used != incarnation
            && !self.run_ids.is_handed_to(self.number, incarnation)
            && age > now.saturating_sub(used_at).saturating_add(period)
    }

    /// Forgets which server is behind this node, so that another node of the client may use that server.
    pub(crate) fn forget_server(&self) {
        self.run_ids.remove(self.number);
    }

    /// Returns `true` only the first time that it is called with this key.
    pub(crate) fn is_first_warning(&self, key: String) -> bool {
        lock(&self.warned).insert(key)
    }

    pub(crate) fn warn_once(&self, key: String, warning: &dyn fmt::Display) {
        if self.is_first_warning(key) {
            log::warn!(target: LOG_TARGET, node = &*self.name, "{warning}");
        }
    }

    /// Logs a warning about a server setting for the first node that has it, because all nodes are usually configured alike.
    pub(crate) fn warn_of_setting(&self, warning: &str) {
        let is_new = lock(&self.warned_of_settings).insert(warning.to_owned());
        if is_new {
            log::warn!(
                target: LOG_TARGET,
                node = &*self.name,
                "{warning} (`quorlock doctor` checks the other nodes)"
            );
        }
    }

    /// Logs, once for this node, that its eviction policy will stop locks when the server is full.
    pub(crate) fn warn_of_eviction(&self, policy: &str) {
        if self.is_first_warning(EVICTION_TARGET.to_owned()) {
            log::warn!(
                target: EVICTION_TARGET,
                node = &*self.name,
                "the node may evict keys (maxmemory-policy is {policy}), and grants no locks once it is full: keep memory free and \
                 use noeviction{}",
                further_advice(", or", self.rules.eviction_advice)
            );
        }
    }

    pub(crate) fn database(&self) -> u8 {
        self.node.config().database.unwrap_or(0)
    }
}
