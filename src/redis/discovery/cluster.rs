//! The state that all hash slots of one client share on a Redis Cluster.
//!
//! Each slot acts as a node of its own, but a client opens only one connection for lock requests and one for polls to
//! each server (G9). The check of the partition count is shared, too.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::runtime::Handle;

use super::last_polls::LastPolls;
use super::partition_count::PartitionCount;
use super::peer_connections::PeerConnections;
use super::route::Route;
use crate::node::Fault;
use crate::redis::config::node_config::NodeConfig;
use crate::redis::wire::carrier::Carrier;
use crate::redis::wire::hedge::hedge_dials;
use crate::redis::wire::pool::{Pool, Server};
use crate::redis::wire::shared_connection::SharedConnection;
use crate::redis::wire::socket::Connection;
use crate::redis::wire::stage::Stage;

/// One client's connections to a cluster, and its check that all clients use the same number of partitions.
pub(crate) struct Cluster {
    pub(crate) peer_connections: Arc<PeerConnections>,
    pub(crate) partition_count: Arc<PartitionCount>,
    /// The shared connection for lock requests to each server.
    connections: Pool<SharedConnection>,
    runtime: Handle,
}

impl Cluster {
    /// Creates the shared state, without connecting. Call this within the client's runtime.
    ///
    /// A client that `takes_locks` stores its number of partitions if the cluster has none yet. `timeout` is the client's connect
    /// timeout.
    pub(crate) fn new(
        node: &NodeConfig,
        prefix: &str,
        client_name: &str,
        last_polls: &LastPolls,
        takes_locks: bool,
        timeout: Duration,
    ) -> Cluster {
        let peer_connections = PeerConnections::new(node, client_name, timeout);
        Cluster {
            partition_count: Arc::new(PartitionCount::new(
                node,
                prefix,
                &peer_connections,
                last_polls,
                takes_locks,
                timeout,
            )),
            peer_connections,
            connections: Pool::default(),
            runtime: Handle::current(),
        }
    }

    /// Stores this client's partition count, unless the cluster has a count already.
    pub(crate) async fn store_partition_count(self: Arc<Self>) -> Result<(), Fault> {
        run_on(&self.runtime.clone(), async move {
            self.partition_count.store().await
        })
        .await
    }

    /// Checks the metadata slots. Fails if this client could take no locks, because too few of these slots are reachable, or they
    /// store another partition count.
    pub(crate) async fn check_metadata_slots(self: Arc<Self>) -> Result<(), Fault> {
        run_on(&self.runtime.clone(), async move {
            self.partition_count.report().await
        })
        .await
    }

    /// Opens a channel for one hash slot, multiplexed over the shared socket to `server`, and authenticates.
    ///
    /// Opens a new connection first if there is none, or if a reply is overdue on the existing one, which may be dead
    /// (T4). Other attempts wait for that connection, so it is hedged here, every `retry_delay`.
    pub(crate) async fn open_channel(
        &self,
        server: Server,
        route: &Route,
        client_name: &str,
        carrier: Option<&dyn Carrier>,
        retry_delay: Duration,
    ) -> Result<Connection, Fault> {
        Stage::Connecting.enter();
        let mut entry = self.connections.entry(server).await;
        let shared = match entry.upgrade().filter(|shared| shared.is_open()) {
            Some(shared) if !shared.is_reply_overdue() => shared,
            old => {
                let replies_before = old.as_ref().map(|old| old.replies_received());
                let dial = || async {
                    let mut connection = route.dial_for_locks(client_name, carrier).await?;
                    if old.is_some() {
                        // Spend one more round trip on the new connection. If the server was only slow, the old connection
                        // has received a reply by then, and is kept.
                        let config = route.login.apply(&route.config);
                        connection.introduce(&config, client_name).await?;
                    }
                    Ok::<_, Fault>(connection)
                };
                let connection = hedge_dials(retry_delay, dial).await?;
                match old.filter(|old| old.is_open() && Some(old.replies_received()) != replies_before) {
                    Some(old) => old,
                    // Hash slots that connect later use the new connection. The old one stays open until its last user drops it.
                    None => {
                        let shared = SharedConnection::new(connection);
                        *entry = Arc::downgrade(&shared);
                        return shared.channel().map_err(Fault::into_disconnected);
                    }
                }
            }
        };
        drop(entry);
        // Authenticate again: each hash slot on the shared connection re-authenticates shortly before the credentials in
        // its own `route` expire, so the connection must not be using older ones.
        let shared = &shared;
        let introduce = |config| async move {
            let mut channel = shared.channel().map_err(Fault::into_disconnected)?;
            let introduced = channel.introduce(&config, client_name).await;
            introduced.map_err(|fault| route.explain(fault))?;
            Ok(channel)
        };
        route.login.attempt(&route.config, introduce).await
    }
}

/// Runs `work` on the client's runtime, because the caller may be on another runtime, or on none (T6).
async fn run_on(
    runtime: &Handle,
    work: impl Future<Output = Result<(), Fault>> + Send + 'static,
) -> Result<(), Fault> {
    let joined = runtime.spawn(work.boxed()).await;
    joined.map_err(|_| Fault::disconnected("the runtime that it was connected on has ended"))?
}
