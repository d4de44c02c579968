//! Where a new connection to a node goes, and with which credentials. Every kind of connection is dialled from here.

use std::net::SocketAddr;
use std::time::Duration;

use fred::types::config::Config;

use super::poll::Witnesses;
use crate::node::Fault;
use crate::protocol::set::poll::Master;
use crate::redis::config::node_config::NodeConfig;
use crate::redis::wire::address::{Addresses, pinned};
use crate::redis::wire::pool::Server;
use crate::redis::wire::socket::Setup;

/// One address of a node, with the credentials and certificates of this moment.
pub(crate) struct Route {
    /// The address that the node's name was resolved to. `None` if it has no name, and is no group.
    pub(crate) peer: Option<SocketAddr>,
    pub(crate) config: Config,
    /// How long the credentials are valid. `None` if they do not expire.
    pub(crate) valid_for: Option<Duration>,
    /// The configuration of a Sentinel group that leads here.
    pub(crate) master: Option<Master>,
    pub(crate) is_slot: bool,
}

impl Route {
    /// Resolves the node's name, and chooses one of its addresses. For a group or a slot, polls its witnesses first (G2).
    pub(crate) async fn find(
        node: &NodeConfig,
        addresses: &Addresses,
        witnesses: Option<&Witnesses>,
    ) -> Result<Route, Fault> {
        match witnesses {
            Some(witnesses) => Route::to_master(node, witnesses.master().await?).await,
            None => Route::to(node, addresses.resolve().await?, None).await,
        }
    }

    /// Returns the route to the master that a poll has confirmed.
    pub(crate) async fn to_master(node: &NodeConfig, master: Master) -> Result<Route, Fault> {
        let literal = master
            .host
            .parse()
            .ok()
            .map(|ip| SocketAddr::new(ip, master.port));
        let mut route = Route::to(node, literal, Some(master)).await?;
        if route.peer.is_none() {
            route.peer = Addresses::new(&route.config).resolve().await?;
        }
        Ok(route)
    }

    /// Returns the route to an address that is chosen already.
    pub(crate) async fn to(
        node: &NodeConfig,
        peer: Option<SocketAddr>,
        master: Option<Master>,
    ) -> Result<Route, Fault> {
        let address = master.as_ref().map(|master| (master.host.clone(), master.port));
        let (config, valid_for) = node.current(address.as_ref()).await?;
        Ok(Route {
            peer,
            config,
            valid_for,
            master,
            is_slot: node.slot().is_some(),
        })
    }

    /// Returns the server of a slot, for which connections are shared. `None` for other nodes.
    pub(crate) fn shared_server(&self) -> Option<Server> {
        let master = self.master.as_ref().filter(|_| self.is_slot)?;
        Some(((master.host.clone(), master.port), self.peer))
    }

    /// Opens a connection of our own, and logs in.
    pub(crate) async fn dial(&self, client_name: &str) -> Result<Setup, Fault> {
        Setup::open(&self.config, self.peer, client_name).await
    }

    /// Returns the configuration for a connection of fred, which then resolves no name and tries only once.
    pub(crate) fn for_fred(&self) -> Config {
        Config {
            fail_fast: true,
            ..pinned(&self.config, self.peer)
        }
    }
}
