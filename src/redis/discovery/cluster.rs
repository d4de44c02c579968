//! What all slots of one client on a cluster share (G9).

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;

use super::partition_count::PartitionCount;
use super::peer_connections::WitnessLinks;
use super::route::Route;
use crate::node::Fault;
use crate::redis::config::node_config::NodeConfig;
use crate::redis::wire::fault;
use crate::redis::wire::pool::{Pool, Server};
use crate::redis::wire::socket::Setup;
use crate::redis::wire::trunk::Trunk;

pub(crate) struct Cluster {
    pub(crate) witness_links: Arc<WitnessLinks>,
    pub(crate) partition_count: PartitionCount,
    trunks: Pool<Trunk>,
    runtime: Handle,
}

impl Cluster {
    /// A client that `takes_locks` stores its number of partitions, within its connect `timeout`. Call this within the manager's runtime.
    pub(crate) fn new(
        node: &NodeConfig,
        prefix: &str,
        client_name: &str,
        takes_locks: bool,
        timeout: Duration,
    ) -> Cluster {
        let witness_links = WitnessLinks::new(node, client_name);
        Cluster {
            partition_count: PartitionCount::new(node, prefix, &witness_links, takes_locks, timeout),
            witness_links,
            trunks: Pool::default(),
            runtime: Handle::current(),
        }
    }

    /// Stores the number of partitions, if the cluster has none.
    pub(crate) async fn store_partition_count(self: Arc<Self>) -> Result<(), Fault> {
        on(&self.runtime.clone(), async move {
            self.partition_count.store().await
        })
        .await
    }

    /// Fails if the home slots keep clients from taking locks.
    pub(crate) async fn check_home_slots(self: Arc<Self>) -> Result<(), Fault> {
        on(&self.runtime.clone(), async move {
            self.partition_count.report().await
        })
        .await
    }

    /// Opens a lane in the connection to a server, and logs in. Dials if there is no connection, or if it is silent (T4).
    pub(crate) async fn open_lane(
        &self,
        server: Server,
        route: &Route,
        client_name: &str,
    ) -> Result<Setup, Fault> {
        let mut entry = self.trunks.entry(server).await;
        let trunk = match entry.upgrade().filter(|trunk| trunk.is_open()) {
            Some(trunk) if !trunk.is_silent() => trunk,
            old => {
                let replies = old.as_ref().map(|old| old.replies());
                let mut connection = route.dial(client_name).await?;
                if old.is_some() {
                    // After another round trip, a server that was merely slow has answered over the old connection.
                    connection.introduce(&route.config, client_name).await?;
                }
                match old.filter(|old| old.is_open() && Some(old.replies()) != replies) {
                    Some(old) => old,
                    // The old connection stays open: each of its lanes decides for itself when to leave it.
                    None => {
                        let trunk = Trunk::new(connection);
                        *entry = Arc::downgrade(&trunk);
                        return trunk.lane().map_err(fault::as_disconnected);
                    }
                }
            }
        };
        drop(entry);
        // Each lane renews the login in time for its own credentials, so the connection must have the latest ones.
        let mut lane = trunk.lane().map_err(fault::as_disconnected)?;
        lane.introduce(&route.config, client_name).await?;
        Ok(lane)
    }
}

/// Does `work` on the manager's runtime. The caller may be on another, or on none (T6).
async fn on(
    runtime: &Handle,
    work: impl Future<Output = Result<(), Fault>> + Send + 'static,
) -> Result<(), Fault> {
    let ended = |_| {
        Err(fault::disconnected(
            "the runtime that it was connected on has ended".into(),
        ))
    };
    runtime.spawn(work).await.unwrap_or_else(ended)
}
