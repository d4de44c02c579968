//! Chooses the address and the credentials for a new connection to a node.
//!
//! Every kind of connection starts from a [`Route`]. For a Sentinel group or a hash slot, a poll finds the master
//! first. The address map translates its address, the host name is resolved to one address, and the credentials are fetched.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::poll::DiscoveryPeers;
use crate::node::Fault;
use crate::protocol::node::fault::reason::Cause;
use crate::protocol::set::poll::Master;
use crate::protocol::timeouts::{LOOK_UP_WAIT, REPLACEMENT_LOOK_UP_WAIT};
use crate::redis::config::login::Login;
use crate::redis::config::node_config::{Current, NodeConfig};
use crate::redis::wire::address::Addresses;
use crate::redis::wire::carrier::Carrier;
use crate::redis::wire::config::Config;
use crate::redis::wire::pool::Server;
use crate::redis::wire::precautions::Precautions;
use crate::redis::wire::socket::Connection;
use crate::redis::wire::stage::Stage;

/// Everything needed to connect to a node: one address, and the current credentials and certificates.
pub(crate) struct Route {
    /// The socket address to connect to. `None` if the URL has a standalone server's IP address or Unix socket, which
    /// is then taken from `config`.
    pub(crate) peer: Option<SocketAddr>,
    pub(crate) config: Config,
    pub(crate) login: Login,
    /// The master that a majority of the sentinels or cluster masters named, at its announced address. `None` for a standalone server.
    pub(crate) master: Option<Master>,
    /// When the poll that named `master` began.
    pub(crate) polled_at: Instant,
    /// Whether the node is a hash slot of a cluster.
    pub(crate) is_slot: bool,
    /// The resolver of `master`'s host name. `None` if the caller has chosen the address.
    pub(crate) master_addresses: Option<Arc<Addresses>>,
    /// Set if `peer` is only the name's last address, and says why (T8).
    pub(crate) fallback: Option<String>,
    /// For messages: the entry of the address map that applies to `master`, if any.
    mapping: Option<String>,
    precautions: Precautions,
}

impl Route {
    /// Resolves the node's host name, and chooses one of its addresses. For a Sentinel group or a hash slot, first asks the
    /// `peers` for the current master (G2).
    #[inline(never)]
    pub(crate) fn find<'a>(
        node: &'a NodeConfig,
        addresses: &'a Addresses,
        peers: Option<&'a DiscoveryPeers>,
    ) -> BoxFuture<'a, Result<Route, Fault>> {
        Box::pin(async move {
            let max_wait = match addresses.current() {
                Some(_) => REPLACEMENT_LOOK_UP_WAIT,
                None => LOOK_UP_WAIT,
            };
            let Some(peers) = peers else {
                let choice = addresses.resolve(max_wait).await?;
                let mut route = Route::to(node, choice.peer, None).await?;
                route.fallback = choice.fallback;
                return Ok(route);
            };
            let polled_at = Instant::now();
            let mut route = Route::to(node, None, Some(peers.master().await?)).await?;
            route.polled_at = polled_at;
            let addresses = peers.master_addresses(&route.config);
            route.resolved_by(addresses, max_wait).await
        })
    }

    /// Returns the route to a master that the sentinels or cluster masters have named. It leads to the reachable address,
    /// if the address map has one.
    pub(crate) async fn to_master(node: &NodeConfig, master: Master) -> Result<Route, Fault> {
        let route = Route::to(node, None, Some(master)).await?;
        let addresses = Arc::new(Addresses::new(&route.config));
        route.resolved_by(addresses, LOOK_UP_WAIT).await
    }

    /// Completes the route to a master with its socket address.
    async fn resolved_by(mut self, addresses: Arc<Addresses>, max_wait: Duration) -> Result<Route, Fault> {
        let choice = addresses.resolve(max_wait).await;
        let choice = choice.map_err(|fault| match &self.master {
            Some(master) if fault.has_cause(Cause::Refused) => self.explain(fault).confined_to_master(master),
            _ => self.explain(fault),
        })?;
        self.peer = choice.peer.or_else(|| self.configured_address());
        self.fallback = choice.fallback;
        self.master_addresses = Some(addresses);
        Ok(self)
    }

    /// Returns the server's address if the configuration has an IP address.
    fn configured_address(&self) -> Option<SocketAddr> {
        let server = self.config.tcp_server()?;
        Some(SocketAddr::new(server.host.parse().ok()?, server.port))
    }

    /// Returns the route to an address that the caller has chosen. Fetches the current credentials.
    #[inline(never)]
    pub(crate) fn to(
        node: &NodeConfig,
        peer: Option<SocketAddr>,
        master: Option<Master>,
    ) -> BoxFuture<'_, Result<Route, Fault>> {
        Box::pin(async move {
            let address = master.as_ref().map(|master| (master.host.clone(), master.port));
            Stage::Credentials.enter();
            let Current {
                config,
                login,
                precautions,
            } = node.current(address.as_ref()).await?;
            let mapping = address.and_then(|announced| node.describe_mapping(&announced));
            Ok(Route {
                peer,
                config,
                login,
                master,
                polled_at: Instant::now(),
                is_slot: node.slot().is_some(),
                master_addresses: None,
                fallback: None,
                mapping,
                precautions,
            })
        })
    }

    /// Returns the key under which hash slots on the same server share their connections. `None` unless the node is a
    /// slot.
    pub(crate) fn shared_server(&self) -> Option<Server> {
        if !self.is_slot {
            return None;
        }
        let master = self.master.as_ref()?;
        Some(((master.host.clone(), master.port), self.peer))
    }

    /// Fails if the password must not go to this address, because the URL may lack TLS by mistake.
    pub(crate) async fn check_port(&self) -> Result<(), Fault> {
        let checked = self.precautions.check_port(&self.config, self.peer).await;
        checked.map_err(|fault| self.explain(fault))
    }

    /// Opens an unshared connection, and authenticates.
    pub(crate) async fn dial(&self, client_name: &str) -> Result<Connection, Fault> {
        self.dial_at(self.peer, client_name).await
    }

    /// As [`dial`](Self::dial), to another address of the same host name.
    pub(crate) async fn dial_at(
        &self,
        peer: Option<SocketAddr>,
        client_name: &str,
    ) -> Result<Connection, Fault> {
        let open = |config| async move { self.precautions.open(&config, peer, client_name).await };
        let opened = self.login.attempt(&self.config, open).await;
        opened.map_err(|fault| self.explain(fault))
    }

    /// As [`dial`](Self::dial), for lock requests and heartbeats, which may have a carrier (T15).
    pub(crate) async fn dial_for_locks(
        &self,
        client_name: &str,
        carrier: Option<&dyn Carrier>,
    ) -> Result<Connection, Fault> {
        let Some(carrier) = carrier.filter(|carrier| carrier.has_sockets()) else {
            return self.dial(client_name).await;
        };
        self.dial_with(|config, peer| carrier.open_for_locks(config, peer, client_name))
            .await
    }

    /// As [`dial`](Self::dial), but `open` connects and authenticates.
    pub(crate) async fn dial_with<'a, T: Send + 'a>(
        &'a self,
        open: impl Fn(Config, Option<SocketAddr>) -> BoxFuture<'a, Result<T, Fault>> + Send + Sync + 'a,
    ) -> Result<T, Fault> {
        self.check_port().await?;
        let peer = self.peer.or_else(|| self.configured_address());
        let opened = self.login.attempt(&self.config, move |config| open(config, peer));
        opened.await.map_err(|fault| self.explain(fault))
    }

    /// As [`dial`](Self::dial), for a caller that makes no further attempt: also tries the name's next address.
    /// `addresses` are those of a standalone server.
    pub(crate) async fn dial_any(
        &mut self,
        addresses: &Addresses,
        client_name: &str,
    ) -> Result<Connection, Fault> {
        let addresses = self.master_addresses.as_deref().unwrap_or(addresses);
        let (precautions, mut peer) = (&self.precautions, self.peer);
        let open = move |config| async move {
            let connection = addresses
                .open(&config, precautions, &mut peer, client_name)
                .await?;
            Ok((connection, peer))
        };
        let opened = self.login.attempt(&self.config, open).await;
        let (connection, peer) = opened.map_err(|fault| self.explain(fault))?;
        self.peer = peer;
        Ok(connection)
    }

    /// Names the failed read of the TLS files, the failed lookup and the entry of the address map in a
    /// failure to connect, because each may be the cause.
    pub(crate) fn explain(&self, fault: Fault) -> Fault {
        self.precautions
            .explain(fault)
            .at_mapping(self.fallback.as_deref())
            .at_mapping(self.mapping.as_deref())
    }
}
