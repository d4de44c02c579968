//! Where a new connection to a node goes, and with which credentials. Every kind of connection is dialled from here.

use std::net::SocketAddr;
use std::time::Duration;

use fred::types::config::Config;

use crate::node::Fault;
use crate::redis::config::node_config::NodeConfig;
use crate::redis::wire::address::{Addresses, pinned};
use crate::redis::wire::socket::Setup;

/// One address of a node, with the credentials and certificates of this moment.
pub(crate) struct Route {
    /// The address that the node's name was resolved to. `None` if it has no name.
    pub(crate) peer: Option<SocketAddr>,
    pub(crate) config: Config,
    /// How long the credentials are valid. `None` if they do not expire.
    pub(crate) valid_for: Option<Duration>,
}

impl Route {
    /// Resolves the node's name, and chooses one of its addresses.
    pub(crate) async fn find(node: &NodeConfig, addresses: &Addresses) -> Result<Route, Fault> {
        Route::to(node, addresses.choose(addresses.find().await?).await?).await
    }

    /// Returns the route to an address that is chosen already.
    pub(crate) async fn to(node: &NodeConfig, peer: Option<SocketAddr>) -> Result<Route, Fault> {
        let (config, valid_for) = node.current().await?;
        Ok(Route {
            peer,
            config,
            valid_for,
        })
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
