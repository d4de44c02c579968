//! How to reach one node of the set, and what its connections have in common.

use std::collections::HashSet;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;

use super::time::ServerTime;
use crate::node::Fault;
use crate::protocol::set::incarnation::IncarnationId;
use crate::protocol::set::restart_guard::Window;
use crate::redis::config::node_config::NodeConfig;
use crate::redis::config::rules::Rules;
use crate::redis::connection::probe::RunIds;
use crate::redis::discovery::cluster::Cluster;
use crate::redis::discovery::poll::Witnesses;
use crate::redis::discovery::route::Route;
use crate::redis::wire::address::Addresses;
use crate::redis::wire::connect_timeout::Patience;
use crate::redis::wire::socket::Setup;
use crate::sys::mutex::lock;

const LOG_TARGET: &str = "quorlock::redis::link::endpoint";

pub(crate) struct Endpoint {
    pub(crate) number: usize,
    pub(crate) name: Arc<str>,
    pub(crate) node: NodeConfig,
    pub(crate) addresses: Addresses,
    /// `None` if the node is a single server.
    pub(crate) witnesses: Option<Witnesses>,
    /// `None` if the node is no slot.
    pub(crate) cluster: Option<Arc<Cluster>>,
    pub(crate) run_ids: Arc<RunIds>,
    /// What the node's keys begin with. On a cluster, it ends with the slot's tag.
    pub(crate) prefix: Arc<str>,
    /// The key prefix that the client was given.
    pub(crate) common_prefix: Arc<str>,
    pub(crate) timeout: Duration,
    /// For connections for locks, and for those for announcements.
    pub(crate) patience: Patience,
    pub(crate) announcement_patience: Patience,
    pub(crate) time: Arc<ServerTime>,
    pub(crate) rules: Rules,
    /// The guard window that the nodes store.
    pub(crate) window: watch::Receiver<Option<Window>>,
    /// The incarnation whose data or clock was put back, if any. The next probe replaces it.
    pub(crate) rejected_incarnation: Arc<Mutex<Option<IncarnationId>>>,
    /// The incarnation last used at this address, and when it was last seen, in microseconds of our clock.
    pub(crate) last_used: Mutex<Option<(IncarnationId, i64)>>,
    /// The name of the connections, in the server's list of clients.
    pub(crate) client_name: Arc<str>,
    /// Warnings that were logged already. Each is logged once, and not with every connection.
    pub(crate) warned: Mutex<HashSet<String>>,
    /// Warnings about server settings that were logged for any node of this client.
    pub(crate) warned_of_settings: Arc<Mutex<HashSet<String>>>,
}

impl Endpoint {
    /// Returns the key that a lock has on this node.
    pub(crate) fn key(&self, key: &Arc<str>) -> Arc<str> {
        match self
            .node
            .slot()
            .and_then(|_| key.strip_prefix(&*self.common_prefix))
        {
            Some(resource) => format!("{}{resource}", self.prefix).into(),
            None => key.clone(),
        }
    }

    /// Finds out where the node is now.
    pub(crate) async fn route(&self) -> Result<Route, Fault> {
        let route = Route::find(&self.node, &self.addresses, self.witnesses.as_ref());
        self.with_partition_count(route).await
    }

    /// Awaits a poll. On a cluster, also fails unless the number of partitions is confirmed (G8).
    pub(super) async fn with_partition_count<T>(
        &self,
        poll: impl Future<Output = Result<T, Fault>>,
    ) -> Result<T, Fault> {
        let Some(cluster) = &self.cluster else {
            return poll.await;
        };
        // The poll's own fault says more about this slot.
        let count = async { Ok(cluster.partition_count.confirm().await) };
        let (found, count) = tokio::try_join!(poll, count)?;
        count.map(|()| found)
    }

    /// Opens a connection for locks. On a cluster, it is a lane.
    pub(super) async fn dial(&self, route: &Route) -> Result<Setup, Fault> {
        match self.cluster.as_ref().zip(route.shared_server()) {
            Some((cluster, server)) => cluster.open_lane(server, route, &self.client_name).await,
            None => route.dial(&self.client_name).await,
        }
    }

    /// Stores the number of partitions of a cluster, if it has none.
    pub(crate) async fn store_partition_count(&self) -> Result<(), Fault> {
        match &self.cluster {
            Some(cluster) => cluster.clone().store_partition_count().await,
            None => Ok(()),
        }
    }

    /// Returns the heartbeat period (P).
    pub(crate) fn heartbeat_period(&self) -> Duration {
        self.rules.heartbeat_period(*self.window.borrow())
    }

    /// Records that this client has just seen the incarnation.
    pub(crate) fn record_use(&self, incarnation: IncarnationId) {
        *lock(&self.last_used) = Some((incarnation, self.time.now()));
    }

    /// Returns whether the address has led back to an earlier server: `incarnation` began over a heartbeat period before this client
    /// last saw another one here. Its guard began too early, because the other server has granted locks since. `age` and `now` are in
    /// microseconds.
    pub(crate) fn is_outdated(&self, incarnation: IncarnationId, age: i64, now: i64) -> bool {
        let period = i64::try_from(self.heartbeat_period().as_micros()).unwrap_or(i64::MAX);
        let last = *lock(&self.last_used);
        last.is_some_and(|(used, at)| {
            used != incarnation && age > now.saturating_sub(at).saturating_add(period)
        })
    }

    /// Lets another node of this client lead to the same server.
    pub(crate) fn forget_server(&self) {
        self.run_ids.remove(self.number);
    }

    /// Returns `true` the first time that it gets this `what`.
    pub(crate) fn is_news(&self, what: String) -> bool {
        lock(&self.warned).insert(what)
    }

    pub(crate) fn warn_once(&self, what: String, warning: &dyn fmt::Display) {
        if self.is_news(what) {
            tracing::warn!(target: LOG_TARGET, node = &*self.name, "{warning}");
        }
    }

    /// Logs a warning about a server's settings, for the first node that has it: the nodes of a set are usually configured alike.
    pub(crate) fn warn_of_setting(&self, warning: &str) {
        let is_new = lock(&self.warned_of_settings).insert(warning.to_owned());
        if is_new {
            tracing::warn!(
                target: LOG_TARGET,
                node = &*self.name,
                "{warning} (`quorlock doctor` checks the other nodes)"
            );
        }
    }

    pub(crate) fn database(&self) -> u8 {
        self.node.config().database.unwrap_or(0)
    }
}
