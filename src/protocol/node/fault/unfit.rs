//! The reasons why a server cannot be used as a lock node: its role, its version or its configuration.

use core::net::SocketAddr;
use std::sync::Arc;

/// Why a reachable server cannot be used as a lock node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Unfit {
    /// The server is a replica. A replica can lag behind its master, so it cannot vote.
    #[error("it is a replica, not a master")]
    Replica,
    /// The server is part of a Redis Cluster, which needs a `redis-cluster://` URL.
    #[error("it is a member of a cluster: write redis-cluster://HOST:PORT as the only URL")]
    ClusterMember,
    /// The server is a sentinel. Sentinels store no keys, and need a `redis-sentinel://` URL.
    #[error("it is a sentinel: write redis-sentinel://HOST:PORT?sentinelServiceName=NAME")]
    Sentinel,
    /// A `redis-sentinel://` URL points to a server that is not a sentinel.
    #[error(
        "the URL is for Redis Sentinel, but this server is not a sentinel: use a sentinel's port (26379 by default). \
         Use redis:// only for a master that no sentinel monitors"
    )]
    NoSentinel,
    /// A `redis-cluster://` URL points to a server that is not in cluster mode.
    #[error(
        "the URL is for Redis Cluster, but this server is not part of a cluster: use the address of a cluster member. \
         Use redis:// only if the other clients of these locks do not use a cluster either"
    )]
    NoCluster,
    /// A cluster's server refuses a command without which clients cannot agree on a hash slot's master.
    #[error(
        "the cluster's server {server} refuses {commands}, so clients cannot agree on the masters: allow that on every server, \
         or give all clients a database without the cluster API (on Redis Cloud and Azure, a clustering policy other than OSS, \
         and a key prefix with a hash tag, such as {{quorlock}}:)"
    )]
    #[non_exhaustive]
    ClusterCommandRefused {
        /// The server's address.
        server: Arc<str>,
        /// The refused commands.
        commands: &'static str,
    },
    /// No master of the cluster serves the node's hash slot.
    #[error(
        "no master of the cluster serves this hash slot: check that the addresses in the URL belong to the cluster \
         that the other clients use, and that all its masters are reachable. Only then repair the cluster (redis-cli \
         --cluster fix)"
    )]
    UncoveredSlot,
    /// A seed (a server named in the URL) lists no master that serves hash slots. The seed has left its cluster, or the
    /// cluster has not been created yet.
    #[error(
        "the seed {seed} belongs to no cluster: that server was removed from its cluster or reset, or the cluster is not \
         created yet. Put a member of the cluster that the other clients use into the URL. Hash slots on this server \
         would form a second cluster, with separate locks"
    )]
    #[non_exhaustive]
    SeedWithoutCluster {
        /// The seed's address.
        seed: Arc<str>,
    },
    /// The cluster's locks are spread over another number of [partitions](crate::docs::reference::deployments#partitions).
    #[error(
        "this key prefix has partitions={stored} on the cluster, and the URL means partitions={own}: write partitions={stored} in \
         the URL"
    )]
    #[non_exhaustive]
    OtherPartitions {
        /// The number in this client's URL; one by default.
        own: usize,
        /// The number that the cluster stores.
        stored: usize,
    },
    /// The sentinels watch no master of this name.
    #[error(
        "the sentinels monitor no master called {name:?}: set sentinelServiceName in the URL to a name that SENTINEL \
         MASTERS lists"
    )]
    UnknownService {
        /// The URL's `sentinelServiceName`.
        name: Arc<str>,
    },
    /// The same server is already in the set under another address: it would vote twice.
    #[error("it is the same server as {other} (same run id), and would vote twice: list it once")]
    Duplicate {
        /// The address under which the server is already in the set.
        other: Arc<str>,
    },
    /// The server is older than Redis 6.2, the first version with ACLs for pub/sub channels, and the oldest that is
    /// tested.
    #[error("its version {version} is too old; Redis 6.2 or later, or Valkey, is needed")]
    TooOld {
        /// The version that the server reports.
        version: Arc<str>,
    },
    /// The key for the node's [incarnation](crate::docs::design::glossary) record holds other data.
    #[error(
        "the key {key:?} holds other data than quorlock's identity record for this node: it is from a later version of quorlock or from another program; \
         upgrade this client, or give all clients another key prefix"
    )]
    OtherRecord {
        /// The record's key.
        key: Arc<str>,
    },
    /// The server does not run Lua scripts, which every lock request needs.
    #[error(
        "it runs no scripts ({reply}), but every lock request is a Lua script: do not rename or disable EVAL and \
         EVALSHA, and on Valkey keep the Lua module loaded"
    )]
    NoScripts {
        /// The server's answer to a script.
        reply: Arc<str>,
    },
    /// The server's reply to `INFO` could not be parsed.
    #[error("its INFO could not be read: {detail}")]
    Unreadable {
        /// The missing part.
        detail: Arc<str>,
    },
    /// The server is another product that speaks the Redis protocol, and that quorlock does not support.
    #[error("it is {product} {version}, which is not supported; Redis 6.2 or later, or Valkey, is needed")]
    #[non_exhaustive]
    Unsupported {
        /// The product's name.
        product: &'static str,
        /// The product's own version.
        version: Arc<str>,
    },
    /// The server spreads keys over shards behind one address, and the keys of a lock are in different hash slots.
    #[error(
        "it refuses scripts whose keys are in different hash slots (CROSSSLOT): give all clients a key prefix with a hash tag \
         (key_prefix, --key-prefix '{{quorlock}}:')"
    )]
    CrossSlot,
    /// The server lacks a command without which locks cannot be acquired, renewed or released.
    #[error("it lacks the command {command}, which locks need: do not rename or disable that command")]
    #[non_exhaustive]
    MissingCommand {
        /// The command's name.
        command: &'static str,
    },
    /// Connections to the node's address reach different servers, so clients could each get the same lock on another master.
    #[error(
        "its address leads to different servers ({}), as a load balancer or a Kubernetes Service over several pods does: use \
         each master's own address, or redis-sentinel:// if sentinels watch the servers",
        roles(*.masters, *.replicas)
    )]
    #[non_exhaustive]
    SeveralServers {
        /// How many masters were seen.
        masters: usize,
        /// How many replicas were seen.
        replicas: usize,
    },
    /// The node's host name has the addresses of different masters. A client without the restart guard only
    /// logs this as a warning.
    #[error(
        "its host name leads to different masters ({}), which would each grant the same lock, as when Compose \
         projects share a network: stop all clients first, and then give them a name that only one server has",
        Vec::from_iter(.addresses.iter().map(SocketAddr::to_string)).join(", ")
    )]
    #[non_exhaustive]
    SeveralMasters {
        /// The addresses of the masters.
        addresses: Arc<[SocketAddr]>,
    },
    /// The server's `INFO` has no `run_id`, as on serverless services. Clients could not notice a restart or a failover.
    /// A `run_id` of 0 is refused for the same reason, unless the restart guard is off.
    #[error(
        "it is {}, and cannot be used: run_id is missing from its INFO, or is always 0, so a restart that loses locks would go unnoticed. \
         A run_id of 0 is accepted only with the restart guard off (?restart_guard=off in the URL)",
        .service.unwrap_or("a service or proxy")
    )]
    #[non_exhaustive]
    NoRunId {
        /// The service's name, if its `INFO` tells.
        service: Option<&'static str>,
    },
    /// The server or its proxy refuses `HELLO 3`. Only [`through_fred`](crate::RedlockBuilder::through_fred) needs
    /// that command.
    #[error("it does not speak RESP3 (HELLO 3), which through_fred needs: remove through_fred")]
    NoResp3,
}

/// Returns a text such as "1 master and 2 replicas".
fn roles(masters: usize, replicas: usize) -> String {
    let mut parts = Vec::new();
    for (count, role) in [(masters, "master"), (replicas, "replica")] {
        match count {
            0 => {}
            1 => parts.push(format!("1 {role}")),
            _ => parts.push(format!("{count} {role}s")),
        }
    }
    parts.join(" and ")
}

impl Unfit {
    /// Returns whether a failover, a move or the setup of a deployment passes through this state, so that
    /// waiting may be enough (R1).
    pub(crate) fn may_end_by_itself(&self) -> bool {
        matches!(
            self,
            Unfit::Replica
                | Unfit::SeveralServers { .. }
                | Unfit::SeveralMasters { .. }
                | Unfit::UncoveredSlot
                | Unfit::SeedWithoutCluster { .. }
                | Unfit::UnknownService { .. }
        )
    }

    /// Returns whether the problem may go away without a change of the client's settings. The client then keeps working
    /// with the other nodes.
    pub fn is_passing(&self) -> bool {
        matches!(
            self,
            Unfit::Replica
                | Unfit::SeveralServers { .. }
                | Unfit::SeveralMasters { .. }
                | Unfit::UncoveredSlot
                | Unfit::SeedWithoutCluster { .. }
                | Unfit::MissingCommand { .. }
                | Unfit::CrossSlot
        )
    }
}
