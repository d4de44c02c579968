//! Finds out whether a node's address leads to more than one server, as a load balancer or a Kubernetes Service may.
//!
//! Each client keeps one connection, and so sees one server. Clients on different masters would each get the same lock.
//!
//! The check opens many connections, with which a fleet of clients would flood the servers. So it is left to
//! `doctor`, `init`, and a client that cannot connect because it finds replicas (R1).

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::timeout;

use super::one_master::CLIENT_NAME;
use super::probe::info::Info;
use crate::node::Unfit;
use crate::redis::discovery::route::Route;
use crate::redis::wire::resp;
use crate::redis::wire::socket::Connection;
use crate::sys::join::join_all;

/// If a balancer chooses one of two servers at random, one comparison in 30,000 sees only one of them.
const CONNECTIONS: usize = 16;

/// Whether each server is a master, by its run ID.
type Servers = HashMap<String, bool>;

/// Returns the fault if the `addresses` of the node's host name lead to different servers. A name that lists
/// one master and replicas, each at addresses of its own, is no fault, because clients choose the master (R7).
pub(crate) async fn several_servers(
    route: &Route,
    addresses: &[SocketAddr],
    limit: Duration,
) -> Option<Unfit> {
    let servers = find_servers(route, addresses, limit).await;
    let masters = servers.values().filter(|is_master| **is_master).count();
    if servers.len() <= 1 || masters == 1 && have_own_addresses(&servers, route, addresses, limit).await {
        return None;
    }
    Some(Unfit::SeveralServers {
        masters,
        replicas: servers.len() - masters,
    })
}

/// Returns whether each of the `addresses` answers and leads to one server, and those are the `servers`.
///
/// Each address gets a comparison of its own, because its share of the name's connections is too small to
/// reveal a balancer.
async fn have_own_addresses(
    servers: &Servers,
    route: &Route,
    addresses: &[SocketAddr],
    limit: Duration,
) -> bool {
    let mut found = Servers::new();
    for address in addresses {
        let behind = find_servers(route, &[*address], limit).await;
        if behind.len() != 1 {
            return false;
        }
        found.extend(behind);
    }
    found == *servers
}

/// Returns the servers behind several connections, which are spread over the `addresses`. A connection that
/// fails, or outlasts `limit`, is left out.
async fn find_servers(route: &Route, addresses: &[SocketAddr], limit: Duration) -> Servers {
    let open = |number| {
        let peer = addresses.iter().cycle().nth(number).copied();
        timeout(limit, route.dial_at(peer, CLIENT_NAME))
    };
    let mut connections = Vec::from_iter(open(0).await.into_iter().flatten());
    // Clients that connect meanwhile must not be refused.
    let free = read_infos(&mut connections, limit)
        .await
        .first()
        .and_then(free_connections);
    let count = CONNECTIONS
        .max(addresses.len())
        .min(free.map_or(usize::MAX, |free| free / 2));
    // All connections are open before their servers are compared. So a balancer that chooses the idlest server uses every server, and a
    // server that restarts meanwhile does not count twice.
    connections.extend(
        join_all((1..count).map(open))
            .await
            .into_iter()
            .flatten()
            .flatten(),
    );
    let infos = read_infos(&mut connections, limit).await;
    // A sentinel has no role, and is left out.
    infos
        .iter()
        .filter_map(|info| Some((info.text("run_id")?.to_owned(), info.text("role")? == "master")))
        .collect()
}

/// Returns the `INFO` of each connection that answers within `limit`.
async fn read_infos(connections: &mut [Connection], limit: Duration) -> Vec<Info> {
    let reads = connections
        .iter_mut()
        .map(|connection| timeout(limit, connection.ask(resp::command(&["INFO"]))));
    let replies = join_all(reads).await.into_iter().flatten().flatten();
    replies.filter_map(|reply| Info::of(&reply)).collect()
}

fn free_connections(info: &Info) -> Option<usize> {
    let free = info
        .number("maxclients")?
        .saturating_sub(info.number("connected_clients")?);
    usize::try_from(free).ok()
}
