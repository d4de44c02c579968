//! Asks the discovery peers (sentinels or cluster masters) how soon they replace a failed master, and which shards a cluster has.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::judge::{PeerFacts, Shard};
use crate::redis::config::node_config::NodeConfig;
use crate::redis::discovery::peer_connections::PeerConnections;
use crate::redis::discovery::question::Question;
use crate::redis::wire::address::HostAndPort;
use crate::redis::wire::resp;
use crate::sys::join::join_all;

/// The name of the doctor's connections, as `CLIENT LIST` shows it.
const CLIENT_NAME: &str = "quorlock/doctor";

/// Asks the peers of each Sentinel group among `nodes`, or those of their cluster. Peers that do not answer are left out, because
/// the examination reports them.
pub(super) async fn ask_peers(nodes: &[NodeConfig], limit: Duration) -> PeerFacts {
    if let Some(node) = nodes.first()
        && let Some(slot) = node.slot()
    {
        return ask_cluster(node, slot.number, limit).await;
    }
    PeerFacts {
        down_after: join_all(nodes.iter().map(|node| ask_group(node, limit)))
            .await
            .into_iter()
            .flatten()
            .collect(),
        ..PeerFacts::default()
    }
}

/// Returns the group's name as a node, and its longest `down-after-milliseconds`. `None` if the node is no group.
async fn ask_group(node: &NodeConfig, limit: Duration) -> Option<(Arc<str>, Duration)> {
    let service = node.service()?;
    let connections = PeerConnections::new(node, CLIENT_NAME, limit);
    let others = connections.listed_peers(&Question::Service(service.into())).await;
    let sentinels = node.seeds().chain(others.into_iter().map(|(_, address)| address));
    let command = ["SENTINEL", "MASTER", service];
    let longest = longest_timeout(
        &connections,
        sentinels.collect(),
        command,
        "down-after-milliseconds",
    )
    .await?;
    Some((node.name().clone(), longest))
}

async fn ask_cluster(node: &NodeConfig, slot: u16, limit: Duration) -> PeerFacts {
    const SETTING: &str = "cluster-node-timeout";
    let connections = PeerConnections::new(node, CLIENT_NAME, limit);
    let masters = connections.listed_peers(&Question::Slot(slot)).await;
    let addresses = masters.iter().map(|(_, address)| address.clone()).collect();
    PeerFacts {
        node_timeout: longest_timeout(&connections, addresses, ["CONFIG", "GET", SETTING], SETTING).await,
        shards: masters
            .into_iter()
            .map(|(id, address)| Shard { id, address })
            .collect(),
        ..PeerFacts::default()
    }
}

/// Sends `command` to each peer, and returns the largest `field` of the replies, which is a number of milliseconds.
async fn longest_timeout(
    connections: &Arc<PeerConnections>,
    peers: BTreeSet<HostAndPort>,
    command: [&str; 3],
    field: &str,
) -> Option<Duration> {
    let commands = vec![resp::command(&command)];
    let queries: Vec<_> = peers
        .into_iter()
        .map(|peer| connections.command(peer, commands.clone()))
        .collect();
    let replies = join_all(queries).await.into_iter().flatten();
    let longest = replies
        .filter_map(|reply| reply.field(field)?.parse::<u64>().ok())
        .max();
    longest.map(Duration::from_millis)
}
