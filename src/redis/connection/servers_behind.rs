//! Finds out whether a node's address leads to more than one server, as a load balancer or a Kubernetes Service may.
//!
//! Each client keeps one connection, and so sees one server. Clients on different masters would each get the same lock.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use fred::types::config::Config;
use futures_util::future::join_all;
use tokio::time::timeout;

use super::probe::info::Info;
use crate::node::Unfit;
use crate::redis::wire::resp;
use crate::redis::wire::socket::Connection;

/// If a balancer chooses one of two servers at random, one comparison in 30,000 sees only one of them.
const CONNECTIONS: usize = 16;
/// The name of the connections, as `CLIENT LIST` shows it.
const CLIENT_NAME: &str = "quorlock/comparison";

/// Compares the servers behind several connections, which are spread over the `addresses` of the node's host name. Returns the fault if
/// they differ. A connection that fails, or outlasts `limit`, is left out.
pub(crate) async fn several_servers(
    config: &Config,
    addresses: &[SocketAddr],
    limit: Duration,
) -> Option<Unfit> {
    // All connections are open before the first is asked. So a balancer that chooses the idlest server uses every server, and a
    // server that restarts meanwhile does not count twice.
    let openings = (0..CONNECTIONS.max(addresses.len())).map(|number| {
        let peer = addresses.iter().cycle().nth(number).copied();
        timeout(limit, Connection::open(config, peer, CLIENT_NAME))
    });
    let mut connections: Vec<Connection> = join_all(openings).await.into_iter().flatten().flatten().collect();
    let reads = connections
        .iter_mut()
        .map(|connection| timeout(limit, read_server(connection)));
    let is_master_by_run_id: BTreeMap<String, bool> =
        join_all(reads).await.into_iter().flatten().flatten().collect();

    let servers = is_master_by_run_id.len();
    let masters = is_master_by_run_id
        .values()
        .filter(|is_master| **is_master)
        .count();
    (servers > 1).then_some(Unfit::SeveralServers {
        masters,
        replicas: servers - masters,
    })
}

/// Returns the server's run ID, and whether the server is a master. `None` also for a sentinel, which has no role.
async fn read_server(connection: &mut Connection) -> Option<(String, bool)> {
    let reply = connection.ask(resp::command(&["INFO"])).await.ok()?;
    let info = Info::read(reply.as_str()?);
    Some((info.text("run_id")?.to_owned(), info.text("role")? == "master"))
}
